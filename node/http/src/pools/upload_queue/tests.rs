//! Bursts of uploads on a paused clock.

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::*;

fn tenant(name: &str) -> Tenant {
    Tenant::Account(name.into())
}

/// Runs a POST and a PUT, and returns how long the PUT took.
async fn upload(queue: &UploadQueue, name: &str, put: impl AsyncFnOnce(&TimeBudget)) -> Duration {
    queue.admit(tenant(name), Priority::New, &Tasks::new()).await.unwrap().reserve_next();
    sleep(Duration::from_millis(100)).await;
    let budget = TimeBudget::new(Some(1));
    let _permit = queue.enter(tenant(name), budget.clone(), true);
    let started = clock::now();
    put(&budget).await;
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn admitted_uploads_finish_in_time_and_keep_the_node_busy() {
    let queue = UploadQueue::default();
    let node = Semaphore::new(1);
    let store = async |_: &TimeBudget| {
        let _turn = node.acquire().await;
        sleep(Duration::from_millis(100)).await;
    };
    let started = clock::now();
    let slowest = join_all((0..1000).map(|_| upload(&queue, "ci", store))).await.into_iter().max().unwrap();
    assert!(slowest < Duration::from_secs(19), "{slowest:?}");
    assert!(started.elapsed() < Duration::from_secs(105));
}

#[tokio::test(start_paused = true)]
async fn slow_clients_do_not_wait_for_each_other() {
    let queue = UploadQueue::default();
    let wait_for_client = async |budget: &TimeBudget| {
        budget.record_poll();
        sleep(Duration::from_secs(60)).await;
    };
    let started = clock::now();
    join_all((0..1000).map(|_| upload(&queue, "ci", wait_for_client))).await;
    assert!(started.elapsed() < Duration::from_secs(75));
}

#[tokio::test(start_paused = true)]
async fn endless_uploads_delay_a_new_one_only_briefly() {
    let queue = UploadQueue::default();
    let _running = Vec::from_iter((0..100).map(|_| queue.enter(tenant("ci"), TimeBudget::new(None), false)));
    sleep(Duration::from_secs(10)).await;
    for (name, limit) in [("ci", ADMISSION_INTERVAL_MAX), ("other", Duration::ZERO), ("ci", ADMISSION_INTERVAL_MAX)] {
        tokio::time::timeout(limit + TICK, upload(&queue, name, async |_| ())).await.expect(name);
    }
}

#[tokio::test(start_paused = true)]
async fn limit_does_not_grow_while_the_cpu_is_saturated() {
    let queue = UploadQueue::default();
    let wait_for_cpu = async |budget: &TimeBudget| {
        budget.record_poll();
        for _ in 0..20 {
            queue.record_cpu_wait(TICK);
            sleep(TICK).await;
        }
        assert_eq!(queue.0.lock().limit, LIMIT_INITIAL);
    };
    join_all((0..200).map(|_| upload(&queue, "ci", wait_for_cpu))).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_requests_leave_nothing_behind() {
    let queue = UploadQueue::default();
    let burst = join_all((0..500).map(|_| upload(&queue, "ci", async |_| std::future::pending().await)));
    assert!(tokio::time::timeout(TICK * 2, burst).await.is_err());
    let mut state = queue.0.lock();
    state.fill(clock::now() + RESERVED_FOR);
    assert!(state.load() == 0 && state.waiting.is_empty());
}
