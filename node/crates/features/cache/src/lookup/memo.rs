//! Remembers recent answers within a memory limit, and lets concurrent requests share one lookup.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use domain::{RepositoryName, Revision};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::{Lru, TaskKind, Tasks};
use tokio::sync::{SemaphorePermit, watch};

use super::saved_tags::SavedTags;
use crate::answer::{Answer, Found, Mode, Query};
use crate::health::{Failure, FailureKind};
use crate::source::Source;

const ANSWERS_BYTES_MAX: usize = 48 * 1024 * 1024;
/// Estimated size of a key and an answer without its content.
const ENTRY_BYTES: usize = 768;
/// How long a lookup waits while too many others are running.
const SLOT_WAIT: Duration = Duration::from_secs(10);

/// The revision identifies the remote and its settings. The repository keeps one name's content from another's readers.
type Key = (Revision, RepositoryName, Query);

fn key(source: &Source, query: &Query) -> Key {
    (source.remote.changed, source.repository.clone(), query.clone())
}

fn overloaded(source: &Source) -> Failure {
    let message = format!("too many requests are waiting for {}; retry shortly", source.remote);
    Failure::new(FailureKind::RateLimited, message)
}

/// Waits for a lookup's turn, in FIFO order. The download of a body needs no slot, because it is a step of other work,
/// which would otherwise wait for itself.
pub(super) async fn wait_for_slot<'a>(
    source: &'a Source,
    query: &Query,
) -> Result<Option<SemaphorePermit<'a>>, Failure> {
    if matches!(query, Query::Body(_)) {
        return Ok(None);
    }
    let slot = tokio::time::timeout(SLOT_WAIT, source.remote.running_lookups.acquire()).await;
    slot.ok().and_then(Result::ok).map(Some).ok_or_else(|| overloaded(source))
}

/// Forwarded and direct lookups are never shared, or two nodes that forward to each other would wait forever.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Path {
    Direct,
    Forwarded,
}

/// A lookup in progress.
#[derive(Clone)]
pub(super) struct Pending {
    pub(super) started: Instant,
    answer: watch::Receiver<Option<Answer>>,
}

impl Pending {
    fn ready(answer: Answer) -> Self {
        Pending { started: clock::now(), answer: watch::channel(Some(answer)).1 }
    }

    pub(super) async fn wait(mut self) -> Answer {
        let answer = self.answer.wait_for(Option::is_some).await.ok().and_then(|answer| answer.clone());
        answer.unwrap_or_else(|| Answer::failed(Failure::new(FailureKind::Unreachable, "the node is stopping; retry")))
    }
}

pub(super) struct Memo {
    answers: Mutex<Lru<Key, Answer, ANSWERS_BYTES_MAX>>,
    /// Locked before `answers`.
    pending: Mutex<HashMap<(Key, Mode, Path), Pending>>,
    saved_tags: Arc<SavedTags>,
    tasks: Tasks,
}

impl Memo {
    pub(super) fn new(saved_tags: Arc<SavedTags>, tasks: Tasks) -> Arc<Self> {
        Arc::new(Memo { answers: Mutex::default(), pending: Mutex::default(), saved_tags, tasks })
    }

    /// Takes a list from before a restart as an expired answer, unless a lookup has found one meanwhile.
    pub(super) fn restore_tags(&self, source: &Source, found: Found) {
        let key = key(source, &Query::Tags);
        let bytes = ENTRY_BYTES + found.bytes();
        let mut answers = self.answers.lock();
        if answers.get(&key).is_none_or(|answer| answer.found == Found::Unknown) {
            answers.insert_weighted(key, Answer::new(found, clock::now()), bytes);
        }
    }

    /// The last answer, which may have expired.
    pub(super) fn get(&self, source: &Source, query: &Query) -> Option<Answer> {
        self.answers.lock().get(&key(source, query))
    }

    pub(super) fn forget(&self, source: &Source, query: &Query) {
        self.answers.lock().remove(&key(source, query));
    }

    /// Starts `work`, unless the answer is known or the same lookup is running. It continues without its callers.
    pub(super) fn join(
        self: &Arc<Self>,
        source: &Source,
        query: &Query,
        mode: Mode,
        path: Path,
        work: BoxFuture<'static, Answer>,
    ) -> Pending {
        let (id, started) = ((key(source, query), mode, path), clock::now());
        let mut running = self.pending.lock();
        let earlier = self.answers.lock().get(&id.0);
        if let Some(answer) = earlier.as_ref().filter(|answer| mode == Mode::Cached && started < answer.expires) {
            return Pending::ready(answer.clone());
        }
        // A closed channel belongs to a lookup that panicked.
        if let Some(pending) = running.get(&id).filter(|pending| pending.answer.has_changed().is_ok()) {
            return pending.clone();
        }
        let Ok(permit) = source.remote.lookups.clone().try_acquire_owned() else {
            return Pending::ready(Answer::failed(overloaded(source)).or_earlier(earlier));
        };
        let (sender, answer) = watch::channel(None);
        let (pending, memo) = (Pending { started, answer }, self.clone());
        running.insert(id.clone(), pending.clone());
        let saved_source = (*query == Query::Tags && !source.is_fallback()).then(|| source.clone());
        self.tasks.spawn(TaskKind::Transfer, "upstream lookup", async move {
            let Some(answer) = memo.tasks.token().run_until_cancelled(work).await else { return };
            if let Some(source) = saved_source.filter(|_| answer.failure.is_none()) {
                memo.saved_tags.update(&source, answer.found.clone()).await;
            }
            let answer = answer.or_earlier(earlier).or_earlier(memo.answers.lock().get(&id.0));
            memo.answers.lock().insert_weighted(id.0.clone(), answer.clone(), ENTRY_BYTES + answer.found.bytes());
            memo.pending.lock().remove(&id);
            drop(permit);
            sender.send_replace(Some(answer));
        });
        pending
    }
}
