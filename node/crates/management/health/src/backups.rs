//! Says which members take scheduled backups, whether the cluster has a complete one, and how long they are kept.

use domain::calendar::format_utc;
use domain::limits::backup_grace_ms;
use domain::repository::prefix_argument;
use itertools::Itertools as _;

use crate::cluster::{BackupSchedule, Cluster, MemberEntry, Node};
use crate::codes::ProblemCode;
use crate::units::{bytes, count, duration_ms, series};

/// With a short interval, a backup can take longer than two of them.
const OVERDUE_MS_MIN: u64 = 3_600_000;

fn schedules(cluster: &Cluster) -> impl Iterator<Item = (MemberEntry<'_>, &BackupSchedule)> {
    cluster.members().filter_map(|entry| Some((entry, entry.node()?.backups.as_ref()?)))
}

fn prefixes<'a>(prefixes: impl IntoIterator<Item = &'a String>) -> String {
    prefixes.into_iter().map(|prefix| prefix_argument(prefix)).join(", ")
}

/// As in "every 6 h, last complete 5 min ago".
pub fn describe(schedule: &BackupSchedule) -> String {
    let mut text = format!("every {}, ", duration_ms(schedule.interval_ms));
    text += &match (schedule.last_ago_ms.map(duration_ms), schedule.stores_blobs) {
        (Some(age), true) => format!("last complete {age} ago"),
        (Some(age), false) => format!("last {age} ago, metadata only"),
        (None, _) => "none complete yet".to_owned(),
    };
    if schedule.pending_blobs > 0 {
        text += &format!(", {} ({}) to copy", count(schedule.pending_blobs, "blob"), bytes(schedule.pending_bytes));
    }
    if !schedule.left_out.is_empty() {
        text += &format!(", without {} (strict residency)", prefixes(&schedule.left_out));
    }
    text
}

/// `None` if no reachable member takes backups.
pub fn summary(cluster: &Cluster) -> Option<String> {
    let each = schedules(cluster).map(|(entry, schedule)| format!("{} {}", entry.name, describe(schedule))).join(" · ");
    (!each.is_empty()).then(|| format!("backups: {each}"))
}

/// The newest complete backup with its age. If any member backs up the blobs, only such backups count.
fn newest<'a>(nodes: &[&'a Node]) -> Option<(&'a Node, &'a BackupSchedule, u64)> {
    let schedules = nodes.iter().filter_map(|node| Some((*node, node.backups.as_ref()?))).collect_vec();
    let expects_blobs = schedules.iter().any(|(_, schedule)| schedule.stores_blobs);
    let relevant = schedules.into_iter().filter(|(_, schedule)| schedule.stores_blobs == expects_blobs);
    relevant.filter_map(|(node, schedule)| Some((node, schedule, schedule.last_ago_ms?))).min_by_key(|(.., age)| *age)
}

pub fn describe_newest<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Option<String> {
    let (node, schedule, age_ms) = newest(&Vec::from_iter(nodes))?;
    let kind = if schedule.stores_blobs { "complete backup" } else { "backup of the metadata" };
    Some(format!("the newest {kind} is {} old, from {}", duration_ms(age_ms), node.member))
}

