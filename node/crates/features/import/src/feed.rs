//! Polls the event feed of a job's source, and queues the changes that concern the job. Each poll also tells the source
//! how far this site has come.

use std::sync::Arc;
use std::time::Duration;

use domain::event::Kind;
use domain::site::SiteState;
use runtime::{Backoff, clock};
use state::view::tag_subject;
use tokio::sync::watch;
use upstream::{Error, FeedEvent, FeedPage, FeedPoll};

use crate::backlog::{Backlog, Change, Item, SharedBacklog};
use crate::job::{FALLBACK_INTERVAL, Job};
use crate::progress::{FeedState, FeedStatus};
use crate::safeguards::Safeguards;
use crate::services::Services;
use crate::uses::UseReporter;

/// Below the minute after which many proxies close an idle request.
const WAIT: Duration = Duration::from_secs(55);
/// A waiting poll is replaced by one with a newer report, but not before this age.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The least time between the starts of two polls, if the first has advanced the cursor and if it has not.
const PAGE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const EMPTY_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A connection that has lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(crate) async fn follow(
    services: &Services,
    job: &Job,
    backlog: &SharedBacklog,
    safeguards: &Safeguards,
    rules: watch::Sender<String>,
) -> ! {
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
    // The first poll, and the one after a failure, only test the connection.
    let mut wait = Duration::ZERO;
    loop {
        let started = clock::now();
        let poll = FeedPoll {
            seen: safeguards.seen(),
            rules: rules.borrow().clone(),
            ..next_poll(job, &backlog.borrow(), wait)
        };
        let result = tokio::select! {
            biased;
            result = Box::pin(send(services, job, &poll)) => result,
            () = await_newer_report(backlog, &poll), if !wait.is_zero() => continue,
        };
        if !wait.is_zero() && (result.is_ok() || started.elapsed() >= STABLE_AFTER) {
            backoff.reset();
        }
        let next_start = match result {
            Ok(mut page) => {
                safeguards.observe(page.history.take());
                if safeguards.rollback().is_some() {
                    // The worker ends with its next report, and its successor starts with a new cursor.
                    std::future::pending::<!>().await;
                }
                rules.send_if_modified(|rules| std::mem::replace(rules, page.rules.clone()) != page.rules);
                let is_unchanged = !wait.is_zero() && poll.after.as_ref() == Some(&page.next);
                backlog.send_modify(|backlog| receive(job, backlog, page));
                wait = WAIT;
                started + if is_unchanged { EMPTY_INTERVAL_MIN } else { PAGE_INTERVAL_MIN }
            }
            // A proxy may close long requests, although the source is up.
            Err(_) if !wait.is_zero() => {
                wait = Duration::ZERO;
                clock::now() + backoff.next_delay()
            }
            Err(error) => {
                let state = state_after(&error, poll.after.is_some());
                backlog.send_modify(|backlog| {
                    backlog.status.state = state;
                    backlog.status.error = error.to_string();
                });
                let delay = match state {
                    FeedState::Absent if !error.is_retryable() => FALLBACK_INTERVAL,
                    FeedState::Refused => RETRY_MAX,
                    _ => backoff.next_delay(),
                };
                clock::now() + delay
            }
        };
        tokio::time::sleep_until(next_start).await;
    }
}

/// Keeps the source from showing a paused site as silent. Returns when the next report is due.
pub(crate) async fn report_pause(services: Arc<Services>, job: Job) {
    let backlog = Backlog::new(&job.progress.feed, false);
    let poll = FeedPoll { state: SiteState::Paused, after: None, ..next_poll(&job, &backlog, Duration::ZERO) };
    match Box::pin(send(&services, &job, &poll)).await {
        Ok(page) if page.rules.is_empty() => {}
        Ok(_) => _ = UseReporter::default().exchange(&services, &job).await,
        Err(error) => tracing::debug!(%error, "failed to report a paused import to its source"),
    }
    tokio::time::sleep(WAIT).await;
}

fn next_poll(job: &Job, backlog: &Backlog, wait: Duration) -> FeedPoll {
    FeedPoll {
        site: job.settings.site().to_owned(),
        state: backlog.site_state(),
        after: backlog.received().cloned(),
        applied: backlog.applied().map(str::to_owned),
        seen: None,
        rules: String::new(),
        wait,
    }
}

async fn send(services: &Services, job: &Job, poll: &FeedPoll) -> Result<FeedPage, Error> {
    services.current_client(job)?.poll_feed(poll).await
}

/// Progress alone does not count while the site is busy, because each new poll costs a connection.
async fn await_newer_report(backlog: &SharedBacklog, sent: &FeedPoll) {
    tokio::time::sleep(REPORT_INTERVAL_MIN).await;
    let is_newer = |backlog: &Backlog| {
        backlog.site_state() != sent.state
            || (sent.state == SiteState::Idle && backlog.applied() != sent.applied.as_deref())
    };
    let mut updates = backlog.subscribe();
    drop(updates.wait_for(is_newer).await);
}

