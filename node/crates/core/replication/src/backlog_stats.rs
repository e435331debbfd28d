//! Computes each member's backlog statistics: its oldest entry, lost blobs and under-replicated blobs.
//!
//! Wanted rows are sorted by digest and do not list holders, so the statistics need a full scan. The scan runs in the
//! background after changes, and sleeps much longer than it works.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::WatchTopic;
use domain::{Digest, MemberId};
use parking_lot::Mutex;
use runtime::clock;
use state::rows::{self, MemberState};
use state::view;
use tracing::debug;

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::model::metadata::HolderStatus;

const PAGE_SIZE: usize = 1_000;
/// Minimum pause between scans.
const SCAN_PAUSE_MS: u64 = 500;
const PAGE_PAUSE_MS: u64 = 5;
/// The pause after a scan is this multiple of the scan's duration.
const PAUSE_FACTOR: u32 = 10;
/// Maximum lost digests listed as examples.
const LOST_SAMPLE_MAX: usize = 5;

/// Statistics over all wanted rows of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The cluster time since which the oldest fetchable blob has been wanted.
    pub oldest_ms: Option<u64>,
    /// Blobs with no replica in any open store. They cannot be fetched until a client pushes them again.
    pub lost_blobs: u64,
    pub lost_bytes: u64,
    /// A sample of the lost blobs.
    pub lost: Vec<Digest>,
    /// This member's blobs that no other region holds, and that another region has yet to fetch. Also those of which a
    /// sibling has yet to fetch the second copy.
    pub under_replicated_blobs: u64,
    pub under_replicated_bytes: u64,
}

impl Backlog {
    /// The blobs and bytes that a member still has to fetch. Excludes lost blobs, which would be counted forever.
    pub fn remaining(&self, member: &rows::Member) -> (u64, u64) {
        let beyond = match member.state {
            MemberState::Ready => (0, 0),
            MemberState::Joining | MemberState::Backfilling | MemberState::Leaving => {
                (member.backfill_blobs, member.backfill_bytes)
            }
        };
        // Saturate, because the member's row may be newer than the last scan.
        let blobs = member.wanted_blobs.saturating_sub(self.lost_blobs);
        let bytes = member.wanted_bytes.saturating_sub(self.lost_bytes);
        (blobs.saturating_add(beyond.0), bytes.saturating_add(beyond.1))
    }

    fn add_under_replicated(&mut self, size: u64) {
        self.under_replicated_blobs += 1;
        self.under_replicated_bytes += size;
    }

    fn add(&mut self, row: &rows::BacklogEntry, is_held: bool) {
        if is_held {
            self.oldest_ms = Some(self.oldest_ms.map_or(row.since_ms, |oldest_ms| oldest_ms.min(row.since_ms)));
            return;
        }
        self.lost_blobs += 1;
        self.lost_bytes += row.size;
        if self.lost.len() < LOST_SAMPLE_MAX {
            self.lost.push(row.digest);
        }
    }
}

/// The result of the latest scan.
pub(crate) type BacklogStats = Mutex<BTreeMap<MemberId, Backlog>>;

/// Runs until shutdown.
pub(crate) async fn run(context: Context, stats: Arc<BacklogStats>) {
    let mut wanted = context.cluster.watch(WatchTopic::Wanted);
    let mut cluster = context.cluster.watch(WatchTopic::Cluster);
    // `Wanted` covers only this member. A push here, or a fetch elsewhere, changes the other members' backlogs.
    let mut holders = context.cluster.watch(WatchTopic::Holders);
    loop {
        let started = clock::now();
        match scan(&context).await {
            Ok(counted) => *stats.lock() = counted,
            Err(error) => debug!(%error, "backlog scan failed"),
        }
        let pause = (started.elapsed() * PAUSE_FACTOR).max(Duration::from_millis(SCAN_PAUSE_MS));
        let next = async {
            tokio::time::sleep(pause).await;
            tokio::select! {
                _ = wanted.changed() => {}
                _ = cluster.changed() => {}
                _ = holders.changed() => {}
            }
        };
        tokio::select! {
            () = context.tasks.cancelled() => return,
            () = next => {}
        }
    }
}

