//! Connects to a node over mTLS or its Unix admin socket. Falls back to plaintext TCP only if the node does not use
//! TLS, and only for a local address or with `--insecure`.

use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs as _};
use std::time::Duration;

use domain::KeyId;
use proto::admin::AdminClient;
use tls::{PeerClient, PeerDialer};
use tonic::Status;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

pub(crate) use super::plaintext::accept_insecure;
use super::plaintext::{is_insecure, may_skip_tls};
use super::registry::Registry;
use super::{Client, HINT_METADATA_KEY, is_url};
use crate::failure::describe_io_error;
use crate::keys::ConfigDirectory;

const UNIX_SOCKET_PREFIX: &str = "unix:";
const SOCKET_TIMEOUT: Duration = Duration::from_secs(2);
/// During a call, a silent node is pinged after this time, and has as long to answer.
const KEEPALIVE: Duration = Duration::from_mins(5);

/// Connects to `host:port`, `unix:PATH` or the URL of a registry.
pub(crate) async fn connect(endpoint: &str) -> Result<Client, ConnectError> {
    connect_with_identity(endpoint).await.map(|(client, _)| client)
}

/// A node whose identity was verified in the TLS handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuthenticatedNode {
    /// Hex-encoded cluster id.
    pub(crate) cluster: String,
    /// Id of the node's public key.
    pub(crate) node: KeyId,
    pub(crate) endpoint: String,
}

/// Connects to a node and also returns its identity, if the connection is authenticated.
pub(crate) async fn connect_with_identity(endpoint: &str) -> Result<(Client, Option<AuthenticatedNode>), ConnectError> {
    let (client, verified) = connect_with_verifier(endpoint).await?;
    Ok((client, verified.map(|(node, _)| node)))
}

/// Like [`connect_with_identity`], and also returns the TLS client that verifies the node when the channel dials again.
pub(super) async fn connect_with_verifier(
    endpoint: &str,
) -> Result<(Client, Option<(AuthenticatedNode, PeerClient)>), ConnectError> {
    let unauthenticated = |client| (client, None);
    if is_url(endpoint) {
        let tunnel = Registry::open(endpoint).await.map_err(ConnectError::Login)?;
        return Ok(unauthenticated(AdminClient::through(tunnel)));
    }
    if endpoint.starts_with(UNIX_SOCKET_PREFIX) {
        return connect_plaintext(endpoint).await.map(unauthenticated);
    }
    let target = tcp_endpoint(endpoint)?;
    let home = ConfigDirectory::find().map_err(|failure| failure.to_string())?;
    let client = home.client().map_err(|failure| failure.to_string())?;
    match connect_mtls(&target, &client).await {
        Ok(admin) => {
            let identity = client.last_verified().and_then(|peer| {
                let cluster = home.find_cluster(&peer)?;
                Some(AuthenticatedNode { cluster, node: peer.node, endpoint: endpoint.to_owned() })
            });
            Ok((admin, identity.map(|node| (node, client))))
        }
        Err(ConnectError::NotTls) if may_skip_tls(endpoint) => connect_plaintext(endpoint).await.map(unauthenticated),
        Err(reason) => Err(reason),
    }
}

/// Connects without TLS, for example to an admin socket or an uninitialized local node.
pub(crate) async fn connect_plaintext(endpoint: &str) -> Result<Client, ConnectError> {
    let Some(path) = endpoint.strip_prefix(UNIX_SOCKET_PREFIX) else {
        return dial(&tcp_endpoint(endpoint)?, PeerDialer::plaintext()).await;
    };
    let target = Endpoint::from_shared(format!("unix://{path}")).map_err(|_| "invalid socket path".to_owned())?;
    target.connect_timeout(SOCKET_TIMEOUT).connect().await.map(admin_client).map_err(|error| classify_error(&error))
}

/// Connects over mTLS, authenticating with the key of `client`.
pub(crate) async fn connect_mtls(target: &Endpoint, client: &PeerClient) -> Result<Client, ConnectError> {
    dial(target, client.dialer(None)).await
}

fn admin_client(channel: Channel) -> Client {
    // Pages are bounded by item count. With the longest names, some exceed gRPC's default of 4 MiB.
    AdminClient::new(channel).max_decoding_message_size(64 * 1024 * 1024)
}

pub(crate) fn tcp_endpoint(endpoint: &str) -> Result<Endpoint, String> {
    let target = Endpoint::from_shared(format!("http://{endpoint}"))
        .map_err(|_| "invalid address; expected host:port".to_owned())?;
    Ok(target.http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE))
}

/// Marks a status that comes from [`ConnectError::Untrusted`].
const UNTRUSTED_KEY: &str = "untrusted-node";
pub(super) const LOGIN_HINT: &str = "to use your registry account, run `cluster-cli login https://REGISTRY`. \
    As an operator, run `cluster-cli login NODE TOKEN` with a token from an owner. An owner without a key gets one \
    on a node's machine (`cluster-cli recover-admin NAME --socket DATA/admin.sock`). \
    A login can also end when the cluster returns to a backup";

