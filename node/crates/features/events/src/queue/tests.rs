//! Tests of delivery order, retries and dead-lettering against mock receivers.

use domain::event::Kind;
use domain::{Digest, RepositoryName, Revision};
use proptest::prelude::*;
use state::rows::{Event, EventData, EventOrigin};

use super::*;

const POLICY: DeliveryPolicy = DeliveryPolicy { threshold: 4, backoff_ms: 1_000, batch_max: 1 };
const OK: DeliveryStatus = DeliveryStatus(200);

fn at(revision: u64) -> Position {
    Position { revision: Revision(revision), number: 1 }
}

/// Builds events at revisions `1..=count`, assigned round-robin to the repositories.
fn events(count: u64, repositories: u64) -> Vec<Notice> {
    let event_at = |revision| {
        let repository = RepositoryName::parse(&format!("r{}", revision % repositories)).unwrap();
        let data = EventData::for_content(Kind::TagMoved, &repository, &Digest::Sha256([0; 32]));
        Notice::from(Event { position: at(revision), origin: EventOrigin::default(), data })
    };
    (1..=count).map(event_at).collect()
}

fn fill(queue: &mut Queue, rows: &[Notice]) {
    if let Some(after) = queue.next_read_position() {
        queue.enqueue(&rows[rows.partition_point(|row| row.position() <= after)..], |_| true);
    }
}

fn revisions(delivery: &Delivery) -> Vec<u64> {
    delivery.notices.iter().map(|notice| notice.position().revision.0).collect()
}

/// Drives the queue against a mock receiver. Returns the revisions that the receiver accepted.
fn run(
    queue: &mut Queue,
    rows: &[Notice],
    seconds: std::ops::Range<u64>,
    respond: impl Fn(&[u64]) -> DeliveryStatus,
) -> Vec<u64> {
    let mut accepted = Vec::new();
    for now_ms in seconds.map(|second| second * 1_000) {
        fill(queue, rows);
        while let Some(delivery) = queue.start_next(now_ms) {
            let status = respond(&revisions(&delivery));
            accepted.extend(revisions(&delivery).into_iter().filter(|_| status.is_success()));
            queue.complete(&delivery, status, 0, now_ms);
        }
    }
    accepted
}

#[test]
#[ignore = "runs by area"]
fn long_outage_keeps_all_events_with_bounded_memory() {
    let (rows, days) = (events(5_000, 3), 3 * 86_400);
    for status in [DeliveryStatus::UNREACHABLE, DeliveryStatus(500), DeliveryStatus(401), DeliveryStatus(503)] {
        let mut queue = Queue::new(POLICY, DeliveryProgress::default(), Vec::new());
        run(&mut queue, &rows, 0..days, |_| status);
        let progress = queue.progress();
        assert_eq!(
            (progress.cursor, progress.dead_lettered, queue.items.len()),
            (Position::default(), vec![], WEBHOOK_WINDOW)
        );
        assert!(progress.failed < days / 30, "{} attempts", progress.failed);
        assert_eq!(run(&mut queue, &rows, days..days + 60, |_| OK).len(), rows.len());
        assert_eq!(queue.progress().cursor, at(5_000));
    }
}

#[test]
fn poison_event_is_dead_lettered_and_others_stay_ordered() {
    let rows = events(20, 1);
    // Pings identify the poison event. If the receiver rejects pings too, the 400 status does.
    for (batch_max, poison, ping) in [
        (1, DeliveryStatus(500), OK),
        (100, DeliveryStatus::TIMED_OUT, OK),
        (1, DeliveryStatus(400), DeliveryStatus(400)),
    ] {
        let mut queue = Queue::new(DeliveryPolicy { batch_max, ..POLICY }, DeliveryProgress::default(), Vec::new());
        let accepted = run(&mut queue, &rows, 0..60, |sent| match sent {
            [] => ping,
            sent if sent.contains(&7) => poison,
            _ => OK,
        });
        assert_eq!(accepted, (1..=20).filter(|revision| *revision != 7).collect::<Vec<_>>());
        assert_eq!((queue.progress().cursor, queue.progress().dead_lettered), (at(20), vec![at(7)]));
    }
}

#[test]
fn always_busy_event_is_retried_without_blocking_others() {
    let others: Vec<u64> = (1..=3_000).filter(|revision| *revision != 7).collect();
    for (repositories, batch_max, busy, ping) in [(3, 1, 503, 200), (1, 100, 429, 200), (3, 100, 503, 400)] {
        let (rows, policy) = (events(3_000, repositories), DeliveryPolicy { batch_max, ..POLICY });
        let mut queue = Queue::new(policy, DeliveryProgress::default(), Vec::new());
        let respond = |sent: &[u64]| {
            DeliveryStatus(if sent.is_empty() {
                ping
            } else if sent.contains(&7) {
                busy
            } else {
                200
            })
        };
        let mut accepted = run(&mut queue, &rows, 0..900, respond);
        assert!(
            (0..repositories)
                .all(|repository| accepted.iter().filter(|one| *one % repositories == repository).is_sorted())
        );
        accepted.sort_unstable();
        assert_eq!(accepted, others);
        let progress = queue.progress();
        assert_eq!(
            (progress.cursor, &progress.dead_lettered, &progress.redeliver),
            (at(3_000), &vec![at(7)], &vec![at(7)])
        );

        // The next owner keeps retrying the event without operator action.
        let (rows, mut queue) = (events(3_100, repositories), Queue::new(policy, progress, vec![rows[6].clone()]));
        assert_eq!(run(&mut queue, &rows, 0..10, respond).len(), 100);
        assert_eq!(run(&mut queue, &rows, 10..300, |_| OK), [7]);
        assert_eq!((queue.progress().dead_lettered, queue.progress().redeliver), (vec![], vec![]));
    }
}

