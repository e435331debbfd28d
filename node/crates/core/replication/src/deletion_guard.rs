//! The deletion guard. A file of an existing blob is deleted, and a member is given up, only after the stores of the
//! remaining replicas have confirmed them. When in doubt, the file stays.
//!
//! Two nodes never delete on the strength of each other. A node first claims the file's removal, which keeps it from
//! being recorded. It then relies only on replicas that a linearizable read lists while it does not list the file. Of
//! two such reads, the later one cannot list the other node's file.

mod confirmer;
mod decision;
pub(crate) mod decommission;
mod files;
mod found;
mod owners;
mod unknown;
pub(crate) mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;

use domain::{MemberId, NodeId, ReplicaId};
use parking_lot::Mutex;
use state::rows::Member;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::confirmer::Confirmer;
use self::decision::Reason;
pub(crate) use self::files::Age;
use self::found::FoundFiles;
use self::unknown::UnknownFiles;
use crate::context::Context;
use crate::health::ReplicaHealth;
use crate::metadata::Metadata;
use crate::model::findings::{FileCount, KeptFiles};
use crate::report::Reporter;
use crate::watermark::WatermarkMonitor;

/// The scans that pass files through the guard.
#[derive(Clone, Copy)]
pub(crate) enum Scan {
    Surplus,
    Condemned,
    Orphans,
    Decommission,
}

/// The progress of one scan.
#[derive(Default)]
pub(crate) struct Pass {
    confirmer: Confirmer,
    kept: KeptFiles,
    unknown: UnknownFiles,
    should_retry: bool,
    pub(crate) deleted: u64,
}

pub struct DeletionGuard {
    context: Context,
    pub(crate) metadata: Metadata,
    health: Arc<ReplicaHealth>,
    reporter: Arc<Reporter>,
    pub(crate) watermark: Arc<WatermarkMonitor>,
    found: Mutex<FoundFiles>,
    /// Unknown files that the budget or the operator allows to be deleted.
    approved: Mutex<BTreeSet<ReplicaId>>,
    /// Unrecorded files that failed verification, so that retries do not read them again.
    corrupt: Mutex<BTreeSet<ReplicaId>>,
    /// The result of the latest pass of each [`Scan`].
    kept: Mutex<[KeptFiles; 4]>,
    /// Cancelled once the files found after a restore or join have been adopted.
    pub(crate) adopted: CancellationToken,
    /// Cancelled once the orphans have been counted.
    has_swept: CancellationToken,
    pub(crate) sweep_requested: Notify,
}

impl DeletionGuard {
    pub(crate) fn new(
        context: Context,
        metadata: Metadata,
        health: Arc<ReplicaHealth>,
        reporter: Arc<Reporter>,
        watermark: Arc<WatermarkMonitor>,
    ) -> Self {
        let found = FoundFiles::parse(metadata.reads.unconfirmed_marker().read());
        let adopted = CancellationToken::new();
        if found != FoundFiles::Unlisted {
            adopted.cancel();
        }
        DeletionGuard {
            context,
            metadata,
            health,
            reporter,
            watermark,
            found: Mutex::new(found),
            approved: Mutex::default(),
            corrupt: Mutex::default(),
            kept: Mutex::default(),
            adopted,
            has_swept: CancellationToken::new(),
            sweep_requested: Notify::new(),
        }
    }

    /// The files that the guard keeps, as of its latest scans.
    pub fn kept_files(&self) -> KeptFiles {
        let mut total = KeptFiles { is_unconfirmed: self.is_unconfirmed(), ..KeptFiles::default() };
        for kept in self.kept.lock().iter() {
            total.deferred.merge(&kept.deferred);
            total.held.extend(kept.held.iter().cloned());
            total.cause = total.cause.or_else(|| kept.cause.clone());
            total.leave_waits_for = total.leave_waits_for.or_else(|| kept.leave_waits_for.clone());
            if total.is_unconfirmed {
                total.unknown.merge(&kept.unknown);
                total.redundant.merge(&kept.redundant);
            }
        }
        total
    }

    pub(crate) fn publish(&self, scan: Scan, mut pass: Pass) {
        let mut kept = self.kept.lock();
        if matches!(scan, Scan::Orphans) {
            // Deferred orphans are queued, and counted with the condemned replicas.
            pass.kept.deferred = FileCount::default();
            pass.kept.cause = None;
            self.has_swept.cancel();
        }
        kept[scan as usize] = pass.kept;
    }

    /// Counts a kept file of an existing blob.
    fn count_kept(&self, pass: &mut Pass, digest: domain::Digest, bytes: u64, reason: Reason) {
        pass.should_retry = true;
        let is_reachable = |node| node == self.context.cluster.node() || self.metadata.peers.round_trip(node).is_some();
        match reason {
            Reason::Restore => pass.kept.redundant.add(digest, bytes),
            Reason::Recent | Reason::Unknown => {}
            // An ordinary move, which the member's backlog shows.
            Reason::NotFetched(member) if self.node_of(member).is_some_and(is_reachable) => {}
            Reason::NotFetched(member) => {
                pass.kept.defer(digest, bytes, || format!("{} is down and has no replica", self.member_name(member)));
            }
            Reason::Unconfirmed(node) => pass.kept.defer(digest, bytes, || {
                format!(
                    "{} did not confirm its replica: {}",
                    self.context.cluster.peer_name(node).member,
                    pass.confirmer.cause(node)
                )
            }),
            Reason::Durability => pass.kept.defer(digest, bytes, || {
                "too few regions are left in a placement; add one, or see `cluster-cli policy show`".to_owned()
            }),
        }
    }

    fn node_of(&self, member: MemberId) -> Option<NodeId> {
        let nodes = self.metadata.reads.local_view().ok()?.nodes().ok()?;
        nodes.iter().find(|node| node.member == member && !node.removed).map(|node| node.id)
    }

    fn member_row(&self, member: MemberId) -> Option<Member> {
        self.metadata.reads.local_view().ok()?.member(member).ok()?
    }

    fn member_name(&self, member: MemberId) -> String {
        self.member_row(member).map_or_else(|| format!("region {member}"), |row| row.name.to_string())
    }

    fn has_siblings(&self, member: MemberId) -> bool {
        let siblings = self.metadata.reads.local_view().and_then(|view| view.siblings(member));
        siblings.is_ok_and(|siblings| !siblings.is_empty())
    }
}
