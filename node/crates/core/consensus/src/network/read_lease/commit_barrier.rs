//! Hides a follower's acknowledgements from openraft until every lease holder has the same entries.
//!
//! openraft commits an entry as soon as it counts a majority. Delaying the count, and not the response to the client,
//! means that no node applies an entry that a holder could miss.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use domain::NodeId;
use futures_util::StreamExt as _;
use openraft::base::BoxStream;
use runtime::clock;
use tokio::sync::watch;

use super::ReadLeases;
use crate::raft::types::{AppendResult, LeaderId, LogId, RpcError};

/// Beyond this many, a new acknowledgement replaces the previous one, which it implies.
const HELD_MAX: usize = 1024;

type Reply = Result<AppendResult, RpcError>;
type Replies = BoxStream<'static, Reply>;

struct CommitBarrier {
    leases: Arc<ReadLeases>,
    changed: watch::Receiver<()>,
    node: NodeId,
    leader: Arc<OnceLock<LeaderId>>,
    replies: Replies,
    _open_stream: Arc<()>,
    has_ended: bool,
    held: VecDeque<LogId>,
}

/// Wraps the replies of `node`. The caller sets `leader` from the first request on the stream.
pub(crate) fn wrap(
    replies: Replies,
    leases: Arc<ReadLeases>,
    node: NodeId,
    leader: Arc<OnceLock<LeaderId>>,
) -> Replies {
    let changed = leases.changed.subscribe();
    let _open_stream = leases.grantor().open_stream(node);
    let barrier =
        CommitBarrier { leases, changed, node, leader, replies, _open_stream, has_ended: false, held: VecDeque::new() };
    Box::pin(futures_util::stream::unfold(barrier, |mut barrier| async move { Some((barrier.next().await?, barrier)) }))
}

impl CommitBarrier {
    /// Keeps reading while an acknowledgement is held, because the other followers' barriers need this node's progress.
    async fn next(&mut self) -> Option<Reply> {
        loop {
            self.changed.mark_unchanged();
            // openraft drains the streams of a former leader. Waiting for holders there would suspend healthy ones.
            if self.held.front().is_some_and(|entry| self.leases.grantor().succession.is_superseded(entry.leader_id)) {
                self.held.clear();
            }
            let expiry = match self.held.front().map(|entry| self.leases.grantor().release(*entry, clock::now())) {
                Some(Ok(())) => return Some(Ok(Ok(self.held.pop_front()))),
                Some(Err(expiry)) => Some(expiry),
                None if self.has_ended => return None,
                None => None,
            };
            let reply = match expiry {
                None => self.replies.next().await,
                Some(expiry) => tokio::select! {
                    biased;
                    reply = self.replies.next(), if !self.has_ended => reply,
                    _ = tokio::time::timeout_at(expiry, self.changed.changed()) => continue,
                },
            };
            match reply {
                // An earlier leader's entry commits only together with one of this leader.
                Some(Ok(Ok(Some(entry)))) if self.leader.get() == Some(&entry.leader_id) => self.hold(entry),
                // After a failure openraft drops the stream, and sends the held entries again.
                Some(other) => {
                    match &other {
                        Ok(Ok(_)) => {}
                        Ok(Err(_)) => self.leases.grantor().record_conflict(self.node),
                        Err(_) => self.leases.grantor().record_stream_failure(self.node),
                    }
                    return Some(other);
                }
                None => self.has_ended = true,
            }
        }
    }

    fn hold(&mut self, entry: LogId) {
        self.leases.record_ack(self.node, entry);
        self.held.truncate(HELD_MAX - 1);
        self.held.push_back(entry);
    }
}