/// What the backups of all members together lack. Nothing is certain unless all members have answered.
pub fn warnings<'a>(nodes: impl IntoIterator<Item = &'a Node>, have_all_answered: bool) -> Vec<(ProblemCode, String)> {
    let nodes = Vec::from_iter(nodes);
    if !have_all_answered || !nodes.iter().any(|node| node.needs_backup) {
        return Vec::new();
    }
    let schedules = nodes.iter().filter_map(|node| node.backups.as_ref()).collect_vec();
    if schedules.is_empty() {
        let message = "the cluster has images, but no backup; on a member's machine, repeat `cluster-cli init` or \
                       `join` with --backup DESTINATION";
        return vec![(ProblemCode::NoBackup, message.to_owned())];
    }
    let overdue = match newest(&nodes) {
        None => Some("the first backup is not complete yet".to_owned()),
        Some((_, schedule, age_ms)) if age_ms > schedule.interval_ms.saturating_mul(2).max(OVERDUE_MS_MIN) => {
            Some(format!("the newest complete backup is {} old", duration_ms(age_ms)))
        }
        Some(_) => None,
    };
    let mut warnings = Vec::from_iter(overdue.map(|message| (ProblemCode::BackupOverdue, message)));
    let with_blobs = schedules.into_iter().filter(|schedule| schedule.stores_blobs).collect_vec();
    let candidates = with_blobs.first().into_iter().flat_map(|schedule| &schedule.left_out);
    let nowhere = candidates.filter(|prefix| with_blobs.iter().all(|it| it.left_out.contains(prefix))).collect_vec();
    if !nowhere.is_empty() {
        let message = format!("no backup holds the layers of {}, because of strict residency", prefixes(nowhere));
        warnings.push((ProblemCode::BackupLeavesOutBlobs, message));
    }
    warnings
}

/// The blobs of an expired backup are deleted by the first backup after their grace period.
fn retention_ms(schedule: &BackupSchedule) -> Option<u64> {
    let interval_ms = schedule.interval_ms;
    let pruning_ms = backup_grace_ms(interval_ms).saturating_add(interval_ms);
    Some(interval_ms.saturating_mul(schedule.keep?).saturating_add(pruning_ms))
}

/// Says until when backups hold what is purged now. `None` if there are none.
pub fn describe_retention(nodes: &[Node], have_all_answered: bool, now_ms: u64) -> Option<String> {
    const NEVER_EXPIRE: &str =
        "Renamed backups, and those from before a leave or a restore, stay until they are deleted.";
    const UNKNOWN: &str = "A member that did not answer may have backups that hold the layers.";
    let schedules = nodes.iter().filter_map(|node| node.backups.as_ref()).collect_vec();
    let holds_layers = schedules.iter().any(|schedule| schedule.stores_blobs);
    let what = if holds_layers { "the layers" } else { "the manifests, and any layers from before `blobs = false`," };
    // A member that has stopped storing blobs keeps its earlier backups, so every schedule counts.
    let Some(kept_ms) = schedules.into_iter().filter_map(retention_ms).max() else {
        return (!have_all_answered).then(|| UNKNOWN.to_owned());
    };
    let is_stuck = |code: &str| {
        [ProblemCode::BackupFailing, ProblemCode::BackupIncomplete, ProblemCode::BackupNotPruned]
            .contains(&ProblemCode::from_name(code))
    };
    let mut problems = nodes.iter().flat_map(|node| node.problems.iter().chain(&node.warnings));
    let until = format_utc(now_ms.saturating_add(kept_ms));
    let text = if problems.any(|problem| is_stuck(&problem.code)) {
        format!("Backups hold {what} at least until {until} UTC, and for as long as expired ones cannot be deleted.")
    } else {
        format!("Backups hold {what} until about {until} UTC. {NEVER_EXPIRE}")
    };
    Some(if have_all_answered { text } else { format!("{text} {UNKNOWN}") })
}

