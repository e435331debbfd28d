//! Reads the current metric values from the services at scrape time.

mod gates;
mod leases;
mod members;
mod quotas;
mod remotes;
mod robots;
mod scans;
mod sites;

use admin::Services;
use admin::phase::Phase;
use admin::readiness::{HealthSnapshot, Traffic};
use consensus::DivergenceStatus;
use events::WebhookStatus;
use itertools::Itertools as _;
use node_http::Limits;
use runtime::histogram::HistogramSnapshot;
use state::view;

use self::members::Members;
use super::names::{self, Metric};
use crate::certificate::Certificate;
use crate::fd_limit;

/// Label names and values.
type Labels = Vec<(&'static str, String)>;

pub(super) enum Value {
    Single(Number),
    /// One number per set of label names and values.
    Series(Vec<(Labels, Number)>),
    /// A histogram in seconds.
    Durations(HistogramSnapshot),
}

pub(super) enum Number {
    Integer(u64),
    Float(f64),
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Value::Single(Number::Integer(number))
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Value::from(number as u64)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Value::from(u64::from(flag))
    }
}

pub(super) fn samples(phase: &Phase, limits: &Limits, certificate: Option<&Certificate>) -> Vec<(Metric, Value)> {
    let health = HealthSnapshot::gather(phase);
    let readiness = health.readiness(Traffic::Pull);
    let problems = readiness.degraded.iter().map(|problem| (&problem.code, 1)).unique();
    let mut list = vec![
        (names::BUILD_INFO, build_info()),
        (names::PROBLEM, labelled("code", problems)),
        (names::READY, readiness.ready.into()),
        (names::READY_FOR_PUSH, health.readiness(Traffic::Push).ready.into()),
    ];
    if let Some(quorum) = &health.quorum {
        list.extend([
            (names::QUORUM, quorum.has_quorum.into()),
            (names::LEADER, quorum.is_leader.into()),
            (names::TERM, quorum.term.into()),
            (names::APPLIED, quorum.applied.0.into()),
            (names::COMMITTED, quorum.committed.0.into()),
        ]);
    }
    if let Some(services) = phase.services() {
        let cluster = services.metadata.local_view().and_then(|view| Members::read(&view)).unwrap_or_default();
        list.extend(members::samples(&services.metadata, &cluster));
        list.extend(leases::samples(&services.metadata, &cluster));
        list.extend(raft_samples(&services));
        list.extend(blob_samples(&services, &cluster));
        list.extend(webhook_samples(&services));
        list.extend(sites::samples(&services.events.sites().latest(), runtime::clock::wall_ms()));
        // An unreadable state is reported as a problem above.
        list.extend(state_samples(&services).unwrap_or_default());
    }
    list.extend(http_samples(limits));
    if let Some(certificate) = certificate {
        list.extend(certificate_samples(phase, certificate));
    }
    list.extend(process_samples());
    list
}

fn build_info() -> Value {
    let labels = vec![
        ("version", version::RELEASE.to_owned()),
        ("commit", version::COMMIT.to_owned()),
        ("format_level", version::FORMAT_LEVEL.to_string()),
    ];
    Value::Series(vec![(labels, Number::Integer(1))])
}

fn certificate_samples(phase: &Phase, certificate: &Certificate) -> [(Metric, Value); 3] {
    let stored = phase.services().and_then(|services| services.metadata.local_view().ok()?.certificate().ok()?);
    let uses_acme = certificate.is_cluster_managed() && stored.is_some_and(|row| !row.directory.is_empty());
    let timestamp = |seconds: i64| Value::from(u64::try_from(seconds).unwrap_or_default());
    [
        (names::CERTIFICATE_EXPIRY, timestamp(certificate.not_after())),
        (names::CHAIN_EXPIRY, timestamp(certificate.current().map_or(0, |pair| pair.chain_not_after()))),
        (names::RENEWAL_ON_SCHEDULE, (uses_acme && certificate.expiry_warning().is_none()).into()),
    ]
}