#[test]
fn rate_limited_receiver_gets_all_events_in_order() {
    // The receiver accepts one request, event or ping, per interval. It may send `Retry-After`.
    for (interval_s, sends_retry_after, repositories) in
        [(2, false, 1), (64, false, 1), (300, false, 5), (300, true, 5)]
    {
        let (rows, mut queue) = (events(60, repositories), Queue::new(POLICY, DeliveryProgress::default(), Vec::new()));
        let (mut accepted, mut free_ms) = (Vec::new(), 0);
        fill(&mut queue, &rows);
        for now_ms in (0..interval_s * 200).map(|second| second * 1_000) {
            while let Some(delivery) = queue.start_next(now_ms) {
                let dead_lettered = if now_ms < free_ms {
                    queue.complete(
                        &delivery,
                        DeliveryStatus(429),
                        if sends_retry_after { free_ms - now_ms } else { 0 },
                        now_ms,
                    )
                } else {
                    free_ms = now_ms + interval_s * 1_000;
                    accepted.extend(revisions(&delivery));
                    queue.complete(&delivery, OK, 0, now_ms)
                };
                assert_eq!(dead_lettered, None, "one request per {interval_s} s");
            }
        }
        assert_eq!(accepted.len(), rows.len(), "one request per {interval_s} s");
        assert!(
            (0..repositories).all(|repository| accepted
                .iter()
                .filter(|revision| *revision % repositories == repository)
                .is_sorted())
        );
    }
}

#[test]
fn gap_is_counted_whether_accepted_or_rejected() {
    for status in [OK, DeliveryStatus(400)] {
        let mut queue = Queue::new(POLICY, DeliveryProgress::default(), Vec::new());
        run(&mut queue, &[Notice::Gap { after: at(0), through: at(5), incarnation: 1 }], 0..60, |_| status);
        assert_eq!((queue.progress().cursor, queue.progress().gaps), (at(5), 1));
    }
}

#[test]
fn dead_letters_are_capped_when_only_pings_succeed() {
    let (rows, mut queue) = (events(100, 3), Queue::new(POLICY, DeliveryProgress::default(), Vec::new()));
    run(&mut queue, &rows, 0..86_400, |sent| if sent.is_empty() { OK } else { DeliveryStatus(500) });
    assert_eq!(queue.progress().dead_lettered.len(), 5);
    assert_eq!(run(&mut queue, &rows, 86_400..86_500, |_| OK).len(), 95);
}

#[test]
fn retry_after_pauses_the_queue() {
    let mut queue = Queue::new(POLICY, DeliveryProgress::default(), Vec::new());
    fill(&mut queue, &events(9, 9));
    let delivery = queue.start_next(0).unwrap();
    queue.complete(&delivery, DeliveryStatus(429), 30_000, 0);
    assert!(queue.start_next(29_999).is_none());
    assert_eq!(std::iter::from_fn(|| queue.start_next(30_000)).count(), IN_FLIGHT_MAX);
}

#[test]
fn gap_is_sent_even_if_its_last_event_was_delivered() {
    let mut queue = Queue::new(
        POLICY,
        DeliveryProgress { cursor: at(1), done: vec![at(5)], ..DeliveryProgress::default() },
        Vec::new(),
    );
    let gap = [Notice::Gap { after: at(1), through: at(5), incarnation: 1 }];
    fill(&mut queue, &gap);
    assert_eq!(queue.progress().cursor, at(1));
    assert_eq!(queue.start_next(0).unwrap().notices, gap);
}

proptest! {
    /// Requests complete in any order and may fail. At any point, a new owner may resume from only the reported
    /// progress.
    #[test]
    fn events_arrive_once_and_in_order_per_repository(
        steps in prop::collection::vec((0..10_u8, any::<prop::sample::Index>()), 0..300),
        batch_max in 1..4_usize,
    ) {
        let (rows, policy) = (events(100, 5), DeliveryPolicy { threshold: 1_000, batch_max, ..POLICY });
        let mut queue = Queue::new(policy, DeliveryProgress::default(), Vec::new());
        let (mut in_flight, mut accepted) = (Vec::new(), Vec::new());
        for (now_ms, (step, which)) in (0..).step_by(100).zip(steps) {
            fill(&mut queue, &rows);
            in_flight.extend(std::iter::from_fn(|| queue.start_next(now_ms)));
            if step == 0 {
                queue = Queue::new(policy, queue.progress(), Vec::new());
                in_flight.clear();
            } else if !in_flight.is_empty() {
                let delivery = in_flight.swap_remove(which.index(in_flight.len()));
                accepted.extend(revisions(&delivery).into_iter().filter(|_| step > 3));
                queue.complete(&delivery, if step > 3 { OK } else { DeliveryStatus(500) }, 0, now_ms);
            }
        }
        accepted.extend(run(&mut Queue::new(policy, queue.progress(), Vec::new()), &rows, 0..1, |_| OK));
        let mut expected: Vec<u64> = (1..=100).collect();
        for all in [&mut accepted, &mut expected] {
            all.sort_by_key(|revision| revision % 5);
        }
        prop_assert_eq!(accepted, expected);
    }
}
