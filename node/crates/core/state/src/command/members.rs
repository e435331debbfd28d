//! The settings that operators change for one member or for a whole region.

use domain::MemberId;

use super::{Command, ConsensusChange};
use crate::rows::Region;

/// A setting that each member has. A region has it if all its members do, and a new member then inherits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberFlag {
    Cordoned,
    Paused,
    LeaseExcluded,
}

impl MemberFlag {
    pub fn for_member(self, member: MemberId, is_set: bool) -> Command {
        match self {
            MemberFlag::Cordoned => Command::SetCordoned { member, cordoned: is_set },
            MemberFlag::Paused => Command::SetPaused { member, paused: is_set },
            MemberFlag::LeaseExcluded => {
                Command::Consensus(ConsensusChange::SetLeaseExcluded { member, excluded: is_set })
            }
        }
    }

    /// For a plain region, this is the command that format levels below 14 know.
    pub fn for_region(self, region: &Region, is_set: bool) -> Command {
        match region.members.first().filter(|_| region.is_plain()) {
            Some(only) => self.for_member(only.id, is_set),
            None => Command::SetRegionFlag { region: region.id, flag: self, is_set },
        }
    }

    /// The action in the audit log. These names must not change.
    pub(crate) fn action(self, is_set: bool) -> &'static str {
        match (self, is_set) {
            (MemberFlag::Cordoned, true) => "region.cordon",
            (MemberFlag::Cordoned, false) => "region.uncordon",
            (MemberFlag::Paused, true) => "region.pause",
            (MemberFlag::Paused, false) => "region.resume",
            (MemberFlag::LeaseExcluded, true) => "lease.exclude",
            (MemberFlag::LeaseExcluded, false) => "lease.include",
        }
    }
}
