//! Runs the independent items of a bulk operation concurrently, so that they share their round trips.
//!
//! Raft writes and replicates the proposals that arrive together as one batch. Each item still has its own log entry,
//! checks, audit record and outcome. Items can commit in any order, so one that relies on another belongs in a later
//! call: the children of an index go first, and then the index.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;

/// The most items in flight. It is half of the proposals that a node admits, which leaves the rest to its clients.
pub const DEPTH: usize = 256;

/// Runs every item, and returns the results in the order of the items.
pub async fn run_all<F: Future>(items: Vec<F>) -> Vec<F::Output> {
    run_until(items, |_| false).await
}

/// Starts no further item once it has seen a failure. Returns the results of the items that it has started, in their
/// order. It waits for those, because the outcome of a cancelled proposal is unknown.
pub async fn run_until_failure<T, E, F: Future<Output = Result<T, E>>>(items: Vec<F>) -> Vec<Result<T, E>> {
    run_until(items, Result::is_err).await
}

/// Like [`run_until_failure`], but returns only the first error if there is one.
pub async fn try_run_all<T, E, F: Future<Output = Result<T, E>>>(items: Vec<F>) -> Result<Vec<T>, E> {
    run_until_failure(items).await.into_iter().collect()
}

async fn run_until<F: Future>(items: Vec<F>, should_stop: fn(&F::Output) -> bool) -> Vec<F::Output> {
    let mut results = Vec::with_capacity(items.len());
    let mut waiting = items.into_iter();
    let mut running: FuturesOrdered<F> = waiting.by_ref().take(DEPTH).collect();
    let mut is_stopped = false;
    while let Some(result) = running.next().await {
        is_stopped |= should_stop(&result);
        results.push(result);
        if !is_stopped {
            running.extend(waiting.next());
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(150);

    #[tokio::test(start_paused = true)]
    async fn items_share_a_round_trip_up_to_the_depth() {
        for (items, round_trips) in [(0, 0), (1, 1), (DEPTH, 1), (DEPTH + 1, 2), (3 * DEPTH, 3)] {
            let started = crate::clock::now();
            run_all((0..items).map(|_| async { sleep(ROUND_TRIP).await }).collect()).await;
            assert_eq!(started.elapsed().as_millis() / ROUND_TRIP.as_millis(), round_trips, "{items} items");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn results_have_the_order_of_the_items() {
        let item = async |round_trips: u32| {
            sleep(ROUND_TRIP * round_trips).await;
            round_trips
        };
        assert_eq!(run_all(vec![item(3), item(1), item(2)]).await, [3, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_starts_no_further_item_and_cancels_none() {
        let finished = Cell::new(0);
        let item = async |index: usize| {
            sleep(if index == 0 { ROUND_TRIP } else { ROUND_TRIP * 2 }).await;
            finished.set(finished.get() + 1);
            if index == 0 { Err("refused") } else { Ok(index) }
        };
        let results = run_until_failure((0..2 * DEPTH).map(&item).collect()).await;
        assert_eq!((results.len(), finished.get()), (DEPTH, DEPTH));
        assert_eq!(results[..2], [Err("refused"), Ok(1)]);
    }
}
