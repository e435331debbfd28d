//! Probes a peer port over a new connection, and names the cause of a failure.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use domain::ClusterId;
use futures_util::future::join_all;
use proto::admin::{AdminClient, HelloRequest, HelloResponse};
use tls::{HandshakeFailure, PeerDialer};
use tonic::Status;
use tonic::transport::Endpoint;

/// The deadline for a request that needs no further network call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);
/// The longest DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;

pub(crate) type Client = AdminClient;

/// Never contains bytes that a server of another protocol sent.
#[derive(Debug, derive_more::Display)]
pub(crate) enum ProbeError {
    #[display("not an address of the form host:port")]
    InvalidAddress,
    #[display("the host name does not resolve")]
    Unresolved,
    #[display("connection refused")]
    Refused,
    #[display("no route to the host")]
    NoRoute,
    #[display("timed out")]
    TimedOut,
    #[display("its certificate belongs to another node or cluster")]
    Untrusted,
    #[display("the connection closed without a valid response")]
    WrongProtocol,
    #[display("a different node is listening there")]
    WrongNode,
    /// The node responded with an error.
    #[display("{:.300}", _0.message())]
    Rejected(Status),
}

/// A random id of this process. It shows whether an address leads to this node.
pub(crate) fn instance_id() -> Bytes {
    static ID: LazyLock<[u8; 16]> = LazyLock::new(runtime::random::bytes);
    Bytes::copy_from_slice(&*ID)
}

pub(crate) async fn hello(address: &str) -> Result<HelloResponse, ProbeError> {
    let client = connect(address, None).await?;
    call(TIMEOUT, client.hello(HelloRequest { instance: instance_id(), ..HelloRequest::default() })).await
}

/// The nodes at `addresses` that are members of `cluster`, or are too old to tell. The answers are not authenticated.
pub(crate) async fn find_members(cluster: ClusterId, addresses: BTreeSet<String>) -> Vec<(String, HelloResponse)> {
    let probes = addresses.into_iter().map(|address| async move {
        let request = HelloRequest { instance: instance_id(), cluster: Bytes::copy_from_slice(cluster.as_bytes()) };
        let probe = async { call(TIMEOUT, connect(&address, None).await?.hello(request)).await };
        let response = tls::resolver::timeout(2 * TIMEOUT, probe).await.ok()?.ok()?;
        is_member(&response).then_some((address, response))
    });
    join_all(probes).await.into_iter().flatten().collect()
}

fn is_member(response: &HelloResponse) -> bool {
    response.is_in_cluster.or(response.is_member).unwrap_or(true)
}

/// True only if the node at `address` says that it belongs to no cluster, and false if it has joined one. Needs no
/// credentials, so the answer is not authenticated.
pub(crate) async fn is_uninitialized(address: &str) -> Result<bool, String> {
    match hello(address).await {
        Ok(HelloResponse { is_same_instance: true, .. }) => Err("the address leads to this node itself".to_owned()),
        Ok(HelloResponse { is_member: Some(is_member), .. }) => Ok(!is_member),
        Ok(_) => Err("the node is starting or joining".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Connects with mTLS, or in plaintext if there is no `dialer`.
pub(crate) async fn connect(address: &str, dialer: Option<PeerDialer>) -> Result<Client, ProbeError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| ProbeError::InvalidAddress)?;
    if address.len() > ADDRESS_BYTES_MAX || address.contains(['/', '@', '?', '#']) || endpoint.uri().port().is_none() {
        return Err(ProbeError::InvalidAddress);
    }
    // Resolve separately, because a connector's error does not distinguish DNS failures.
    tls::resolver::lookup_authority(address).await.map_err(|_| ProbeError::Unresolved)?;
    let connected = endpoint.connect_with_connector(dialer.unwrap_or_else(PeerDialer::plaintext)).await;
    connected.map(AdminClient::new).map_err(|error| classify(&error))
}

pub(crate) async fn call<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, ProbeError> {
    match tokio::time::timeout(timeout, request).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => Err(classify(&status)),
        // A registry port speaks HTTP/2 too, and tonic derives a gRPC code from its HTTP status.
        Ok(Err(status)) if status.metadata().get("content-type").is_none_or(|kind| kind != "application/grpc") => {
            Err(ProbeError::WrongProtocol)
        }
        Ok(Err(status)) => Err(ProbeError::Rejected(status)),
        Err(_) => Err(ProbeError::TimedOut),
    }
}

fn classify(error: &(dyn std::error::Error + 'static)) -> ProbeError {
    if let Some(source) = error.source() {
        return classify(source);
    }
    let Some(error) = error.downcast_ref::<std::io::Error>() else { return ProbeError::WrongProtocol };
    match (tls::classify_handshake_error(error), error.kind()) {
        (Some(HandshakeFailure::UntrustedCertificate), _) => ProbeError::Untrusted,
        (_, ErrorKind::ConnectionRefused) => ProbeError::Refused,
        (_, ErrorKind::TimedOut) => ProbeError::TimedOut,
        (_, ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable) => {
            ProbeError::NoRoute
        }
        _ => ProbeError::WrongProtocol,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_node_counts_as_a_member_unless_it_has_no_cluster() {
        for (is_in_cluster, has_cluster, expected) in [
            (Some(true), Some(true), true),
            (Some(false), Some(true), false),
            (None, Some(true), true),
            (None, None, true),
            (None, Some(false), false),
        ] {
            let response = HelloResponse { is_in_cluster, is_member: has_cluster, ..HelloResponse::default() };
            assert_eq!(is_member(&response), expected, "{response:?}");
        }
    }
}
