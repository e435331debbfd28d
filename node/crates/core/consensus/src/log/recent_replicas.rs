//! Lists the blob replicas that the newest log entries name, so that a node can propose a command behind an entry
//! without waiting for its commit.
//!
//! This is only a hint. An entry may be truncated or refused, and the state machine checks the later command as usual.

use std::collections::VecDeque;
use std::sync::Arc;

use domain::{Blake3Root, Digest, NodeId, Revision};
use openraft::EntryPayload;
use parking_lot::Mutex;
use state::command::Command;
use tokio::sync::watch;

use crate::raft::types::Entry;

/// Older replicas are forgotten. A waiting caller sees them once they are applied.
const REPLICAS_MAX: usize = 1024;
/// Larger entries are neither uploads nor reports, and are not decoded.
const ENTRY_BYTES_MAX: usize = 64 * 1024;

/// A replica that a log entry records if it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedReplica {
    pub digest: Digest,
    pub node: NodeId,
    /// The blob's size and root, if a client uploaded this replica.
    pub upload: Option<(u64, Blake3Root)>,
}

/// The replicas with their log indexes, oldest first. Cheap to clone.
#[derive(Clone, Default)]
pub struct RecentReplicas {
    replicas: Arc<Mutex<VecDeque<(u64, LoggedReplica)>>>,
    newest: watch::Sender<u64>,
}

impl RecentReplicas {
    pub(super) fn append(&self, entry: &Entry) {
        if let EntryPayload::Normal(data) = &entry.payload
            && data.0.len() <= ENTRY_BYTES_MAX
            && let Ok(proposal) = state::wire::decode_proposal(data.0.clone())
        {
            self.insert(entry.log_id.index, &proposal.command);
        }
    }

    fn insert(&self, index: u64, command: &Command) {
        let push = |digest, node, upload| {
            let mut replicas = self.replicas.lock();
            if replicas.len() == REPLICAS_MAX {
                replicas.pop_front();
            }
            replicas.push_back((index, LoggedReplica { digest, node, upload }));
        };
        match command {
            Command::RecordBlob { digest, size, root, claim, .. } => push(*digest, claim.node, Some((*size, *root))),
            Command::ReplicasStored { claim, replicas } => {
                replicas.iter().for_each(|replica| push(replica.digest, claim.node, None));
            }
            _ => return,
        }
        self.newest.send_replace(index);
    }

    pub(super) fn truncate_after(&self, last: u64) {
        self.replicas.lock().retain(|(index, _)| *index <= last);
    }

    /// The replicas of a blob in the entries after `revision`, newest first.
    pub fn find(&self, digest: &Digest, revision: Revision) -> Vec<LoggedReplica> {
        let replicas = self.replicas.lock();
        let newer = replicas.iter().rev().take_while(|(index, _)| *index > revision.0).map(|(_, replica)| replica);
        newer.filter(|replica| replica.digest == *digest).copied().collect()
    }

    /// Changes whenever a replica is added.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use domain::{Boot, ReplicaId, StoreId};
    use state::command::{ReplicaRef, StoreClaim};

    use super::*;

    const DIGEST: Digest = Digest::Sha256([1; 32]);

    /// Node N reports the blob at index N.
    fn with_reports(count: u64) -> RecentReplicas {
        let recent = RecentReplicas::default();
        for index in 1..=count {
            let claim = StoreClaim { store: StoreId([2; 16]), node: NodeId(index), boot: Boot(1) };
            let replicas = vec![ReplicaRef { digest: DIGEST, replica: ReplicaId([3; 16]) }];
            recent.insert(index, &Command::ReplicasStored { claim, replicas });
        }
        recent
    }

    #[test]
    fn applied_and_truncated_entries_are_left_out() {
        let recent = with_reports(3);
        recent.truncate_after(2);
        assert_eq!(
            recent.find(&DIGEST, Revision(1)),
            [LoggedReplica { digest: DIGEST, node: NodeId(2), upload: None }]
        );
        assert_eq!(recent.find(&Digest::Sha256([9; 32]), Revision(0)), []);
    }

    #[test]
    fn oldest_replicas_are_forgotten() {
        let found = with_reports(REPLICAS_MAX as u64 + 1).find(&DIGEST, Revision(0));
        assert_eq!((found.len(), found.last().unwrap().node), (REPLICAS_MAX, NodeId(2)));
    }
}
