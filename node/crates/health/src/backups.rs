//! Says which regions take scheduled backups.

use itertools::Itertools as _;

use crate::cluster::{BackupSchedule, Cluster};
use crate::units::duration_ms;
use crate::verdict::enumerate;

fn schedules(cluster: &Cluster) -> impl Iterator<Item = (&String, BackupSchedule)> {
    cluster.regions.iter().filter_map(|region| Some((&region.name, region.node()?.backups?)))
}

/// `None` if no reachable region takes backups.
pub fn summary(cluster: &Cluster) -> Option<String> {
    let describe = |(name, schedule): (&String, BackupSchedule)| {
        let last = schedule.last_ago_ms.map_or("none yet".to_owned(), |ms| format!("last {} ago", duration_ms(ms)));
        format!("{name} every {}, {last}", duration_ms(schedule.interval_ms))
    };
    let each = schedules(cluster).map(describe).join(" · ");
    (!each.is_empty()).then(|| format!("backups: {each}"))
}

/// `None` unless the region is known to take backups.
pub fn leave_warning(cluster: &Cluster, leaving: &str) -> Option<String> {
    schedules(cluster).find(|(name, _)| *name == leaving)?;
    let remaining = match enumerate(schedules(cluster).map(|(name, _)| name).filter(|name| *name != leaving)).as_str() {
        "" => "no other reachable region does; configure `[backup]` on another node".to_owned(),
        others => format!("they continue only in {others}"),
    };
    Some(format!("{leaving} takes scheduled backups, and {remaining}"))
}
