//! `login` saves the login of a registry account, or enrolls an operator's key. `whoami` shows who is logged in.

pub(crate) mod account;
mod oidc_device_flow;

use clap::Args;
use domain::token::OidcLoginToken;
use domain::{Token, TokenKind};
use proto::admin::{EnrolRequest, EnrolResponse};
use serde_json::json;
use tls::{PeerTrust, sign_token_proof};
use tonic::Status;

use self::account::AccountOptions;
use self::oidc_device_flow::fetch_id_token;
use crate::client::membership::{apply_report, save_and_select_cluster};
use crate::client::{connect, endpoint_failure, failure_from_status, is_url};
use crate::cluster::short_cluster_id;
use crate::commands::token::fetch_trust;
use crate::output::{outln, print_json, units};
use crate::value_parsers::host_port;
use crate::{Client, CommonArgs, ConfigDirectory, Failure, Output, WRITE};

const TOKEN_REQUIRED_HINT: &str = "run `cluster-cli login NODE TOKEN` with the token printed by `operator invite` or \
    `operator bind`; for a registry account, give the address that docker uses";
const PEER_HINT: &str = "if this is a node's peer address, run `cluster-cli login NODE TOKEN` with an operator's token";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli login registry.example.com             reuse `docker login`, or use single sign-on
  cluster-cli login 127.0.0.1:5001 --username ada    ask for a password or a robot's secret
  cluster-cli login 10.1.0.4:7000 lso1-…             log in as an operator, with an enrollment token
  cluster-cli login 10.1.0.4:7000                    renew an operator's OIDC login

An operator's private key stays in ~/.config/longshore (or LONGSHORE_HOME). The cluster receives only the public key.")]
pub(crate) struct Login {
    /// Address of the registry, as for `docker login`. For an operator, the peer address of any cluster member
    address: String,
    /// Token printed by `operator invite` or `operator bind`. Omit to renew an OIDC login
    #[arg(value_name = "TOKEN", value_parser = login_token)]
    token: Option<LoginMethod>,
    #[command(flatten)]
    account: AccountOptions,
    #[command(flatten)]
    output: Output,
}

/// The token passed to `login`. Its prefix selects the login method.
#[derive(Clone, Debug)]
pub(crate) enum LoginMethod {
    EnrollmentToken(Token),
    Oidc(OidcLoginToken),
}

fn login_token(text: &str) -> Result<LoginMethod, String> {
    if let Some(token) = OidcLoginToken::parse(text) {
        return Ok(LoginMethod::Oidc(token));
    }
    Token::parse(TokenKind::Login, text).map(LoginMethod::EnrollmentToken).map_err(|error| error.to_string())
}

pub(crate) async fn whoami(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    if endpoints.is_registry() {
        let identity = endpoints.get("/whoami").await?;
        return output.print(&identity, |_| account::describe(&identity) + "\n");
    }
    let key = ConfigDirectory::find()?.load_or_create_key()?.id().to_string();
    let trust = fetch_trust(&endpoints).await?;
    let operator = trust.operators.into_iter().find(|operator| operator.key == key);
    let (name, role) = match operator {
        Some(operator) => (operator.name, operator.role),
        None if trust.has_certificates => ("local".to_owned(), "own".to_owned()),
        None => ("anybody".to_owned(), "own".to_owned()),
    };
    let text = format!("{name} (role: {role})\n");
    output.print(&json!({ "name": name, "role": role, "key": key }), |_| text)
}

pub(crate) async fn login(Login { address, token, account, output }: Login) -> Result<(), Failure> {
    let home = ConfigDirectory::find()?;
    let invalid = |reason: String| Failure::usage(format!("invalid address: {reason}"), "see `cluster-cli help login`");
    let peer = host_port(&address);
    let is_peer = match &peer {
        _ if token.is_some() => true,
        Ok(peer) if account == AccountOptions::default() => is_known_peer(&home, peer, is_url(&address)).await,
        _ => false,
    };
    if !is_peer {
        let may_be_peer = peer.is_ok() && !is_url(&address) && account == AccountOptions::default();
        let url = account::find_url(&address).await.map_err(invalid)?;
        let mut result = account::login(&url, account, output).await;
        if let Err(failure) = &mut result
            && may_be_peer
            && url.starts_with("https://")
        {
            failure.details.push(PEER_HINT.to_owned());
        }
        return result;
    }
    let member = peer.map_err(invalid)?;
    let session = match token {
        Some(LoginMethod::EnrollmentToken(token)) => log_in(&home, &member, &token).await?,
        Some(LoginMethod::Oidc(login_token)) => log_in_with_oidc(&home, &member, &login_token).await?,
        None => renew_oidc_login(&home, &member).await?,
    };
    let EnrolResponse { name, role, cluster, left_ms, .. } = session;
    if output.json {
        return print_json(&json!({ "name": name, "role": role, "cluster": cluster, "left_ms": left_ms }));
    }
    let remaining = left_ms.map_or(String::new(), |ms| format!("; the session expires in {}", units::duration_ms(ms)));
    outln!("logged in as {name} to cluster {} (role: {role}){remaining}", short_cluster_id(&cluster));
    outln!("commands without --endpoint now use this cluster");
    outln!("next: cluster-cli status");
    Ok(())
}

