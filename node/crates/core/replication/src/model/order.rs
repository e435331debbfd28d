//! The order in which the members of a region get a blob.
//!
//! Siblings line up for each blob. Only the first fetches it from another region, and the others get it from a sibling.
//! A member that already has bytes goes first. Otherwise the digest decides, which spreads the work evenly. Siblings
//! that see different lines cost an extra transfer and nothing else.

use std::cmp::Reverse;

use domain::{Digest, NodeId};

use super::metadata::Peer;

/// A node's sort key among its siblings, for one blob.
pub(crate) fn chain_position(digest: &Digest, node: NodeId) -> (u64, NodeId) {
    let mut mixed = digest.raw().iter().take(8).fold(node.0, |sum, byte| sum.rotate_left(8) ^ u64::from(*byte));
    for factor in [0xbf58_476d_1ce4_e5b9_u64, 0x94d0_49bb_1331_11eb] {
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(factor);
    }
    (mixed ^ (mixed >> 31), node)
}

/// A node's sort key in a region where no member has any of the blob.
pub(crate) fn rank_in_region(digest: &Digest, peer: &Peer) -> (bool, bool, (u64, NodeId)) {
    (peer.is_paused, !peer.is_ready, chain_position(digest, peer.node))
}

/// What a member has of a blob, from the least to the most useful.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Supply {
    /// It cannot fetch the blob, or its last attempt failed.
    Declined,
    Nothing,
    /// It has the first bytes, from a sibling's fetch.
    Partial,
    /// It is getting the blob without waiting for a sibling.
    Arriving,
    Complete,
}

/// A member in its region's line for one blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Supplier {
    pub(crate) peer: Peer,
    pub(crate) supply: Supply,
    /// The blob is in its backlog.
    pub(crate) is_wanted: bool,
    /// The time since any of its fetches made progress.
    pub(crate) idle_ms: u64,
}

impl Supplier {
    /// True if its replica will serve this node too.
    pub(crate) fn will_store_for_region(&self) -> bool {
        self.peer.shares_bucket && self.is_wanted
    }
}

/// The siblings that come before `own` in the line, the first one first.
pub(crate) fn suppliers_ahead(digest: &Digest, own: &Supplier, mut siblings: Vec<Supplier>) -> Vec<Supplier> {
    let key = |member: &Supplier| (Reverse(member.supply), !member.is_wanted, rank_in_region(digest, &member.peer));
    siblings.retain(|sibling| key(sibling) < key(own));
    siblings.sort_by_key(key);
    siblings
}

/// Whether a direct read may go through this sibling. One without the bytes passes the read on, so reads only move
/// towards the start of the chain and cannot form a cycle.
pub(crate) fn may_serve_direct_read(digest: &Digest, own: NodeId, sibling: &Supplier) -> bool {
    sibling.supply >= Supply::Arriving || chain_position(digest, sibling.peer.node) < chain_position(digest, own)
}

/// Whether `caller` may wait for a fetch of `own` that itself waits for a sibling. Every cycle has a member that waits
/// for a later one in the chain, and that member is refused.
pub(crate) fn may_wait_for_follower(digest: &Digest, caller: NodeId, own: NodeId) -> bool {
    chain_position(digest, own) < chain_position(digest, caller)
}

/// What the backlog does about a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BacklogStep {
    /// This member is first, or can stream from the first.
    Fetch,
    CopyFrom(NodeId),
    /// Look again later, and hold no slot meanwhile.
    Wait,
    /// The siblings ahead make no progress.
    TakeOver,
}

/// Decides about a blob for which this member has waited `waited_ms`. It waits for as long as a sibling ahead makes
/// progress, because that sibling may have a long queue or a bandwidth limit. Each sibling ahead gets its own
/// `takeover_ms`, so that only the next member takes over.
pub(crate) fn backlog_step(ahead: &[Supplier], is_batched: bool, waited_ms: u64, takeover_ms: u64) -> BacklogStep {
    let is_useful =
        |sibling: &&Supplier| sibling.is_wanted || !sibling.peer.shares_bucket && sibling.supply >= Supply::Arriving;
    let Some(first) = ahead.iter().find(is_useful) else { return BacklogStep::Fetch };
    match first.supply {
        _ if first.will_store_for_region() => {}
        Supply::Complete => return BacklogStep::CopyFrom(first.peer.node),
        Supply::Arriving if !is_batched => return BacklogStep::Fetch,
        _ => {}
    }
    let has_turn = |(sibling, turn): (&Supplier, u64)| {
        sibling.idle_ms < takeover_ms || waited_ms < takeover_ms.saturating_mul(turn)
    };
    if ahead.iter().filter(is_useful).zip(1..).any(has_turn) { BacklogStep::Wait } else { BacklogStep::TakeOver }
}

