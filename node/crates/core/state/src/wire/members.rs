//! Converts region flags and the refusals about members to and from protobuf.

use domain::{NodeId, RegionId};
use proto::log::set_region_flag::Flag;
use proto::log::{self, GroupingReason as Reason};

use super::Error;
use super::fields::invalid_field;
use crate::command::{Command, MemberFlag};
use crate::outcome::GroupingRefusal;

pub(super) fn region_flag(region: RegionId, flag: MemberFlag, is_set: bool) -> log::SetRegionFlag {
    let flag = match flag {
        MemberFlag::Cordoned => Flag::Cordoned(is_set),
        MemberFlag::Paused => Flag::Paused(is_set),
        MemberFlag::LeaseExcluded => Flag::LeaseExcluded(is_set),
    };
    log::SetRegionFlag { region: region.0, flag: Some(flag) }
}

pub(super) fn read_region_flag(message: log::SetRegionFlag) -> Result<Command, Error> {
    let (flag, is_set) = match message.flag.ok_or(Error::NewerRelease)? {
        Flag::Cordoned(is_set) => (MemberFlag::Cordoned, is_set),
        Flag::Paused(is_set) => (MemberFlag::Paused, is_set),
        Flag::LeaseExcluded(is_set) => (MemberFlag::LeaseExcluded, is_set),
    };
    Ok(Command::SetRegionFlag { region: RegionId(message.region), flag, is_set })
}

pub(super) fn refusal(value: &GroupingRefusal) -> log::GroupingRefusal {
    let message = |reason: Reason, region: &str, name: &str| log::GroupingRefusal {
        reason: reason.into(),
        region: region.to_owned(),
        name: name.to_owned(),
        ..log::GroupingRefusal::default()
    };
    match value {
        GroupingRefusal::DuplicateMember { member, node } => {
            log::GroupingRefusal { node: node.0, ..message(Reason::DuplicateMember, "", member) }
        }
        GroupingRefusal::NameTaken { name, region } => message(Reason::NameTaken, region, name),
        GroupingRefusal::NodeOfSibling { node, member } => {
            log::GroupingRefusal { node: node.0, ..message(Reason::NodeOfSibling, "", member) }
        }
        GroupingRefusal::TooManyMembers { region, allowed } => {
            log::GroupingRefusal { allowed: *allowed, ..message(Reason::TooManyMembers, region, "") }
        }
        GroupingRefusal::NeedsSameBucket { region } => message(Reason::NeedsSameBucket, region, ""),
        GroupingRefusal::NeedsDisk { region } => message(Reason::NeedsDisk, region, ""),
        GroupingRefusal::WitnessWithSiblings { region } => message(Reason::WitnessWithSiblings, region, ""),
        GroupingRefusal::OnlyReadyMember { member, region } => message(Reason::OnlyReadyMember, region, member),
        GroupingRefusal::TokenUses { allowed } => {
            log::GroupingRefusal { allowed: *allowed, ..message(Reason::TokenUses, "", "") }
        }
        GroupingRefusal::SameRegion { region } => message(Reason::SameRegion, region, ""),
        GroupingRefusal::MergesWitness { region } => message(Reason::MergesWitness, region, ""),
        GroupingRefusal::NamedByPlacement { region, prefix } => message(Reason::NamedByPlacement, region, prefix),
        GroupingRefusal::NamedByDns { region, network } => message(Reason::NamedByDns, region, network),
        GroupingRefusal::NamedByWebhook { region, webhook } => message(Reason::NamedByWebhook, region, webhook),
        GroupingRefusal::NamedByLeader { region } => message(Reason::NamedByLeader, region, ""),
    }
}

pub(super) fn read_refusal(message: log::GroupingRefusal) -> Result<GroupingRefusal, Error> {
    let log::GroupingRefusal { reason, region, name, node, allowed } = message;
    let node = NodeId(node);
    Ok(match Reason::try_from(reason).unwrap_or(Reason::Unspecified) {
        Reason::DuplicateMember => GroupingRefusal::DuplicateMember { member: name, node },
        Reason::NameTaken => GroupingRefusal::NameTaken { name, region },
        Reason::NodeOfSibling => GroupingRefusal::NodeOfSibling { node, member: name },
        Reason::TooManyMembers => GroupingRefusal::TooManyMembers { region, allowed },
        Reason::NeedsSameBucket => GroupingRefusal::NeedsSameBucket { region },
        Reason::NeedsDisk => GroupingRefusal::NeedsDisk { region },
        Reason::WitnessWithSiblings => GroupingRefusal::WitnessWithSiblings { region },
        Reason::OnlyReadyMember => GroupingRefusal::OnlyReadyMember { member: name, region },
        Reason::TokenUses => GroupingRefusal::TokenUses { allowed },
        Reason::SameRegion => GroupingRefusal::SameRegion { region },
        Reason::MergesWitness => GroupingRefusal::MergesWitness { region },
        Reason::NamedByPlacement => GroupingRefusal::NamedByPlacement { region, prefix: name },
        Reason::NamedByDns => GroupingRefusal::NamedByDns { region, network: name },
        Reason::NamedByWebhook => GroupingRefusal::NamedByWebhook { region, webhook: name },
        Reason::NamedByLeader => GroupingRefusal::NamedByLeader { region },
        Reason::Unspecified => return Err(invalid_field("reason")),
    })
}

#[cfg(test)]
mod tests;