/// Reads only the local state and no repository, so a scrape needs no quorum and does not grow with the content.
fn state_samples(services: &Services) -> Result<Vec<(Metric, Value)>, view::Error> {
    let metadata = &services.metadata;
    let view = metadata.local_view()?;
    let member = metadata.identity().member;
    let now_ms = view.cluster_time_ms()?;
    let oldest_ms = services.replication.backlog(member).oldest_ms.unwrap_or(now_ms);
    let mut list = vec![
        (names::REPLICATION_PAUSED, view.is_paused(member)?.into()),
        (names::BACKLOG_AGE, (now_ms.saturating_sub(oldest_ms) / 1_000).into()),
    ];
    list.extend(remotes::samples(services, &view)?);
    list.extend(quotas::samples(view.quotas()?));
    list.extend(scans::samples(&view)?);
    list.extend(gates::samples(&services.gates, &view)?);
    list.extend(robots::samples(&metadata.access()?.principals(), now_ms, runtime::clock::wall_ms()));
    Ok(list)
}

fn raft_samples(services: &Services) -> Vec<(Metric, Value)> {
    let metadata = &services.metadata;
    let (snapshots, divergence) = (metadata.snapshot_stats(), metadata.divergence_status());
    vec![
        (names::LOG_BYTES, metadata.log_bytes().into()),
        (names::LOG_PURGED, metadata.log_purged().0.into()),
        (names::STATE_CORRUPT, metadata.is_state_corrupt().into()),
        (names::LOG_CORRUPT, metadata.corrupt_log_entries().into()),
        (names::SNAPSHOTS, snapshots.installed.into()),
        (names::SNAPSHOT_SENT, snapshots.sent_bytes.into()),
        (names::SNAPSHOT_RECEIVED, snapshots.received_bytes.into()),
        (names::SNAPSHOT_RESUMED, snapshots.resumed_bytes.into()),
        (names::DIVERGED, matches!(divergence, DivergenceStatus::Diverged { .. }).into()),
        (names::DIVERGED_WITHOUT_MAJORITY, matches!(divergence, DivergenceStatus::NoMajority { .. }).into()),
        (names::COMMIT_SECONDS, Value::Durations(metadata.commit_latency())),
    ]
}

fn webhook_samples(services: &Services) -> [(Metric, Value); 5] {
    let all = services.metadata.local_view().and_then(|view| WebhookStatus::list(&view)).unwrap_or_default();
    let each = |number: fn(&WebhookStatus) -> u64| {
        labelled("webhook", all.iter().map(|webhook| (&webhook.name, number(webhook))))
    };
    [
        (names::WEBHOOK_BEHIND, each(|webhook| webhook.backlog)),
        (names::WEBHOOK_DEAD_LETTERED, each(|webhook| webhook.deliveries.progress.dead_lettered.len() as u64)),
        (names::WEBHOOK_GAPS, each(|webhook| webhook.deliveries.progress.gaps)),
        (names::WEBHOOK_DELIVERED, each(|webhook| webhook.deliveries.progress.delivered)),
        (names::WEBHOOK_FAILED, each(|webhook| webhook.deliveries.progress.failed)),
    ]
}

fn blob_samples(services: &Services, cluster: &Members) -> Vec<(Metric, Value)> {
    let mut list = Vec::new();
    let member = services.metadata.identity().member;
    let backlog = services.replication.backlog(member);
    if let Ok(Some(row)) = services.metadata.local_view().and_then(|view| view.member(member)) {
        let (blobs, bytes) = backlog.remaining(&row);
        list.extend([(names::BACKLOG_BLOBS, blobs.into()), (names::BACKLOG_BYTES, bytes.into())]);
    }
    let (space, progress) = (services.blobs.space(), services.replication.progress());
    let availability = services.availability.report();
    let kept = services.replication.deletion_guard().kept_files();
    let sent = progress.sources.iter().map(|(node, link)| (*node, link.bytes));
    let missing = services.replication.reconcile_report().peers.into_iter().map(|(node, peer)| (node, peer.missing));
    list.extend([
        (names::LOST_BLOBS, availability.status.lost_blobs.into()),
        (names::UNAVAILABLE_IMAGES, availability.status.unavailable_images.into()),
        (names::BLOCKED_PREFIXES, availability.status.blocked_prefixes.into()),
        (names::UNDER_REPLICATED_BLOBS, backlog.under_replicated_blobs.into()),
        (names::UNDER_REPLICATED_BYTES, backlog.under_replicated_bytes.into()),
        (names::DISK_TOTAL, space.total.into()),
        (names::DISK_FREE, space.free.into()),
        (names::DISK_RESERVE, space.reserve.into()),
        (names::FETCHES, progress.fetches.into()),
        (names::FETCHED_BLOBS, progress.fetched_blobs.into()),
        (names::FETCHED_BYTES, progress.fetched_bytes.into()),
        (names::REQUESTED_BYTES, progress.requested_bytes.into()),
        (names::REDIRECTS, progress.redirected.into()),
        (names::CACHE_HITS, progress.cache_hits.into()),
        (names::FETCH_SECONDS, Value::Durations(services.replication.fetch_durations())),
        (names::LAG_SECONDS, Value::Durations(services.replication.lag())),
        (names::PEER_FETCHED, cluster.sum(sent)),
        (names::RECLAIMABLE_BYTES, labelled("kind", services.blobs.reclaimable())),
        (names::FETCH_FAILURES, progress.failures.into()),
        (names::CORRUPT_REPLICAS, progress.corrupt.into()),
        (names::CONFIRM_LOSS, progress.confirm_loss.into()),
        (names::DEFERRED_DELETIONS, kept.deferred.files.into()),
        (names::RESTORE_UNCONFIRMED, kept.is_unconfirmed.into()),
        (names::SCRUB_AGE, scrub_age_seconds(services).into()),
        (names::DISKS_DIFFER, cluster.sum(missing)),
        (names::RESTARTS, progress.restarts.into()),
        (names::CORRUPT_SOLE_REPLICAS, progress.suspects.len().into()),
        (names::DURABILITY_SECONDS, Value::Durations(services.registry.durability_waits())),
        (names::UPLOADS, services.blobs.uploads_open().into()),
        (names::UPLOADS_MAX, services.blobs.uploads_open_max().into()),
    ]);
    list
}