/// True for a node of a cluster that this user has logged in to as an operator. Its registry has another port.
async fn is_known_peer(home: &ConfigDirectory, address: &str, has_scheme: bool) -> bool {
    if address.starts_with("unix:") || home.current_endpoints().iter().any(|endpoint| endpoint == address) {
        return true;
    }
    !has_scheme && home.has_clusters() && matches!(connect::connect_with_identity(address).await, Ok((_, Some(_))))
}

/// Enrolls this user's key with an enrollment token, through any cluster member.
async fn log_in(home: &ConfigDirectory, member: &str, token: &Token) -> Result<EnrolResponse, Failure> {
    let admin = connect_to_cluster(home, member, PeerTrust::CaFingerprint(token.ca_key_id)).await?;
    // Send a proof of possession instead of the secret, because the server could be a removed node.
    let token_proof = sign_token_proof(&token.secret, home.load_or_create_key()?.id()).into();
    enroll(home, member, admin, EnrolRequest { invitation: token_proof, ..EnrolRequest::default() }).await
}

/// Enrolls this user's key after an OIDC login. Saves the login settings, so that later logins need only a node
/// address.
async fn log_in_with_oidc(
    home: &ConfigDirectory,
    member: &str,
    oidc_login: &OidcLoginToken,
) -> Result<EnrolResponse, Failure> {
    let trust_anchors = || PeerTrust::CaFingerprint(oidc_login.ca_key_id);
    // Reject a node of another cluster before the user opens a browser.
    drop(connect_to_cluster(home, member, trust_anchors()).await?);
    let id_token = fetch_id_token(oidc_login).await?;
    let admin = connect_to_cluster(home, member, trust_anchors()).await?;
    let login = enroll(home, member, admin, oidc_enroll_request(home, oidc_login, id_token)?).await?;
    home.save_oidc_login(&login.cluster, oidc_login)?;
    Ok(login)
}

fn oidc_enroll_request(
    home: &ConfigDirectory,
    oidc_login: &OidcLoginToken,
    id_token: String,
) -> Result<EnrolRequest, Failure> {
    let token_proof = sign_token_proof(&oidc_login.secret, home.load_or_create_key()?.id()).into();
    Ok(EnrolRequest { invitation: token_proof, name: oidc_login.name.clone(), id_token })
}

/// Repeats an OIDC login with the saved settings. Identifies the cluster by its stored node keys, because the CA may
/// have been rotated.
async fn renew_oidc_login(home: &ConfigDirectory, member: &str) -> Result<EnrolResponse, Failure> {
    let connect_failure = |reason: connect::ConnectError| {
        let is_untrusted = matches!(reason, connect::ConnectError::Untrusted);
        let hint = if is_untrusted {
            TOKEN_REQUIRED_HINT
        } else {
            "try another node of the cluster, or for a registry account its URL"
        };
        Failure::unavailable(format!("{member}: {reason}"), hint)
    };
    let (_, identity) = connect::connect_with_identity(member).await.map_err(connect_failure)?;
    let oidc_login = identity.as_ref().and_then(|identity| home.load_oidc_login(&identity.cluster));
    let oidc_login =
        oidc_login.ok_or_else(|| Failure::usage("no OIDC login is saved for this cluster", TOKEN_REQUIRED_HINT))?;
    let id_token = fetch_id_token(&oidc_login).await?;
    let (admin, reconnected) = connect::connect_with_identity(member).await.map_err(connect_failure)?;
    let identity =
        reconnected.filter(|reconnected| identity.is_some_and(|identity| identity.cluster == reconnected.cluster));
    let identity =
        identity.ok_or_else(|| connect_failure("the address now belongs to a different cluster".to_owned().into()))?;
    let mut login = send_enroll(member, &admin, oidc_enroll_request(home, &oidc_login, id_token)?).await?;
    // The server could be a removed node, so check its membership report against the other nodes.
    apply_report(&identity, login.believed.take()).await;
    home.select_cluster(Some(&identity.cluster))?;
    Ok(login)
}

/// Connects to `member` over mTLS and verifies its certificate against `trust_anchors`.
async fn connect_to_cluster(home: &ConfigDirectory, member: &str, trust_anchors: PeerTrust) -> Result<Client, Failure> {
    let connect_failure =
        |reason: String| Failure::unavailable(format!("{member}: {reason}"), "try another node of the cluster");
    let client = home.client_trusting(trust_anchors)?;
    match connect::connect_mtls(&connect::tcp_endpoint(member).map_err(connect_failure)?, &client).await {
        Ok(admin) => Ok(admin),
        Err(connect::ConnectError::Untrusted) => {
            let message = format!("{member} does not belong to the cluster that issued this token");
            let hint = "use a node of that cluster; if the cluster's keys were rotated after the token \
                        was issued, request a new token";
            Err(Failure::refused(message, hint))
        }
        Err(reason) => Err(connect_failure(reason.to_string())),
    }
}

async fn enroll(
    home: &ConfigDirectory,
    member: &str,
    admin: Client,
    request: EnrolRequest,
) -> Result<EnrolResponse, Failure> {
    let mut login = send_enroll(member, &admin, request).await?;
    save_and_select_cluster(home, &login.cluster, member, login.believed.take())?;
    Ok(login)
}

async fn send_enroll(member: &str, admin: &Client, request: EnrolRequest) -> Result<EnrolResponse, Failure> {
    let response = tokio::time::timeout(WRITE.deadline, admin.enrol(request)).await;
    let response = response.map_err(|_| endpoint_failure(member, &Status::deadline_exceeded("request timed out")))?;
    response.map_err(|status| failure_from_status(&status))
}
