//! Finds the regions of a placement for which a decommission has to wait, because they lack a blob.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, MemberId};
use itertools::Itertools as _;
use state::rows::FailureDomains;
use state::view::{Error, View};

use crate::model::handoff::Obstacles;

/// The members of the blob's placement whose regions have no replica, apart from that of `leaving`.
fn lacking_owners(
    view: &View,
    domains: &FailureDomains,
    leaving: MemberId,
    digest: &Digest,
) -> Result<Vec<MemberId>, Error> {
    let holders = view.holders(digest)?;
    let staying = holders.iter().filter(|holder| holder.member != leaving);
    let regions = BTreeSet::from_iter(staying.map(|holder| domains.region_of(holder.member)));
    let mut owners = view.staying_targets(digest)?;
    owners.retain(|owner| !regions.contains(&domains.region_of(*owner)));
    Ok(owners)
}

/// The first of `digests` that would have fewer replicas than usual without `leaving`, while its placement cannot make
/// up for that. The replicas of the `excluded` members do not count. The `unable` ones keep theirs, but take no more.
pub(super) fn first_short_blob(
    view: &View,
    leaving: MemberId,
    excluded: &[MemberId],
    unable: &Obstacles,
    digests: &[Digest],
) -> Result<Option<Digest>, Error> {
    let domains = view.failure_domains()?;
    let mut remaining = BTreeMap::new();
    for digest in digests {
        let mut holders = Vec::from_iter(view.holders(digest)?.iter().map(|holder| holder.member));
        holders.retain(|member| !excluded.contains(member));
        let mut has_stand_in = false;
        for holder in &holders {
            has_stand_in |= !view.is_target(*holder, digest)?;
        }
        // A region that merely lags behind fetches the blob from the others.
        let is_unable = |owner: &MemberId| {
            let Some(row) = domains.0.get(owner) else { return false };
            row.is_rebuilding || row.is_ready && (has_stand_in || excluded.contains(owner) || unable.is_unable(*owner))
        };
        let without = domains.count(holders.iter().copied().filter(|member| *member != leaving));
        if without < domains.count(holders) && lacking_owners(view, &domains, leaving, digest)?.iter().any(is_unable) {
            remaining.insert(*digest, without);
        }
    }
    let needs = view.usual_replicas(&remaining.keys().copied().collect())?;
    Ok(remaining.into_iter().find(|(digest, count)| needs.get(digest) > Some(count)).map(|(digest, _)| digest))
}

/// Names the members that have yet to store a blob of `leaving`. Completes "waiting for".
pub(super) fn describe_wait(
    view: &View,
    leaving: MemberId,
    excluded: &[MemberId],
    digest: &Digest,
) -> Result<String, Error> {
    let members = view.members()?;
    let mut owners = lacking_owners(view, &view.failure_domains()?, leaving, digest)?;
    if owners.is_empty() {
        // The region has one replica, and its other members are fetching the second.
        let holders = view.holders(digest)?;
        owners = view.staying_targets(digest)?;
        owners.retain(|owner| holders.iter().all(|holder| holder.member != *owner));
    }
    let mut names = Vec::new();
    for member in members.iter().filter(|member| owners.contains(&member.id)) {
        let state = match (excluded.contains(&member.id), view.is_paused(member.id)?) {
            (true, _) => " (down or failing)",
            (false, true) => " (paused)",
            (false, false) => "",
        };
        names.push(format!("{}{state}", member.name));
    }
    let names = if names.is_empty() { "another member".to_owned() } else { names.join(", ") };
    let leaving = members.iter().filter(|member| member.id == leaving).map(|member| &member.name).join("");
    Ok(format!("{names} to store blobs that {leaving} still holds"))
}
