//! Both sides of the exchange in which a node obtains a join token with the bootstrap secret.
//!
//! The applicant does not know the cluster's CA yet, so the exchange has no TLS. It carries nothing confidential: the
//! applicant sends only the id of its token. The application's MAC covers a recent challenge of the member, and the
//! decision's MAC covers that of the application. An ordinary join over mTLS follows.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::cluster::admission;
use admin::types::{ApplyToJoinRequest, ApplyToJoinResponse, JoinApplication, JoinDecision};
use admin::{Error, ErrorKind, Services};
use bytes::Bytes;
use consensus::Origin;
use domain::{KeyId, NodeId, StorageKind, StoreId, Token, TokenKind};
use prost::Message as _;
use state::command::NewNode;
use tonic::Code;

use super::{Obstacle, blocked, read_file};
use crate::config::Config;
use crate::peer_probe::{ProbeError, TIMEOUT, call, connect};
use crate::server::{JoinOptions, Server};

/// An eavesdropper can test guesses offline.
const CHARACTERS_MIN: usize = 32;
/// A challenge is valid in its own period and the next.
const CHALLENGE_PERIOD_S: u64 = 60;
/// A member closes an unauthenticated connection after a minute.
const DECISION_TIMEOUT: Duration = Duration::from_secs(50);
/// Nodes of different releases must agree on these two contexts.
const APPLICATION: &str = "longshore join application 1";
const DECISION: &str = "longshore join decision 1";

pub(super) struct Secret(String);

impl Secret {
    /// `None` if the key is unset, or the file is missing or empty.
    pub(super) async fn read(config: &Config) -> Result<Option<Secret>, Obstacle> {
        let Some(file) = &config.bootstrap.secret_file else { return Ok(None) };
        let text = read_file(file).await?;
        match text.trim().chars().count() {
            0 => Ok(None),
            1..CHARACTERS_MIN => Err(blocked(format!(
                "the secret in {} has fewer than {CHARACTERS_MIN} characters; create one with `openssl rand -hex 32`",
                file.display()
            ))),
            _ => Ok(Some(Secret(text.trim().to_owned()))),
        }
    }

    pub(super) fn missing() -> Obstacle {
        Obstacle::Waiting("bootstrap.secret_file is missing or empty; give every node the same secret".to_owned())
    }

    /// `previous` is the challenge or the MAC that `message` answers.
    fn sign(&self, context: &str, previous: &[u8], message: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key(context, self.0.as_bytes()));
        hasher.update(blake3::hash(previous).as_bytes()).update(message).finalize().into()
    }

    /// Compares in constant time.
    fn is_authentic(&self, context: &str, previous: &[u8], message: &[u8], mac: &[u8]) -> bool {
        blake3::Hash::from(self.sign(context, previous, message)) == *mac
    }
}

fn challenge(period: u64) -> [u8; 32] {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(runtime::random::bytes);
    blake3::keyed_hash(&KEY, &period.to_be_bytes()).into()
}

/// The member's side. Any host that reaches the peer port can call it.
pub(crate) async fn answer_application(
    server: &Server,
    services: &Services,
    origin: Origin,
    request: ApplyToJoinRequest,
) -> Result<ApplyToJoinResponse, Error> {
    if services.checks.is_setting_up.load(Ordering::Relaxed) {
        return Err(Error::new(ErrorKind::Unavailable, "it is still setting up the new cluster", ""));
    }
    let period = server.started.elapsed().as_secs() / CHALLENGE_PERIOD_S;
    if request.application.is_empty() {
        return Ok(ApplyToJoinResponse { challenge: challenge(period).to_vec().into(), ..Default::default() });
    }
    let denied = || {
        let message = "it has another secret, or none; give every node the same bootstrap.secret_file";
        Error::new(ErrorKind::PermissionDenied, message, "")
    };
    let secret = Secret::read(&server.config()).await.ok().flatten().ok_or_else(denied)?;
    let is_valid = |period| secret.is_authentic(APPLICATION, &challenge(period), &request.application, &request.mac);
    // Security control: bootstrap-secret
    if !is_valid(period) && !is_valid(period.saturating_sub(1)) {
        return Err(denied());
    }
    let application = JoinApplication::decode(request.application).map_err(|error| Error::invalid(error, ""))?;
    let origin = Origin { address: origin.address, ..Origin::new("bootstrap secret") };
    let decision = admission::decide(services, origin, application).await?.encode_to_vec();
    let mac = secret.sign(DECISION, &request.mac, &decision).to_vec().into();
    Ok(ApplyToJoinResponse { decision: decision.into(), mac, ..Default::default() })
}

