//! Decides whether the cluster's format level permits a proposal. Performs no I/O.
//!
//! Old data opens at its old level, and the leader raises it once every node has reported its own. The code outside
//! `state` assumes [`FORMAT_LEVEL_MIN`], so until then the cluster accepts only what it needs to get there.

use state::FORMAT_LEVEL_MIN;
use state::command::{AuthChange, Command, Proposal};
use state::rows::TokenPurpose;

/// Why a proposal must not enter the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LevelObstacle {
    /// The cluster is below [`FORMAT_LEVEL_MIN`]. The proposal can be retried.
    UpgradeIncomplete,
    /// The proposal uses a feature of a later level, which some node could not decode.
    NotActive { needed: u32, active: u32 },
}

/// `active` is 0 while the state is empty: before `Genesis`, and on a joining node, whose leader repeats the check.
pub(crate) fn check(proposal: &Proposal, active: u32) -> Result<(), LevelObstacle> {
    let needed = proposal.level();
    match active {
        0 => Ok(()),
        1..FORMAT_LEVEL_MIN if needed <= active && is_needed_to_upgrade(&proposal.command) => Ok(()),
        1..FORMAT_LEVEL_MIN => Err(LevelObstacle::UpgradeIncomplete),
        _ if needed <= active => Ok(()),
        _ => Err(LevelObstacle::NotActive { needed, active }),
    }
}

/// True for the commands that raise the level, and for those that remove or replace a node which never reports.
fn is_needed_to_upgrade(command: &Command) -> bool {
    match command {
        // Reporting and raising the level, also after `recover` or `restore`.
        Command::Genesis { .. }
        | Command::Tick { .. }
        | Command::OpenStore { .. }
        | Command::RaiseFormat { .. }
        | Command::Recover { .. }
        // Keeping a quorum and its leases.
        | Command::SetNodeAddress { .. }
        | Command::Consensus(_)
        // Replacing a node.
        | Command::AdmitNode { .. }
        | Command::SetMemberState { .. }
        | Command::AdvanceBackfill { .. }
        // Removing a member.
        | Command::SetCordoned { .. }
        | Command::RemoveMember { .. }
        | Command::AdvanceDecommission { .. }
        | Command::CancelDecommission { .. }
        | Command::ForgetStore { .. }
        // Both wait for other stores to take over the blobs. None of these reports deletes one.
        | Command::ReplicasStored { .. }
        | Command::ReplicasRecovered { .. }
        | Command::ReplicasLost { .. } => true,
        Command::Auth(change) => matches!(
            change,
            // The operator who repairs the membership may need a session first.
            AuthChange::LogIn { .. }
                | AuthChange::CreateToken { purpose: TokenPurpose::Join(_) | TokenPurpose::JoinMany { .. }, .. }
                | AuthChange::RevokeToken { .. }
                // A restore or a removal replaces the secrets.
                | AuthChange::SetCa { .. }
                | AuthChange::RotateCa { .. }
                | AuthChange::SetSigningKey(_)
        ),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use domain::{InvitationId, MemberId, NodeId, Role, StoreId};
    use state::FORMAT_LEVEL;
    use state::command::SetPolicy;

    use super::*;
    use crate::tests::support::proposal;

    fn token(purpose: TokenPurpose) -> Command {
        Command::Auth(AuthChange::CreateToken { token: InvitationId::default(), purpose, ttl_ms: 1 })
    }

    #[test]
    fn ordinary_commands_wait_for_the_lowest_supported_level() {
        for command in [
            Command::SetPolicy(SetPolicy::default()),
            Command::CollectGarbage { blob_entries: Vec::new(), blobs: Vec::new() },
            Command::Auth(AuthChange::RequireLogin(false)),
            token(TokenPurpose::Enroll { name: "ada".to_owned(), role: Role::Own }),
        ] {
            let proposal = proposal(command);
            for active in 1..FORMAT_LEVEL_MIN {
                assert_eq!(check(&proposal, active), Err(LevelObstacle::UpgradeIncomplete), "{proposal:?}");
            }
            for active in [0, FORMAT_LEVEL_MIN, FORMAT_LEVEL] {
                assert_eq!(check(&proposal, active), Ok(()), "{proposal:?}");
            }
        }
    }

    #[test]
    fn forced_removal_recovery_and_raise_pass_at_every_level() {
        let (member, node, store) = (MemberId(2), NodeId(2), StoreId([2; 16]));
        for command in [
            Command::OpenStore { store, node, member, format_level_max: FORMAT_LEVEL, bucket: None },
            Command::RemoveMember { member, force: true },
            Command::ForgetStore { store },
            Command::SetNodeAddress { node, peer_address: "127.0.0.1:7002".to_owned() },
            Command::Recover { node, incarnation: 3 },
            Command::RaiseFormat { level: FORMAT_LEVEL },
        ] {
            let proposal = proposal(command);
            assert!((0..=FORMAT_LEVEL).all(|active| check(&proposal, active).is_ok()), "{proposal:?}");
        }
    }

    #[test]
    fn repair_command_waits_until_every_node_can_decode_it() {
        let proposal = proposal(token(TokenPurpose::Join(None)));
        assert_eq!(check(&proposal, proposal.level()), Ok(()));
        assert_eq!(check(&proposal, proposal.level() - 1), Err(LevelObstacle::UpgradeIncomplete));
    }
}