#[cfg(test)]
mod tests {
    use domain::RegionId;

    use super::*;

    const DIGEST: Digest = Digest::Sha256([1; 32]);
    const TAKEOVER_MS: u64 = 1_000;

    /// Three idle members that want the blob, in the order of its chain.
    fn members() -> [Supplier; 3] {
        let mut nodes = [1, 2, 3].map(NodeId);
        nodes.sort_by_key(|node| chain_position(&DIGEST, *node));
        nodes.map(|node| {
            let peer = Peer {
                node,
                region: RegionId(1),
                is_sibling: true,
                shares_bucket: false,
                has_partial_store: false,
                is_paused: false,
                is_ready: true,
                is_witness: false,
                is_cordoned: false,
            };
            Supplier { peer, supply: Supply::Nothing, is_wanted: true, idle_ms: u64::MAX }
        })
    }

    /// The index of the member that has no sibling ahead.
    fn first_after(change: impl FnOnce(&mut [Supplier; 3])) -> usize {
        let mut members = members();
        change(&mut members);
        let is_first = |index: &usize| suppliers_ahead(&DIGEST, &members[*index], members.to_vec()).is_empty();
        let [first] = (0..3).filter(is_first).collect::<Vec<_>>()[..] else { panic!("exactly one member is first") };
        first
    }

    #[test]
    fn member_with_bytes_goes_first() {
        assert_eq!(first_after(|_| ()), 0);
        for supply in [Supply::Partial, Supply::Arriving, Supply::Complete] {
            assert_eq!(first_after(|members| members[2].supply = supply), 2);
        }
    }

    #[test]
    fn member_that_would_not_fetch_soon_goes_last() {
        assert_eq!(first_after(|members| members[0].supply = Supply::Declined), 1);
        assert_eq!(first_after(|members| members[0].is_wanted = false), 1);
        assert_eq!(first_after(|members| members[0].peer.is_paused = true), 1);
        assert_eq!(first_after(|members| members[0].peer.is_ready = false), 1);
    }

    #[test]
    fn members_take_over_one_after_another() {
        let members = members();
        let steps = |waited_ms| [0, 1, 2].map(|ahead| backlog_step(&members[..ahead], true, waited_ms, TAKEOVER_MS));
        assert_eq!(steps(0), [BacklogStep::Fetch, BacklogStep::Wait, BacklogStep::Wait]);
        assert_eq!(steps(TAKEOVER_MS), [BacklogStep::Fetch, BacklogStep::TakeOver, BacklogStep::Wait]);
        assert_eq!(steps(2 * TAKEOVER_MS)[2], BacklogStep::TakeOver);
    }

    #[test]
    fn busy_sibling_is_not_overtaken() {
        let busy = Supplier { idle_ms: 0, ..members()[0] };
        assert_eq!(backlog_step(&[busy], true, u64::MAX, TAKEOVER_MS), BacklogStep::Wait);
    }

    #[test]
    fn disk_copies_from_a_sibling_and_bucket_leaves_the_blob_to_it() {
        let step = |supply, shares_bucket| {
            let [first, ..] = members();
            let first = Supplier { supply, peer: Peer { shares_bucket, ..first.peer }, ..first };
            backlog_step(&[first], false, 0, TAKEOVER_MS)
        };
        assert_eq!(step(Supply::Arriving, false), BacklogStep::Fetch);
        assert_eq!(step(Supply::Complete, false), BacklogStep::CopyFrom(members()[0].peer.node));
        assert_eq!([step(Supply::Arriving, true), step(Supply::Complete, true)], [BacklogStep::Wait; 2]);
    }

    #[test]
    fn direct_read_is_never_passed_to_a_later_member() {
        let [first, second, _] = members();
        assert!(may_serve_direct_read(&DIGEST, second.peer.node, &first));
        assert!(!may_serve_direct_read(&DIGEST, first.peer.node, &second));
        assert!(may_serve_direct_read(&DIGEST, first.peer.node, &Supplier { supply: Supply::Complete, ..second }));
    }
}