/// Scans the wanted rows of all members, then the blobs beyond the backfill cursors. Each page uses a new view.
pub(crate) async fn scan(context: &Context) -> Result<BTreeMap<MemberId, Backlog>, view::Error> {
    let mut stats: BTreeMap<MemberId, Backlog> = BTreeMap::new();
    for member in context.cluster.members_behind()? {
        let mut last = None;
        loop {
            let cluster = context.cluster.clone();
            let page = blocking(move || cluster.backlog(member, last.as_ref(), PAGE_SIZE)).await?;
            for (row, held) in &page {
                stats.entry(member).or_default().add(row, *held != HolderStatus::Lost);
                if let HolderStatus::SoleHolders(holders) = held {
                    holders.iter().for_each(|holder| stats.entry(*holder).or_default().add_under_replicated(row.size));
                }
            }
            match page.last() {
                Some((row, _)) if page.len() == PAGE_SIZE => last = Some(row.digest),
                _ => break,
            }
            tokio::time::sleep(Duration::from_millis(PAGE_PAUSE_MS)).await;
        }
    }
    let mut last = None;
    loop {
        let cluster = context.cluster.clone();
        let page = blocking(move || cluster.scan_beyond_cursor(last.as_ref(), PAGE_SIZE)).await?;
        for (holder, size) in page.sole_replicas {
            stats.entry(holder).or_default().add_under_replicated(size);
        }
        last = page.last;
        if last.is_none() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(PAGE_PAUSE_MS)).await;
    }
    Ok(stats)
}

#[cfg(test)]
pub(crate) mod tests {
    use domain::{Blake3Root, Coordinates, MemberName, RegionId, RegionName, ReplicaId};

    use super::*;
    use crate::tests::harness::{Node, TestCluster};

    /// A member with `beyond` blobs past its backfill cursor and `wanted` wanted blobs, of one byte each.
    pub(crate) fn member(state: MemberState, beyond: u64, wanted: u64) -> rows::Member {
        rows::Member {
            id: MemberId(2),
            name: MemberName::parse("tokyo").unwrap(),
            region: RegionId(2),
            region_name: RegionName::parse("tokyo").unwrap(),
            zone: None,
            location: Coordinates::default(),
            public_url: String::new(),
            state,
            cordoned: false,
            backfill_cursor: Some(Digest::Sha256([7; 32])),
            backfill_blobs: beyond,
            backfill_bytes: beyond,
            backfill_blobs_total: 100_000,
            backfill_bytes_total: 100_000,
            wanted_blobs: wanted,
            wanted_bytes: wanted,
            decommission: None,
            witness: false,
        }
    }

    #[test]
    fn remaining_excludes_lost_blobs() {
        let backlog = Backlog { lost_blobs: 30, lost_bytes: 20, ..Backlog::default() };
        assert_eq!(backlog.remaining(&member(MemberState::Ready, 5, 100)), (70, 80));
        assert_eq!(backlog.remaining(&member(MemberState::Backfilling, 5, 100)), (75, 85));
        assert_eq!(
            backlog.remaining(&member(MemberState::Ready, 5, 10)),
            (0, 0),
            "rows removed since the scan must not underflow"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scan_finds_oldest_lost_and_under_replicated_blobs() {
        let cluster = TestCluster::new();
        let (a, b) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
        let digest = |number: u16| {
            let mut raw = [0; 32];
            raw[..2].copy_from_slice(&number.to_be_bytes());
            Digest::Sha256(raw)
        };
        cluster.change(|rows| {
            for number in 0..=2_500 {
                let digest = digest(number);
                let blob =
                    rows::Blob { size: 7, root: Blake3Root([0; 32]), references: 1, unreferenced_since_ms: None };
                rows.blobs.insert(digest, blob);
                if number % 5 == 1 {
                    // The backfill has not reached these, but they still count as under-replicated.
                    rows.beyond_cursor.insert(digest);
                } else {
                    rows.wanted.insert((b.id, digest));
                }
                rows.since_ms.insert(digest, if number == 2_500 { 10 } else { 50_000 });
                // The two oldest blobs have no replica.
                match number {
                    3 | 2_400 => drop(rows.since_ms.insert(digest, 1)),
                    _ => drop(rows.holders.insert((digest, a.id), ReplicaId([1; 16]))),
                }
            }
        });
        let lost = vec![digest(3), digest(2_400)];
        let expected = Backlog { oldest_ms: Some(10), lost_blobs: 2, lost_bytes: 14, lost, ..Backlog::default() };
        let sole_replicas =
            Backlog { under_replicated_blobs: 2_499, under_replicated_bytes: 7 * 2_499, ..Backlog::default() };
        assert_eq!(
            scan(&a.context).await.unwrap(),
            BTreeMap::from([(MemberId(1), sole_replicas), (MemberId(2), expected)])
        );
    }
}
