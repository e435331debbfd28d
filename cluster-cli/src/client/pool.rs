//! Keeps one mTLS connection to each node, which all calls of a command share.
//!
//! A call fails over only if it certainly had no effect, so it must not be sent to a node that has gone away. A
//! connection that was idle is therefore tested first, which takes one round trip instead of a handshake's two.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::admin::HelloRequest;
use tls::PeerClient;
use tokio::time::{Instant, timeout};

use super::Client;
use super::connect::{AuthenticatedNode, ConnectError, connect_with_verifier};

/// For this long after a response, a connection needs no test.
const UNTESTED_IDLE_MAX: Duration = Duration::from_millis(100);
/// As long as each step of a new connection may take.
const TEST_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time, a command that keeps running verifies the node against the stored membership again.
const AGE_MAX: Duration = Duration::from_mins(5);

#[derive(Clone)]
struct Connection {
    client: Client,
    node: AuthenticatedNode,
    verifier: PeerClient,
    opened: Instant,
    last_response: Instant,
}

impl Connection {
    async fn is_usable(&self) -> bool {
        if self.opened.elapsed() > AGE_MAX {
            return false;
        }
        let is_alive = self.last_response.elapsed() < UNTESTED_IDLE_MAX
            || matches!(timeout(TEST_TIMEOUT, self.client.hello(HelloRequest::default())).await, Ok(Ok(_)));
        // A closed channel dials again by itself, and may then reach another node.
        is_alive && self.verifier.last_verified().is_some_and(|peer| peer.node == self.node.node)
    }
}

fn connections() -> MutexGuard<'static, BTreeMap<String, Connection>> {
    static BY_ENDPOINT: Mutex<BTreeMap<String, Connection>> = Mutex::new(BTreeMap::new());
    BY_ENDPOINT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Also returns the node's identity, if the connection is authenticated. Others are not kept here: a node starts to
/// require TLS when it joins, and the client of a registry has a pool of its own.
pub(super) async fn connect(endpoint: &str) -> Result<(Client, Option<AuthenticatedNode>), ConnectError> {
    let kept = connections().get(endpoint).cloned();
    if let Some(connection) = kept
        && connection.is_usable().await
    {
        return Ok((connection.client, Some(connection.node)));
    }
    discard(endpoint);
    let (client, verified) = connect_with_verifier(endpoint).await?;
    let Some((node, verifier)) = verified else { return Ok((client, None)) };
    let now = Instant::now();
    let kept = Connection { client: client.clone(), node: node.clone(), verifier, opened: now, last_response: now };
    connections().insert(endpoint.to_owned(), kept);
    Ok((client, Some(node)))
}

pub(super) fn record_response(endpoint: &str) {
    if let Some(connection) = connections().get_mut(endpoint) {
        connection.last_response = Instant::now();
    }
}

/// Makes the next call dial again. Calls in flight continue.
pub(super) fn discard(endpoint: &str) {
    connections().remove(endpoint);
}