fn scrub_age_seconds(services: &Services) -> u64 {
    let finished_ms = services.replication.scrub_progress().finished_ms;
    if finished_ms == 0 { 0 } else { runtime::clock::wall_ms().saturating_sub(finished_ms) / 1_000 }
}

fn labelled(label: &'static str, values: impl IntoIterator<Item = (impl ToString, u64)>) -> Value {
    let series = values.into_iter().map(|(name, value)| (vec![(label, name.to_string())], Number::Integer(value)));
    Value::Series(series.collect())
}

fn http_samples(limits: &Limits) -> Vec<(Metric, Value)> {
    let usage = limits.usage();
    let taken = labelled("pool", usage.iter().map(|(pool, (taken, _))| (pool, *taken as u64)));
    let max = labelled("pool", usage.iter().map(|(pool, (_, max))| (pool, *max as u64)));
    let series = |(subject, outcome, count): (String, &str, u64)| {
        (vec![("limit", subject), ("outcome", outcome.to_owned())], Number::Integer(count))
    };
    let limited = Value::Series(limits.rate_limited().into_iter().map(series).collect());
    vec![(names::HTTP_PERMITS, taken), (names::HTTP_PERMITS_MAX, max), (names::RATE_LIMITED, limited)]
}

fn process_samples() -> Vec<(Metric, Value)> {
    let mut list = vec![(names::PROCESS_FILES_MAX, fd_limit::soft_limit().into())];
    list.extend(platform::process::open_descriptors().map(|open| (names::PROCESS_FILES, open.into())));
    let status = platform::process::read_proc("self/status").unwrap_or_default();
    list.extend(resident_kib(&status).map(|kib| (names::PROCESS_MEMORY, (kib * 1024).into())));
    let stat = platform::process::read_proc("self/stat").unwrap_or_default();
    list.extend(cpu_seconds(&stat).map(|seconds| (names::PROCESS_CPU, Value::Single(Number::Float(seconds)))));
    list
}

/// Adds `utime` and `stime`, which Linux reports in hundredths of a second. Source: proc_pid_stat(5).
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (user, system) = stat.rsplit_once(')')?.1.split_whitespace().skip(11).next_tuple()?;
    Some((user.parse::<f64>().ok()? + system.parse::<f64>().ok()?) / 100.0)
}

/// Parses the resident set size. Source: proc_pid_status(5).
fn resident_kib(status: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_process_metrics() {
        assert_eq!(resident_kib("Name:\tnode\nVmRSS:\t   81920 kB\nThreads:\t9\n"), Some(81_920));
        let names: Vec<&str> = process_samples().into_iter().map(|(metric, _)| metric.name).collect();
        let all = ["process_max_fds", "process_open_fds", "process_resident_memory_bytes", "process_cpu_seconds"];
        assert_eq!(names, all[..if platform::uses_linux_calls() { 4 } else { 2 }]);
    }

    #[test]
    fn cpu_time_is_parsed_after_any_program_name() {
        assert_eq!(cpu_seconds("7 (a) b) S 1 7 7 0 -1 4194560 90 0 0 0 125 25 9 9 20"), Some(1.5));
    }
}
