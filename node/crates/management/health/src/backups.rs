//! Says which members take scheduled backups.

use itertools::Itertools as _;

use crate::cluster::{BackupSchedule, Cluster, MemberEntry};
use crate::units::duration_ms;
use crate::verdict::enumerate;

fn schedules(cluster: &Cluster) -> impl Iterator<Item = (MemberEntry<'_>, BackupSchedule)> {
    cluster.members().filter_map(|entry| Some((entry, entry.node()?.backups?)))
}

/// `None` if no reachable member takes backups.
pub fn summary(cluster: &Cluster) -> Option<String> {
    let describe = |(entry, schedule): (MemberEntry<'_>, BackupSchedule)| {
        let last = schedule.last_ago_ms.map_or("none yet".to_owned(), |ms| format!("last {} ago", duration_ms(ms)));
        format!("{} every {}, {last}", entry.name, duration_ms(schedule.interval_ms))
    };
    let each = schedules(cluster).map(describe).join(" · ");
    (!each.is_empty()).then(|| format!("backups: {each}"))
}

/// `None` unless the leaving member, or without `member` any member of the region, is known to take backups.
pub fn leave_warning(cluster: &Cluster, region: &str, member: Option<&str>) -> Option<String> {
    let is_leaving =
        |entry: MemberEntry<'_>| entry.region.name == region && member.is_none_or(|name| name == entry.name);
    schedules(cluster).find(|(entry, _)| is_leaving(*entry))?;
    let staying = schedules(cluster).filter(|(entry, _)| !is_leaving(*entry)).map(|(entry, _)| entry.name.to_owned());
    let kind = if cluster.has_named_members() { "member" } else { "region" };
    let remaining = match enumerate(&staying.collect_vec()).as_str() {
        "" => format!("no other reachable {kind} does; configure `[backup]` on another node"),
        others => format!("they continue only in {others}"),
    };
    Some(format!("{} takes scheduled backups, and {remaining}", member.unwrap_or(region)))
}