/// `has_cursor` is true if the feed has worked before.
fn state_after(error: &Error, has_cursor: bool) -> FeedState {
    if !has_cursor && (error.status.is_some() || !error.is_retryable()) {
        FeedState::Absent
    } else if error.is_retryable() {
        FeedState::Disconnected
    } else {
        FeedState::Refused
    }
}

fn receive(job: &Job, backlog: &mut Backlog, page: FeedPage) {
    let FeedPage { events, next, needs_full_sync, unlisted_reason, .. } = page;
    let contact_ms = clock::wall_ms();
    backlog.status = FeedStatus { state: FeedState::Connected, error: String::new(), unlisted_reason, contact_ms };
    if needs_full_sync {
        backlog.request_pass();
    }
    let mut changes = Vec::new();
    for event in events.iter().filter(|event| job.selects(&event.repository)) {
        changes.extend(items(job, event).map(|item| Change { repository: event.repository.clone(), item }));
    }
    backlog.receive(changes, next);
}

fn items(job: &Job, event: &FeedEvent) -> impl Iterator<Item = Item> + use<> {
    let options = &job.settings.options;
    let (item, may_free_images) = match (event.kind, event.tag.clone()) {
        (Kind::TagMoved, Some(tag)) if options.selects_tag(tag.as_str()) => {
            (Some(Item::Tag(tag)), event.is_replacement)
        }
        (Kind::TagMoved, Some(tag)) if tag_subject(&tag).is_some() => {
            (Some(Item::Attachment(tag)), event.is_replacement)
        }
        (Kind::TagDeleted, Some(tag)) => (None, options.selects_tag(tag.as_str()) || tag_subject(&tag).is_some()),
        (Kind::ManifestPushed, _) => (event.digest.map(Item::Pushed), false),
        (Kind::ManifestDeleted, _) => (event.digest.filter(|_| options.prune).map(Item::Deleted), false),
        (Kind::RepositoryImported, _) => (Some(Item::Repository), true),
        (Kind::RepositoryDeleted, _) => (None, true),
        _ => (None, false),
    };
    item.into_iter().chain((options.prune && may_free_images).then_some(Item::Prune))
}

#[cfg(test)]
mod tests {
    use domain::{RepositoryName, Tag};
    use upstream::FeedCursor;

    use upstream::ErrorKind;

    use super::*;

    fn moved(repository: &str, tag: &str) -> FeedEvent {
        FeedEvent {
            kind: Kind::TagMoved,
            repository: RepositoryName::parse(repository).unwrap(),
            tag: Tag::parse(tag).ok(),
            digest: None,
            is_replacement: true,
        }
    }

    fn page(events: Vec<FeedEvent>, needs_full_sync: bool) -> FeedPage {
        let next = FeedCursor { id: "1".to_owned(), epoch: String::new() };
        FeedPage { events, next, needs_full_sync, unlisted_reason: String::new(), history: None, rules: String::new() }
    }

    #[test]
    fn only_selected_tags_and_their_signatures_are_queued() {
        let mut job = Job::default();
        job.row.names.exclude = vec!["other".to_owned()];
        job.settings.options.tags = vec!["v*".to_owned()];
        let signature = format!("sha256-{}.sig", "0".repeat(64));
        let events = vec![moved("app", "v1"), moved("app", "dev"), moved("other", "v1"), moved("signed", &signature)];
        let mut backlog = Backlog::default();
        receive(&job, &mut backlog, page(events, false));
        let started = Vec::from_iter(backlog.start(9).into_iter().map(|change| change.item));
        assert_eq!(started, [Item::Tag(Tag::parse("v1").unwrap()), Item::Attachment(Tag::parse(&signature).unwrap())]);
    }

    #[test]
    fn moved_tag_leads_to_pruning_only_with_prune() {
        let mut job = Job::default();
        assert!(!items(&job, &moved("app", "v1")).any(|item| item == Item::Prune));
        job.settings.options.prune = true;
        assert!(items(&job, &moved("app", "v1")).any(|item| item == Item::Prune));
    }

    #[test]
    fn gap_requests_a_full_pass() {
        let mut backlog = Backlog::default();
        receive(&Job::default(), &mut backlog, page(Vec::new(), true));
        assert!(backlog.needs_pass());
    }

    #[test]
    fn feed_that_has_worked_is_never_taken_for_absent() {
        let errors = [ErrorKind::NotFound, ErrorKind::Unavailable].map(|kind| Error::new(kind, ""));
        let states = |has_cursor| errors.each_ref().map(|error| state_after(error, has_cursor));
        assert_eq!(states(false), [FeedState::Absent, FeedState::Disconnected]);
        assert_eq!(states(true), [FeedState::Refused, FeedState::Disconnected]);
    }
}
