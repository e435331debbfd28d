//! Describes jobs to operators, from the replicated state alone.

use domain::units::exact_duration;
use proto::admin::{ImportFeed, ImportProgress, ImportStatus, ImportVerification};
use state::View;
use state::rows::ImportPhase;
use state::view::Error;

use crate::job::{FALLBACK_INTERVAL, Job};
use crate::progress::{FeedProgress, FeedState, Stage, Verification};
use crate::settings::Check;
use crate::tally::{self, ProblemKind};

pub(crate) fn describe(view: &View, job: &Job, with_problems: bool) -> Result<ImportStatus, Error> {
    let Job { row, settings, progress } = job;
    let list = |kinds: &[ProblemKind]| {
        if with_problems { tally::load(view, row, kinds).map(tally::to_messages) } else { Ok(vec![]) }
    };
    let node = row.claim.owner.map(|node| view.node(node)).transpose()?.flatten();
    let member = node.map(|node| view.member(node.member)).transpose()?.flatten();
    let differences = list(&[ProblemKind::Difference, ProblemKind::Extra])?;
    let unavailable = list(&[ProblemKind::VerifiedUnavailable])?;
    let unchecked = list(&[ProblemKind::Unchecked])?;
    let error = Some(last_error(job).to_owned()).filter(|error| !error.is_empty());
    Ok(ImportStatus {
        name: row.name.clone(),
        remote: Some(remotes::summary(&row.remote)),
        settings: Some(settings.options.to_message(row)),
        source_kind: settings.kind.to_string(),
        state: state(job).to_owned(),
        paused_after_restore: row.is_paused && progress.is_restored,
        busy: is_busy(job),
        cutover: row.phase == ImportPhase::Cutover,
        region: member.as_ref().map(|member| member.region_name.to_string()).unwrap_or_default(),
        member: member.map(|member| member.name.to_string()).unwrap_or_default(),
        progress: Some(describe_progress(job)),
        passes: progress.passes,
        last_pass_ms: progress.completed_ms,
        next_pass_ms: next_pass_ms(job),
        untagged_visible: settings.kind.lists_untagged(),
        last_error: job.rollback_warning().into_iter().chain(error).collect::<Vec<_>>().join("; also: "),
        source_went_backwards: job.rollback().is_some(),
        waiting: if job.has_worker() { progress.waiting.clone() } else { String::new() },
        problems: list(ProblemKind::OF_PASS)?,
        notices: feed_notice(job).into_iter().chain(progress.notices.clone()).collect(),
        feed: describe_feed(job),
        verification: progress.verification.map(|Verification { at_ms, counts }| ImportVerification {
            at_ms,
            repositories: counts.repositories.saturating_sub(counts.repositories_omitted),
            images: counts.images.saturating_sub(counts.images_omitted),
            difference_count: counts.differences,
            differences,
            unavailable_count: counts.unavailable,
            unavailable,
            unchecked_count: counts.unchecked,
            waived_count: counts.waived,
            unchecked,
            limitations: progress.limitations.clone(),
        }),
    })
}

/// `None` unless the job follows its source, and a worker has started with its current settings.
fn feed(job: &Job) -> Option<&FeedProgress> {
    let is_following = job.settings.options.follow && !job.is_finished();
    Some(&job.progress.feed).filter(|feed| is_following && feed.generation == job.settings.generation)
}

fn describe_feed(job: &Job) -> Option<ImportFeed> {
    let feed = feed(job)?;
    Some(ImportFeed {
        site: job.settings.site().to_owned(),
        state: feed.status.state.to_string(),
        error: feed.status.error.clone(),
        last_contact_ms: feed.status.contact_ms,
        pending_changes: feed.pending,
    })
}

fn feed_notice(job: &Job) -> Option<String> {
    let status = &feed(job)?.status;
    if status.state.needs_fallback() {
        let every_ms = job.settings.options.every_ms;
        let interval = exact_duration(if every_ms > 0 { every_ms } else { FALLBACK_INTERVAL.as_secs() * 1000 });
        let reason = &status.error;
        return Some(format!(
            "the source's event feed is not available, so a full pass runs every {interval}: {reason}"
        ));
    }
    let reason = &status.unlisted_reason;
    (!reason.is_empty()).then(|| format!("the source does not list this site: {reason}"))
}

fn last_error(job: &Job) -> &str {
    match feed(job) {
        Some(feed) if matches!(feed.status.state, FeedState::Disconnected | FeedState::Refused) => &feed.status.error,
        Some(feed) if job.progress.error.is_empty() => &feed.pass_error,
        _ => &job.progress.error,
    }
}

fn next_pass_ms(job: &Job) -> u64 {
    let is_waiting = feed(job).is_some() && !job.row.is_paused && !job.has_open_pass();
    if is_waiting { job.next_full_pass_ms() } else { job.due_ms().unwrap_or(0) }
}

fn is_busy(job: &Job) -> bool {
    let has_changes = feed(job).is_some_and(|feed| feed.pending > 0);
    !job.is_finished() && (job.has_open_pass() || job.open_check().is_some() || has_changes)
}

fn state(job: &Job) -> &'static str {
    match job.open_check() {
        _ if job.is_finished() => "finished",
        _ if job.row.is_paused => "paused",
        Some(Check::Finish | Check::ForceFinish) => "finishing",
        Some(Check::Verify) if !job.has_open_pass() => "verifying",
        _ if is_busy(job) && !job.has_worker() && job.has_new_request() => "pending",
        _ if !last_error(job).is_empty() || job.rollback().is_some() => "failing",
        _ if !is_busy(job) && feed(job).is_some_and(|feed| feed.status.state == FeedState::Connected) => "following",
        _ if !is_busy(job) => "copied",
        _ if job.progress.stage == Stage::Copying && job.progress.counts.is_listed => "copying",
        _ => "listing",
    }
}

fn describe_progress(job: &Job) -> ImportProgress {
    let (progress, counts) = (&job.progress, &job.progress.counts);
    let current = if progress.stage == Stage::Verifying { &progress.verifying } else { counts };
    let rate = if job.has_worker() || !job.has_open_pass() { progress.rate } else { Default::default() };
    ImportProgress {
        repositories_done: current.repositories_done,
        repositories_total: current.repositories,
        images_done: current.images_done,
        images_total: current.images,
        images_copied: counts.images_copied,
        images_failed: counts.failed,
        images_unavailable: counts.unavailable,
        conflicts: counts.conflicts,
        tags_pruned: counts.pruned,
        manifests_pruned: counts.manifests_pruned,
        blobs_copied: counts.blobs,
        bytes_copied: counts.bytes,
        bytes_per_second: rate.bytes_per_second,
        images_per_second: rate.images_per_second,
        eta_seconds: rate.eta_seconds,
        started_ms: progress.started_ms,
        updated_ms: progress.updated_ms,
    }
}
