//! Authenticates peers that are not in the local state yet, because they joined while this node was offline.
//!
//! A certificate from the CA is not enough, because removed nodes knew the CA key. Another node must confirm the
//! peer's key.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use domain::{KeyId, NodeId};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use identity::contains_key;
use parking_lot::Mutex;
use runtime::TaskKind;
use runtime::clock::{self, Instant};

use super::context::Context;
use crate::model::ChannelClass;
use crate::network::calls;

/// Minimum interval between lookups of the same unconfirmed peer.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Global rate limit on lookups for callers whose certificate is not from a known CA, because any host can connect.
const UNTRUSTED_LOOKUP_INTERVAL: Duration = Duration::from_millis(50);
/// Cache size at which unconfirmed entries are evicted.
const LOOKUPS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
enum Lookup {
    /// A lookup started at this time, and is pending or has failed.
    Started(Instant),
    /// A peer confirmed the key.
    Confirmed,
}

/// Caches key lookups.
pub(super) struct UnknownPeers {
    context: Arc<Context>,
    lookups: Mutex<HashMap<(NodeId, KeyId), Lookup>>,
    /// The time of the last lookup for a caller without a trusted certificate.
    last_untrusted_lookup: Mutex<Option<Instant>>,
}

impl UnknownPeers {
    pub(super) fn new(context: Arc<Context>) -> Self {
        UnknownPeers { context, lookups: Mutex::default(), last_untrusted_lookup: Mutex::default() }
    }

    /// Returns whether the peer is confirmed, or `None` if the caller should start a lookup.
    fn check(&self, peer: (NodeId, KeyId), is_signed: bool) -> Option<bool> {
        let mut lookups = self.lookups.lock();
        match lookups.get(&peer) {
            Some(Lookup::Confirmed) => return Some(true),
            Some(Lookup::Started(at)) if at.elapsed() < RETRY_INTERVAL => return Some(false),
            _ => {}
        }
        if !is_signed {
            let mut last = self.last_untrusted_lookup.lock();
            if last.is_some_and(|last| last.elapsed() < UNTRUSTED_LOOKUP_INTERVAL) {
                return Some(false);
            }
            *last = Some(clock::now());
        }
        if lookups.len() >= LOOKUPS_MAX {
            // Keep confirmed peers, because an attacker can invent any number of identities.
            lookups.retain(|_, lookup| matches!(lookup, Lookup::Confirmed));
        }
        lookups.insert(peer, Lookup::Started(clock::now()));
        None
    }

    /// True if another node has confirmed the node's key. The first call starts a background lookup and returns
    /// false, and the peer retries.
    ///
    /// `is_signed` means that a locally known CA issued the certificate. A legitimate peer may already use a newer CA.
    pub(super) fn is_confirmed(self: &Arc<Self>, node: NodeId, key: KeyId, is_signed: bool) -> bool {
        if let Some(is_confirmed) = self.check((node, key), is_signed) {
            return is_confirmed;
        }
        let this = self.clone();
        self.context.tasks.spawn(TaskKind::Raft, "peer-key-lookup", async move {
            if this.confirm_with_peers(node, key).await {
                tracing::info!(peer = %node, "confirmed a peer that is not in the local state yet");
                this.lookups.lock().insert((node, key), Lookup::Confirmed);
            }
        });
        false
    }

    async fn confirm_with_peers(&self, node: NodeId, key: KeyId) -> bool {
        let (me, timeout) = (self.context.identity.node, self.context.timing().election_max);
        let others = self.context.peers.node_ids().into_iter().filter(|other| *other != me && *other != node);
        let mut responses: FuturesUnordered<_> = others
            .map(|other| async move {
                let channel = self.context.peers.channel(other, ChannelClass::Heartbeat)?;
                let request =
                    calls::fetch_node_status(channel, self.context.identity.cluster, self.context.incarnation, node);
                tokio::time::timeout(timeout, request).await.ok()?.ok().map(|reply| reply.keys)
            })
            .collect();
        while let Some(keys) = responses.next().await {
            if keys.is_some_and(|keys| contains_key(&keys, key)) {
                return true;
            }
        }
        false
    }
}
