//! Waits out a source's rate limit for one request at a time, so that an image or a listing keeps what it has read.
//!
//! Refused requests take turns. If they all waited by themselves, they would return together and be refused again.

use std::time::Duration;

use futures_util::future::BoxFuture;
use runtime::clock;
use tokio::sync::Mutex;

use crate::failure::{Failure, RetryBudget};

/// A request that has to wait longer lets the next one try, because the limit may apply only to its repository.
const TURN_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Throttle {
    queue: Mutex<()>,
}

impl Throttle {
    /// Repeats `request` while it is told to wait, for at most `wait_max` after its turn has come. `on_wait` receives
    /// the reason and the length of each wait.
    pub(super) async fn run<'a, T>(
        &self,
        wait_max: Duration,
        request: &(dyn Fn() -> BoxFuture<'a, Result<T, Failure>> + Sync),
        on_wait: &(dyn Fn(&Failure, Duration) + Sync),
    ) -> Result<T, Failure> {
        let mut budget = RetryBudget::new(wait_max);
        let mut turn = None;
        let mut turn_end = None;
        loop {
            let failure = match request().await {
                Err(failure @ Failure::Wait { .. }) => failure,
                other => return other,
            };
            let Some(delay) = budget.next_delay(&failure) else { return Err(failure) };
            if turn_end.is_some_and(|end| clock::now() + delay > end) {
                drop(turn.take());
            }
            on_wait(&failure, delay);
            tokio::time::sleep(delay).await;
            if turn_end.is_none() {
                turn = Some(self.queue.lock().await);
                turn_end = Some(clock::now() + TURN_MAX);
                budget = RetryBudget::new(wait_max);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{join, join_all};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn refusal() -> Failure {
        Failure::Wait { reason: "429".to_owned(), retry_after: None }
    }

    /// Sends a request to a source that accepts one per second, the next one at `opens`.
    async fn send(throttle: &Throttle, opens: &parking_lot::Mutex<clock::Instant>) -> Result<(), Failure> {
        let attempt = || {
            let mut opens = opens.lock();
            if clock::now() < *opens {
                return Err(refusal());
            }
            *opens = clock::now() + SECOND;
            Ok(())
        };
        throttle.run(5 * SECOND, &|| Box::pin(std::future::ready(attempt())), &|_, _| {}).await
    }

    #[tokio::test(start_paused = true)]
    async fn many_requests_pass_a_strict_limit_although_each_waits_briefly() {
        let throttle = Throttle::default();
        let opens = parking_lot::Mutex::new(clock::now());
        let results = join_all((0..32).map(|_| send(&throttle, &opens))).await;
        assert_eq!(results, vec![Ok(()); 32]);
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_is_always_refused_does_not_hold_back_others() {
        let throttle = Throttle::default();
        let started = clock::now();
        let opens = parking_lot::Mutex::new(started + 3 * SECOND);
        let refused = async {
            throttle.run::<()>(3600 * SECOND, &|| Box::pin(std::future::ready(Err(refusal()))), &|_, _| {}).await
        };
        let other = async {
            tokio::time::sleep(SECOND).await;
            send(&throttle, &opens).await.map(|()| started.elapsed() <= 2 * TURN_MAX)
        };
        assert_eq!(join(refused, other).await, (Err(refusal()), Ok(true)));
    }
}
