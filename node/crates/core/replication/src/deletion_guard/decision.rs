//! Decides whether a file is deleted, adopted or kept. Does no I/O.

use domain::injected::{Bug, is_active};
use domain::{MemberId, NodeId};
use state::view::RemainingReplicas;

/// Why a file is not deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The file was found after a restore or join that no operator has confirmed.
    Restore,
    /// The file may belong to an upload that is about to be recorded.
    Recent,
    /// The metadata knows nothing of the file, and its deletion has not been approved.
    Unknown,
    /// This target member has no replica yet.
    NotFetched(MemberId),
    /// The metadata lists a replica that this node did not confirm.
    Unconfirmed(NodeId),
    /// Too few target regions are left.
    Durability,
}

/// Succeeds if every target member has a confirmed replica.
pub(super) fn check_remaining(
    remaining: &RemainingReplicas,
    is_confirmed: impl Fn(NodeId) -> bool,
) -> Result<(), Reason> {
    if is_active(Bug::DropEarly) {
        return Ok(());
    }
    if !remaining.has_enough_targets {
        return Err(Reason::Durability);
    }
    let nodes = remaining.targets.iter().map(|(member, node)| node.ok_or(Reason::NotFetched(*member)));
    let nodes: Vec<NodeId> = nodes.collect::<Result<_, _>>()?;
    nodes.into_iter().find(|node| !is_confirmed(*node)).map_or(Ok(()), |node| Err(Reason::Unconfirmed(node)))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Delete,
    /// Record the file as a replica. If that fails, keep it for this reason.
    Adopt(Reason),
    Keep(Reason),
}

/// Decides about a file that the metadata does not list. `redundancy` is `Ok` if its blob does not exist, or is
/// confirmed without the file. `protection` keeps even a redundant file.
pub(super) fn decide(redundancy: Result<(), Reason>, protection: Option<Reason>, is_adoptable: bool) -> Verdict {
    match redundancy {
        Ok(()) => protection.map_or(Verdict::Delete, Verdict::Keep),
        Err(reason) if is_adoptable => Verdict::Adopt(reason),
        Err(reason) => Verdict::Keep(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_member_must_confirm() {
        let mut remaining = RemainingReplicas {
            targets: vec![(MemberId(1), Some(NodeId(1))), (MemberId(2), Some(NodeId(2)))],
            has_enough_targets: true,
        };
        assert_eq!(check_remaining(&remaining, |_| true), Ok(()));
        assert_eq!(check_remaining(&remaining, |node| node == NodeId(1)), Err(Reason::Unconfirmed(NodeId(2))));
        remaining.targets.push((MemberId(3), None));
        assert_eq!(check_remaining(&remaining, |_| true), Err(Reason::NotFetched(MemberId(3))));
        assert_eq!(check_remaining(&RemainingReplicas::default(), |_| true), Err(Reason::Durability));
    }

    #[test]
    fn only_redundant_unprotected_files_are_deleted() {
        let doubt = Reason::Unconfirmed(NodeId(2));
        assert_eq!(decide(Ok(()), None, true), Verdict::Delete);
        assert_eq!(decide(Ok(()), Some(Reason::Restore), true), Verdict::Keep(Reason::Restore));
        assert_eq!(decide(Err(doubt), Some(Reason::Restore), true), Verdict::Adopt(doubt));
        assert_eq!(decide(Err(doubt), None, false), Verdict::Keep(doubt));
    }
}
