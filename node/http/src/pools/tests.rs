//! Tests of the pools and their queues.

use futures_util::future::join_all;

use super::*;
use crate::fair_share::Account;

fn pools(settings: Settings) -> Arc<Pools> {
    Pools::new(&settings, ConnectionLimiter::new(settings.connections_max))
}

fn account(name: &str) -> Holder {
    Holder { account: Account::Named(name.into()), address: Client::from_address([127, 0, 0, 1].into()) }
}

/// Starts a pull for each account, in order, which holds its permit for four seconds. Returns the second in which each
/// was admitted or refused.
async fn outcomes(pools: &Arc<Pools>, requests: &[(&str, Priority)]) -> Vec<Result<u64, u64>> {
    let start = runtime::clock::now();
    let pull = async |&(name, priority): &(&str, Priority)| {
        let permit = pools.acquire(&Method::GET, account(name), priority, Duration::ZERO).await;
        let second = start.elapsed().as_secs();
        let _permit = permit.map_err(|_| second)?;
        tokio::time::sleep(Duration::from_secs(4)).await;
        Ok(second)
    };
    let outcomes = join_all(requests.iter().map(pull)).await;
    assert!(pools.usage().all(|(_, (taken, _))| taken == 0));
    let state = pools.lock();
    assert_eq!((state.active.taken(), state.queues[0].longest_len()), (0, 0));
    outcomes
}

const NEW: (&str, Priority) = ("ada", Priority::New);

#[tokio::test(start_paused = true)]
async fn node_stays_busy_between_short_requests() {
    let pools = pools(Settings::default());
    let _feed = pools.try_acquire(Pool::Events, account("site")).expect("free");
    assert!(!pools.is_serving_clients());
    drop(pools.try_acquire(Pool::Pulls, account("ada")));
    assert!(pools.is_serving_clients());
    tokio::time::sleep(BUSY_TIME).await;
    assert!(!pools.is_serving_clients());
    let _push = pools.try_acquire(Pool::Pushes, account("ada")).expect("free");
    tokio::time::sleep(BUSY_TIME).await;
    assert!(pools.is_serving_clients());
}

