//! Repeats a call to an outside service that fails temporarily or stays silent.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::backoff::Backoff;
use crate::clock::{self, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(1500);

/// The result of one attempt.
#[derive(Debug)]
pub enum Attempt<T> {
    Final(T),
    /// Worth another attempt.
    Transient(T),
    /// Final, unless another attempt is still running.
    Unconfirmed(T),
}

/// When a call last made progress.
#[derive(Debug)]
pub struct LastProgress(Mutex<Instant>);

impl Default for LastProgress {
    fn default() -> Self {
        LastProgress(Mutex::new(clock::now()))
    }
}

impl LastProgress {
    pub fn record(&self) {
        *self.0.lock() = clock::now();
    }

    fn time(&self) -> Instant {
        *self.0.lock()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// Only the first retry may start later than this.
    pub window: Duration,
    /// The time without progress after which another attempt starts. It doubles each time.
    pub silence: Duration,
    /// A silent attempt continues beside the next one, so a service that is only slow loses no time.
    pub is_hedged: bool,
}

impl RetryPolicy {
    /// Returns the first final result, or the last one. `attempt` is told whether an earlier one was silent. The caller
    /// sets the deadline.
    pub async fn run<T, F>(self, progress: &LastProgress, mut attempt: impl FnMut(bool) -> F) -> T
    where
        F: Future<Output = Attempt<T>>,
    {
        let end = clock::now() + self.window;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut silence = self.silence;
        let mut retry_at = None;
        let mut is_first = true;
        let mut running = FuturesUnordered::new();
        running.push(attempt(false));
        loop {
            let due = retry_at.unwrap_or(progress.time() + silence);
            tokio::select! {
                biased;
                Some(ended) = running.next() => match ended {
                    Attempt::Unconfirmed(_) if !running.is_empty() => {}
                    Attempt::Final(result) | Attempt::Unconfirmed(result) => return result,
                    Attempt::Transient(result) => {
                        let next = clock::now() + backoff.next_delay();
                        if !is_first && next > end && running.is_empty() {
                            return result;
                        }
                        retry_at = Some(next);
                    }
                },
                () = tokio::time::sleep_until(due), if is_first || due <= end => {
                    if retry_at.take().is_none() {
                        if progress.time() + silence > due {
                            continue;
                        }
                        silence *= 2;
                    }
                    if !self.is_hedged {
                        running.clear();
                    }
                    is_first = false;
                    progress.record();
                    running.push(attempt(silence > self.silence));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const POLICY: RetryPolicy =
        RetryPolicy { window: Duration::from_secs(15), silence: Duration::from_secs(2), is_hedged: true };

    /// The seconds that an attempt takes, and how it ends.
    type Step = (u32, fn(usize) -> Attempt<usize>);

    /// Returns the number of the attempt that decided. The last step repeats.
    async fn run(policy: RetryPolicy, steps: &[Step]) -> usize {
        let mut numbers = 0_usize..;
        let attempt = |_| {
            let number = numbers.next().unwrap();
            let (seconds, end) = steps[number.min(steps.len() - 1)];
            async move {
                tokio::time::sleep(SECOND * seconds).await;
                end(number)
            }
        };
        policy.run(&LastProgress::default(), attempt).await
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_retried_with_backoff_until_the_window_ends() {
        let started = clock::now();
        assert!(run(POLICY, &[(0, Attempt::Transient)]).await < 25);
        assert!((13..=15).contains(&started.elapsed().as_secs()));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_attempt_is_repeated() {
        assert_eq!(run(POLICY, &[(999, Attempt::Final), (0, Attempt::Transient), (0, Attempt::Final)]).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_continues_only_if_it_is_hedged() {
        assert_eq!(run(POLICY, &[(3, Attempt::Final)]).await, 0);
        assert_eq!(run(RetryPolicy { is_hedged: false, ..POLICY }, &[(3, Attempt::Final)]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn refused_duplicate_does_not_end_the_original() {
        assert_eq!(run(POLICY, &[(60, Attempt::Final), (0, Attempt::Unconfirmed)]).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_that_progresses_is_not_repeated() {
        let progress = &LastProgress::default();
        let attempt = |was_silent: bool| async move {
            assert!(!was_silent);
            for _ in 0..30 {
                tokio::time::sleep(SECOND).await;
                progress.record();
            }
            Attempt::Final(())
        };
        POLICY.run(progress, attempt).await;
    }
}
