//! What changes in DNS when members leave their region.

use std::collections::BTreeSet;
use std::net::IpAddr;

use domain::MemberId;
use itertools::Itertools as _;
use state::rows::{DnsMember, Region};
use state::view::{Error, View};

/// One sentence for each record outside the cluster that is no longer right.
pub(super) fn stale_records(view: &View, region: &Region, leaving: &[MemberId]) -> Result<Vec<String>, Error> {
    let Some(name) = view.dns_zone()?.map(|zone| zone.settings.name) else { return Ok(Vec::new()) };
    let all: Vec<DnsMember> = view.members()?.iter().map(|member| view.dns_member(member.id)).try_collect()?;
    let is_delegated = all.iter().any(|addresses| !addresses.servers.is_empty());
    let mut gone = BTreeSet::new();
    let mut kept = BTreeSet::new();
    for member in region.current_members() {
        let DnsMember { servers, registry } = view.dns_member(member.id)?;
        let addresses = if leaving.contains(&member.id) { &mut gone } else { &mut kept };
        addresses.extend(if is_delegated { servers } else { registry });
    }
    let server = format!("{}.ns.{name}", region.name);
    let delegation = (is_delegated && !gone.is_empty() && kept.is_empty()).then(|| format!("{name}. NS {server}."));
    let owners = if is_delegated { vec![server] } else { vec![format!("{}.{name}", region.name), name] };
    let record = |(owner, ip): (&String, &IpAddr)| format!("{owner}. {} {ip}", if ip.is_ipv4() { "A" } else { "AAAA" });
    let records = delegation.into_iter().chain(owners.iter().cartesian_product(gone.difference(&kept)).map(record));
    Ok(records.map(|record| format!("delete this record from the parent zone: {record}")).collect())
}

/// Names the mappings that end with the region.
pub(super) fn lost_mappings(view: &View, region: &Region, leaving: &[MemberId]) -> Result<Option<String>, Error> {
    let is_last = region.current_members().all(|member| leaving.contains(&member.id));
    let mapped = view.dns_networks()?.into_iter().filter(|(_, to)| is_last && *to == region.id);
    let networks = mapped.map(|(network, _)| network).join(" ");
    let text = format!("these networks lose their mapping to {}, and use the nearest region: {networks}", region.name);
    Ok((!networks.is_empty()).then_some(text))
}

/// For members that move to another region, and whose records therefore get its name.
pub(super) fn renamed_records(view: &View, region: &Region, moved: &[MemberId]) -> Result<Option<String>, Error> {
    let text =
        format!("the DNS names of {} end; update the parent zone from `cluster-cli dns delegation`", region.name);
    Ok((!stale_records(view, region, moved)?.is_empty()).then_some(text))
}