/// Converts a connection error into an `Unavailable` status. Adds the login hint if the node is untrusted.
pub(crate) fn unavailable_status(error: &ConnectError) -> Status {
    if let ConnectError::Login(status) = error {
        return status.clone();
    }
    let mut status = Status::unavailable(error.to_string());
    if matches!(error, ConnectError::Untrusted) {
        status.metadata_mut().insert(UNTRUSTED_KEY, MetadataValue::from_static("true"));
        status.metadata_mut().insert_bin(HINT_METADATA_KEY, MetadataValue::from_bytes(LOGIN_HINT.as_bytes()));
    }
    status
}

#[derive(Debug, derive_more::Display, derive_more::From)]
pub(crate) enum ConnectError {
    #[display("the node belongs to a cluster that you are not logged in to")]
    Untrusted,
    #[display(
        "the node is not in a cluster yet, or the endpoint does not use TLS; join the node or select another one's \
         peer port with --endpoint (pass --insecure only if the cluster runs without mTLS)"
    )]
    NotTls,
    /// The login of an account cannot be used, so a retry does not help.
    #[display("{}", _0.message())]
    Login(Status),
    #[from]
    Other(String),
}

pub(crate) fn is_untrusted(status: &Status) -> bool {
    status.metadata().contains_key(UNTRUSTED_KEY)
}

async fn dial(target: &Endpoint, dialer: PeerDialer) -> Result<Client, ConnectError> {
    target.connect_with_connector(dialer).await.map(admin_client).map_err(|error| classify_error(&error))
}

/// Classifies a connection error by its root cause.
fn classify_error(error: &(dyn std::error::Error + 'static)) -> ConnectError {
    let mut current = error;
    while let Some(source) = current.source() {
        current = source;
    }
    let Some(io) = current.downcast_ref::<std::io::Error>() else { return ConnectError::Other(current.to_string()) };
    match tls::classify_handshake_error(io) {
        Some(tls::HandshakeFailure::UntrustedCertificate) => ConnectError::Untrusted,
        Some(tls::HandshakeFailure::NotTls) => ConnectError::NotTls,
        None => ConnectError::Other(describe_io_error(io)),
    }
}

/// True if traffic to the endpoint stays on this machine, or if `--insecure` was given.
pub(crate) fn is_plaintext_allowed(endpoint: &str) -> bool {
    is_insecure() || is_local(endpoint, |endpoint| Ok(endpoint.to_socket_addrs()?.collect()), can_listen_on)
}

/// True for a Unix socket, and for a host that resolves only to loopback addresses and to this machine's own.
fn is_local(endpoint: &str, resolve: fn(&str) -> std::io::Result<Vec<SocketAddr>>, is_own: fn(IpAddr) -> bool) -> bool {
    let is_local_address = |address: &SocketAddr| address.ip().is_loopback() || is_own(address.ip());
    endpoint.starts_with(UNIX_SOCKET_PREFIX)
        || resolve(endpoint).is_ok_and(|addresses| addresses.iter().all(is_local_address))
}

/// Tests whether an address is local, since binding to another machine's address fails.
fn can_listen_on(ip: IpAddr) -> bool {
    TcpListener::bind((ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::client::plaintext::is_loopback;

    #[test]
    fn plaintext_is_allowed_only_for_local_endpoints() {
        for local in ["127.0.0.1:7001", "unix:/run/admin.sock"] {
            assert!(is_plaintext_allowed(local), "{local}");
        }
        // Linux never binds a link-local address without a scope, whatever addresses this machine has.
        for remote in ["[fe80::1]:7000", "no address"] {
            assert!(!is_plaintext_allowed(remote), "{remote}");
        }
    }

    /// Uses stubs, so that the test neither queries the system resolver nor listens on all interfaces.
    #[test]
    fn host_is_local_if_all_its_addresses_are() {
        let resolve = |endpoint: &str| {
            let addresses: &[&str] = match endpoint {
                "localhost:7001" => &["127.0.0.1:7001", "[::1]:7001"],
                "mixed.example.com:7001" => &["127.0.0.1:7001", "192.0.2.4:7001"],
                "unknown.example.com:7001" => return Err(std::io::ErrorKind::NotFound.into()),
                literal => &[literal],
            };
            Ok(addresses.iter().map(|address| address.parse().unwrap()).collect())
        };
        let is_own = |ip: IpAddr| ip.is_unspecified();
        for local in ["localhost:7001", "0.0.0.0:7001"] {
            assert!(is_local(local, resolve, is_own), "{local}");
        }
        for remote in ["192.0.2.4:7000", "[2001:db8::1]:7000", "mixed.example.com:7001", "unknown.example.com:7001"] {
            assert!(!is_local(remote, resolve, is_own), "{remote}");
        }
        assert!(can_listen_on([127, 0, 0, 1].into()));
    }

    #[test]
    fn only_localhost_and_loopback_ips_are_loopback() {
        for local in ["127.0.0.1:7001", "localhost:7001", "[::1]:7001", "127.9.9.9:1"] {
            assert!(is_loopback(local), "{local}");
        }
        for remote in ["10.1.0.4:7000", "localhost.example.com:7000", "[2001:db8::1]:7000", "0.0.0.0:7000"] {
            assert!(!is_loopback(remote), "{remote}");
        }
    }
}