/// The applicant's side. The inner error is the cluster's refusal, which another peer would only repeat.
pub(super) async fn apply(
    server: &Server,
    secret: &Secret,
    peer: &str,
    node: &NewNode,
) -> Result<Result<JoinOptions, Obstacle>, Obstacle> {
    static TOKEN_SECRET: LazyLock<[u8; 32]> = LazyLock::new(runtime::random::bytes);
    let mut application = JoinApplication {
        region: node.region.to_string(),
        member: node.member.to_string(),
        peer_address: node.peer_address.clone(),
        token_id: Bytes::copy_from_slice(tls::token_id_from_secret(&TOKEN_SECRET).as_bytes()),
        store: existing_store(server).await?.map(|store| Bytes::copy_from_slice(store.as_bytes())).unwrap_or_default(),
        nonce: runtime::random::bytes::<16>().to_vec().into(),
        after: String::new(),
    };
    let JoinDecision { refusal, replace, ca_key_id, .. } = loop {
        let decision = exchange(secret, peer, &application).await?;
        if decision.next.is_empty() {
            break decision;
        }
        application.after = decision.next;
    };
    let witness = server.config().bootstrap.witness;
    if !refusal.is_empty() {
        let options = crate::rejoin::member_options(&node.region, &node.member, node.zone.as_ref());
        return Ok(Err(blocked(format!(
            "this node does not replace node {replace} of {}, because {refusal}. Check the member's name, and mount \
             its volume. To discard that node and its blobs, run `cluster-cli token create --join --region {}` on a \
             member, and then here: cluster-cli join {peer} --node {} {options}{} --replace {replace} \
             --token TOKEN",
            node.member,
            node.region,
            local_address(&server.config()),
            if witness { " --witness" } else { "" },
        ))));
    }
    let ca_key_id = KeyId::from_slice(&ca_key_id).ok_or_else(|| blocked(format!("{peer} sent an invalid CA id")))?;
    let token = Token { kind: TokenKind::Join, ca_key_id, secret: *TOKEN_SECRET };
    Ok(Ok(JoinOptions { replace: (replace != 0).then_some(NodeId(replace)), witness, token: Some(token) }))
}

fn local_address(config: &Config) -> SocketAddr {
    let listen = config.peer.listen;
    if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
}

async fn existing_store(server: &Server) -> Result<Option<StoreId>, Obstacle> {
    if let StorageKind::Bucket { root } = server.storage_kind().await.map_err(blocked)? {
        return Ok(root);
    }
    let found = blobs::identify(&server.config().blobs_directory()).map_err(blocked)?;
    Ok(found.filter(|(store, _)| store.bucket.is_none()).map(|(store, _)| store.id))
}

async fn exchange(secret: &Secret, peer: &str, application: &JoinApplication) -> Result<JoinDecision, Obstacle> {
    let explain = |error: ProbeError| match &error {
        ProbeError::Rejected(status) if status.code() != Code::Unavailable => blocked(format!("{peer}: {error}")),
        _ => Obstacle::Waiting(format!("{peer}: {error}")),
    };
    let client = connect(peer, None).await.map_err(explain)?;
    let first = call(TIMEOUT, client.apply_to_join(ApplyToJoinRequest::default())).await.map_err(explain)?;
    let application = application.encode_to_vec();
    let mac = secret.sign(APPLICATION, &first.challenge, &application);
    let request = ApplyToJoinRequest { application: application.into(), mac: mac.to_vec().into() };
    let response = call(DECISION_TIMEOUT, client.apply_to_join(request)).await.map_err(explain)?;
    if !secret.is_authentic(DECISION, &mac, &response.decision, &response.mac) {
        return Err(blocked(format!("{peer} answered without knowing the secret; check where that address leads")));
    }
    JoinDecision::decode(response.decision).map_err(blocked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_is_bound_to_secret_direction_challenge_and_message() {
        let secret = Secret("one".to_owned());
        let mac = secret.sign(APPLICATION, &challenge(1), b"paris");
        assert!(secret.is_authentic(APPLICATION, &challenge(1), b"paris", &mac));
        assert!(!Secret("two".to_owned()).is_authentic(APPLICATION, &challenge(1), b"paris", &mac));
        assert!(!secret.is_authentic(DECISION, &challenge(1), b"paris", &mac));
        assert!(!secret.is_authentic(APPLICATION, &challenge(2), b"paris", &mac));
        assert!(!secret.is_authentic(APPLICATION, &challenge(1), b"tokyo", &mac));
        assert!(!secret.is_authentic(APPLICATION, &challenge(1), b"paris", &[]));
    }
}