#[test]
fn waiter_releases_its_original_permit() {
    let pools = pools(Settings { pulls_max: 2, pushes_max: 1, waiters_max: 1, ..Settings::default() });
    let client = Client::from_address([127, 0, 0, 1].into());
    let enter = |pool| pools.try_acquire(pool, client.clone());
    let taken = || [0, 1, 2].map(|pool| pools.lock().shares[pool].taken());
    let (first, second) = (enter(Pool::Pulls).expect("free"), enter(Pool::Pulls).expect("free"));
    let push = enter(Pool::Pushes).expect("pushes have their own pool");
    assert!(enter(Pool::Pulls).is_none() && enter(Pool::Pushes).is_none());
    assert!(first.start_waiting() && first.start_waiting());
    assert!(!second.start_waiting() && !push.start_waiting(), "the waiters pool has one permit");
    assert_eq!(taken(), [1, 1, 1]);
    let third = enter(Pool::Pulls).expect("the waiter freed its pull permit");
    first.stop_waiting();
    assert_eq!(taken(), [2, 1, 1], "the waiter stays while its original pool is full");
    drop(third);
    first.stop_waiting();
    assert_eq!(taken(), [2, 1, 0]);
    drop((first, second, push));
    assert_eq!(taken(), [0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn slow_write_releases_push_permit() {
    let pools = pools(Settings { pushes_max: 1, waiters_max: 1, ..Settings::default() });
    let client = Client::from_address([127, 0, 0, 1].into());
    let permit = pools.try_acquire(Pool::Pushes, client.clone()).expect("free");
    assert_eq!(permit.run_write(async { pools.lock().shares[Pool::Pushes as usize].taken() }).await, 1);
    let write = async {
        while pools.try_acquire(Pool::Pushes, client.clone()).is_none() {
            tokio::time::sleep(SLOW_REQUEST_THRESHOLD / 20).await;
        }
    };
    let written = tokio::time::timeout(SLOW_REQUEST_THRESHOLD * 20, permit.run_write(write)).await;
    assert!(written.is_ok(), "the slow write did not release its push permit");
}

#[tokio::test(start_paused = true)]
async fn request_waits_for_permit_in_bounded_queue() {
    let pools = pools(Settings { pulls_max: 1, connections_max: 4, ..Settings::default() });
    assert_eq!(outcomes(&pools, &[NEW; 6]).await, [Ok(0), Ok(4), Ok(8), Ok(12), Err(15), Err(0)]);
}

#[tokio::test(start_paused = true)]
async fn earlier_delay_shortens_the_wait_in_the_queue() {
    let pools = pools(Settings { pulls_max: 1, ..Settings::default() });
    let _running = pools.try_acquire(Pool::Pulls, account("ada")).expect("free");
    let start = runtime::clock::now();
    assert!(pools.acquire(&Method::GET, account("ada"), Priority::New, Duration::from_secs(10)).await.is_err());
    assert_eq!(start.elapsed().as_secs(), 5, "a request may wait for 15 s in total");
}

#[tokio::test(start_paused = true)]
async fn pull_that_has_begun_goes_first() {
    let pools = pools(Settings { pulls_max: 1, ..Settings::default() });
    assert_eq!(outcomes(&pools, &[NEW, NEW, ("ada", Priority::Continued)]).await, [Ok(0), Ok(8), Ok(4)]);
}

#[tokio::test(start_paused = true)]
async fn accounts_take_turns() {
    let pools = pools(Settings { pulls_max: 1, ..Settings::default() });
    let requests = [NEW, NEW, NEW, NEW, ("bob", Priority::New)];
    assert_eq!(outcomes(&pools, &requests).await, [Ok(0), Ok(4), Ok(12), Err(15), Ok(8)]);
}

#[tokio::test(start_paused = true)]
async fn shedding_refuses_the_last_request_of_the_busiest_account() {
    let pools = pools(Settings { pulls_max: 1, ..Settings::default() });
    let requests = [NEW, NEW, ("ada", Priority::Continued), ("bob", Priority::New)];
    let (outcomes, ()) = tokio::join!(outcomes(&pools, &requests), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        pools.shed(1);
    });
    assert_eq!(outcomes, [Ok(0), Err(1), Ok(4), Ok(8)]);
}

#[tokio::test(start_paused = true)]
async fn raised_limit_admits_queued_requests() {
    let pools = pools(Settings { pulls_max: 1, ..Settings::default() });
    let (outcomes, ()) = tokio::join!(outcomes(&pools, &[NEW; 3]), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        pools.resize(&Settings::default());
    });
    assert_eq!(outcomes, [Ok(0), Ok(1), Ok(1)]);
}

#[test]
fn mixed_requests_of_one_account_leave_connections_for_others() {
    let pools = pools(Settings { pulls_max: 64, pushes_max: 64, connections_max: 64, ..Settings::default() });
    let attempts = QUEUED_POOLS.into_iter().cycle().take(128);
    let held: Vec<_> = attempts.filter_map(|pool| pools.try_acquire(pool, account("ada"))).collect();
    assert_eq!(held.len(), 53);
    assert!(pools.try_acquire(Pool::Pulls, account("bob")).is_some());
}

#[test]
fn pushes_are_limited_to_the_descriptors_that_connections_leave() {
    let pools = pools(Settings { descriptors_max: 12, ..Settings::default() });
    let pushes = || (0..10).filter_map(|_| pools.try_acquire(Pool::Pushes, account("ada"))).collect::<Vec<_>>().len();
    assert_eq!(pushes(), 4);
    let _open: Vec<_> = (0..6).filter_map(|_| pools.connections.try_acquire()).collect();
    assert_eq!(pushes(), 2);
}
