//! The invariants of regions and their members.

use std::collections::BTreeSet;

use domain::limits::MEMBERS_PER_REGION_MAX;
use domain::{Digest, MemberId};

use super::Rows;
use crate::level::MEMBERS_LEVEL;
use crate::rows::{MemberState, first_member_of, region_started_by};
use crate::table::read::ReadState;
use crate::table::space;

pub(super) fn check(rows: &Rows<'_>) {
    let members = rows.0.members().unwrap();
    let buckets = rows.0.buckets().unwrap();
    let stores = rows.0.stores().unwrap();
    let names: BTreeSet<_> = members.iter().map(|(_, row)| &row.name).collect();
    assert_eq!(names.len(), members.len(), "two members have the same name");
    for (id, row) in &members {
        let region = row.region(*id);
        assert!(row.grouping.is_none() || rows.0.is_level_active(MEMBERS_LEVEL).unwrap(), "member {id} is grouped");
        for (other_id, other) in &members {
            let is_sibling = other.region(*other_id) == region;
            assert_eq!(is_sibling, other.region_name() == row.region_name(), "regions of members {id} and {other_id}");
            assert!(is_sibling || row.name.as_str() != other.region_name().as_str(), "member {id} has a region's name");
        }
        assert_eq!(rows.0.region_of(first_member_of(region)).unwrap(), region, "region {region} lost its first member");
        if row.state == MemberState::Leaving {
            continue;
        }
        let siblings = rows.0.siblings(*id).unwrap();
        assert!(siblings.len() < MEMBERS_PER_REGION_MAX, "region {region} has too many members");
        let is_alone = siblings.is_empty() && region == region_started_by(*id);
        assert!(is_alone || !rows.0.is_witness(*id).unwrap(), "witness {id} shares a region");
        let storage = |member: MemberId| {
            let open = stores.iter().find(|(_, store)| store.member == member && store.open);
            open.map(|(store, _)| buckets.storage_of(*store))
        };
        for (sibling, _) in siblings {
            let is_same = storage(*id).zip(storage(sibling)).is_none_or(|(own, other)| own == other);
            assert!(is_same, "siblings {id} and {sibling} have different storage");
        }
    }
}

/// A blob without entries keeps its last placement, which a merge does not rewrite. The next entry corrects the
/// backlogs.
pub(super) fn may_predate_merge(rows: &Rows<'_>, member: MemberId, digest: &Digest) -> bool {
    rows.0.region_of(member).unwrap() != region_started_by(member)
        && rows.0.blob(digest).unwrap().is_some_and(|blob| blob.references == 0)
        && rows.0.contains_key(&space::blob_placement(digest)).unwrap()
}