/// `None` unless the leaving member, or without `member` any member of the region, is known to take backups.
pub fn leave_warning(cluster: &Cluster, region: &str, member: Option<&str>) -> Option<String> {
    let is_leaving =
        |entry: MemberEntry<'_>| entry.region.name == region && member.is_none_or(|name| name == entry.name);
    schedules(cluster).find(|(entry, _)| is_leaving(*entry))?;
    let staying = schedules(cluster).filter(|(entry, _)| !is_leaving(*entry)).map(|(entry, _)| entry.name.to_owned());
    let kind = if cluster.has_named_members() { "member" } else { "region" };
    let remaining = match series(&staying.collect_vec(), "and").as_str() {
        "" => format!("no other reachable {kind} does; configure `[backup]` on another node"),
        others => format!("they continue only in {others}"),
    };
    Some(format!("{} takes scheduled backups, and {remaining}", member.unwrap_or(region)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{received, response};

    const HOUR_MS: u64 = 3_600_000;

    fn complete(age_hours: u64) -> BackupSchedule {
        let last_ago_ms = Some(age_hours * HOUR_MS);
        BackupSchedule { interval_ms: 6 * HOUR_MS, last_ago_ms, stores_blobs: true, keep: Some(28), ..<_>::default() }
    }

    fn cluster(schedules: [Option<BackupSchedule>; 2]) -> Cluster {
        let mut cluster = received(response("paris: paris*; oslo: oslo*"));
        for (region, backups) in cluster.regions.iter_mut().zip(schedules) {
            let node = region.nodes[0].status.as_mut().unwrap();
            node.backups = backups;
            node.needs_backup = true;
        }
        cluster
    }

    fn codes(schedules: [Option<BackupSchedule>; 2]) -> Vec<ProblemCode> {
        warnings(cluster(schedules).reachable_nodes(), true).into_iter().map(|(code, _)| code).collect()
    }

    #[test]
    fn cluster_with_images_needs_a_recent_complete_backup() {
        assert_eq!(codes([None, None]), [ProblemCode::NoBackup]);
        assert_eq!(codes([None, Some(complete(1))]), []);
        assert_eq!(codes([Some(complete(13)), Some(complete(1))]), []);
        assert_eq!(codes([Some(complete(13)), None]), [ProblemCode::BackupOverdue]);
        let first_copy = BackupSchedule { last_ago_ms: None, ..complete(0) };
        let metadata = BackupSchedule { stores_blobs: false, ..complete(0) };
        assert_eq!(codes([Some(first_copy), Some(metadata)]), [ProblemCode::BackupOverdue]);
    }

    #[test]
    fn nothing_is_claimed_without_images_or_about_a_member_that_is_down() {
        assert!(warnings(received(response("paris: paris*")).reachable_nodes(), true).is_empty());
        assert!(warnings(cluster([None, None]).reachable_nodes(), false).is_empty());
    }

    #[test]
    fn strict_prefix_needs_a_member_that_backs_it_up() {
        let outside = || Some(BackupSchedule { left_out: vec!["eu".to_owned()], ..complete(1) });
        let metadata = BackupSchedule { stores_blobs: false, ..complete(1) };
        assert_eq!(codes([outside(), Some(metadata)]), [ProblemCode::BackupLeavesOutBlobs]);
        assert_eq!(codes([outside(), Some(complete(1))]), []);
    }

    #[test]
    fn purge_names_the_longest_retention() {
        let retention = |schedules, have_all_answered| {
            describe_retention(&cluster(schedules).reachable_nodes().cloned().collect_vec(), have_all_answered, 0)
        };
        let daily = BackupSchedule { interval_ms: 24 * HOUR_MS, keep: Some(30), ..complete(1) };
        let sentence = retention([Some(complete(1)), Some(daily)], true).unwrap();
        assert!(sentence.contains("the layers until about 1970-02-02 00:00"), "{sentence}");
        assert_eq!(retention([None, None], true), None);
        assert!(retention([None, None], false).is_some());
    }

    #[test]
    fn purge_counts_the_layers_from_before_blobs_were_turned_off() {
        let metadata = BackupSchedule { interval_ms: 24 * HOUR_MS, keep: Some(30), stores_blobs: false, ..complete(1) };
        for other in [None, Some(complete(1))] {
            let nodes = cluster([Some(metadata.clone()), other]).reachable_nodes().cloned().collect_vec();
            let sentence = describe_retention(&nodes, true, 0).unwrap();
            assert!(sentence.contains("layers") && sentence.contains("1970-02-02 00:00"), "{sentence}");
        }
    }
}
