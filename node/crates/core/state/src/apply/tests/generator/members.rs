//! Generates siblings, region flags and merges.

use domain::{AvailabilityZone, InvitationId, JoinAttemptId, MemberId, StorageKind, StoreId};

use super::CommandGenerator;
use crate::apply::tests::fixture::{new_node, sibling, store_id};
use crate::command::{AuthChange, Command, MemberFlag, NewNode};
use crate::level::FORMAT_LEVEL;
use crate::rows::{MemberState, TokenPurpose};
use crate::view::View;

/// Generated members. With more, too few would be ready for the other commands to succeed.
const EXTRA_MEMBERS_MAX: usize = 3;

fn is_extra(name: &str) -> bool {
    name.starts_with("x-")
}

/// The storage of a member that has an open store.
fn storage_among(view: &View, members: impl IntoIterator<Item = MemberId>) -> Option<StorageKind> {
    members.into_iter().find_map(|member| view.storage_of(member).unwrap())
}

fn storage_of_siblings(view: &View, member: MemberId) -> Option<StorageKind> {
    storage_among(view, view.siblings(member).unwrap().iter().map(|sibling| sibling.id))
}

impl CommandGenerator {
    pub(super) fn grouping(&mut self, view: &View) -> Command {
        let id = self.region(view);
        let region = view.region(id).unwrap().expect("the cluster always has a member");
        let mut extra = view.members().unwrap();
        extra.retain(|member| is_extra(member.name.as_str()) && member.state != MemberState::Leaving);
        let unmerged = extra.iter().find(|member| is_extra(member.region_name.as_str()));
        let name = format!("x-{}", view.meta().unwrap().unwrap().next_member);
        match (self.rng.below(12), unmerged) {
            (0..=2, _) => {
                let flag = [MemberFlag::Cordoned, MemberFlag::Paused, MemberFlag::LeaseExcluded][self.rng.below(3)];
                Command::SetRegionFlag { region: id, flag, is_set: self.rng.one_in(2) }
            }
            (3, _) => {
                let purpose = TokenPurpose::JoinMany { region: region.name, uses: self.rng.below(4) as u32 };
                Command::Auth(AuthChange::CreateToken { token: InvitationId([4; 32]), purpose, ttl_ms: 600_000 })
            }
            (4, _) if self.rng.one_in(3) => Command::MergeRegion { source: self.region(view), target: id },
            (5..=8, Some(source)) => Command::MergeRegion { source: source.region, target: id },
            _ if extra.len() >= EXTRA_MEMBERS_MAX => {
                Command::RemoveMember { member: extra[0].id, force: self.rng.one_in(2) }
            }
            (5..=8, None) => self.admit(new_node(&name)),
            _ => {
                let storage = storage_among(view, region.members.iter().map(|member| member.id)).unwrap_or_default();
                let zone = self.rng.one_in(2).then(|| AvailabilityZone::parse("z").unwrap());
                self.admit(NewNode { storage, zone, ..sibling(region.name.as_str(), &name) })
            }
        }
    }

    fn admit(&mut self, node: NewNode) -> Command {
        let join_attempt = JoinAttemptId(self.next_replica_id().0);
        let format_level_max = FORMAT_LEVEL;
        Command::AdmitNode { node, replace: None, format_level_max, join_attempt, witness: false, token: None }
    }

    /// The bucket of a new store. Most follow their siblings, and half of the others share the bucket of store 1.
    pub(super) fn bucket(&mut self, view: &View, member: MemberId) -> Option<StoreId> {
        let bucket = match storage_of_siblings(view, member).filter(|_| !self.rng.one_in(8)) {
            Some(StorageKind::Bucket { root }) => root,
            Some(StorageKind::Disk) => None,
            None => self.rng.one_in(2).then(|| store_id(1)),
        };
        // Store 1 becomes a bucket when it is first shared, which a real disk cannot do.
        let root = view.store(store_id(1)).unwrap().filter(|store| store.open);
        let is_disk = root.is_some_and(|root| storage_of_siblings(view, root.member) == Some(StorageKind::Disk));
        bucket.filter(|_| !is_disk)
    }
}
