//! The window, the connections and the order of streams. Time is modelled, so the results are the same on any machine.

use std::time::Duration;

use super::network::{Network, ROUND_TRIP};
use crate::activity::Priority::{Background, Urgent};
use crate::controller::{CONNECTIONS_MAX, CONNECTIONS_MIN};
use crate::inbox::BUFFERED_BYTES_MAX;
use crate::ports::RESERVED_PORTS;

const MBIT: f64 = 125_000.0;
const ENDLESS: u64 = u64::MAX;

/// A link on which one layer has been moving for ten seconds.
fn busy(mbit: f64, change: impl FnOnce(&mut Network)) -> Network {
    let mut network = Network::new(mbit * MBIT);
    change(&mut network);
    network.add_stream(Urgent, ENDLESS);
    network.run(10_000);
    network
}

#[test]
fn one_stream_fills_the_link_and_leaves_the_queue_short() {
    for mbit in [1.0, 20.0, 500.0] {
        let mut network = busy(mbit, |_| ());
        let outcome = network.run(10_000);
        assert!(outcome.shares[0] > 0.9 && outcome.queue < ROUND_TRIP / 2, "{mbit}: {outcome:?}");
        let measured = network.outbox.speed.sustained(network.now).unwrap();
        assert!((0.85..1.1).contains(&(measured / network.rate)), "{mbit}: {measured}");
        assert!(network.connections.len() <= 2 * CONNECTIONS_MIN, "{mbit}");
    }
}

#[test]
fn connections_are_added_while_each_is_slow() {
    let mut network = busy(100.0, |network| network.connection_rate = 4.0 * MBIT);
    let outcome = network.run(5_000);
    assert!(outcome.shares[0] > 0.9, "{outcome:?}");
    assert_eq!(busy(500.0, |network| network.connection_rate = MBIT).connections.len(), CONNECTIONS_MAX);
}

#[test]
fn connections_that_raise_no_throughput_take_no_further_ports() {
    let mut network = busy(500.0, |network| {
        network.connection_rate = 50.0 * MBIT;
        network.is_policed = true;
    });
    network.run(40_000);
    assert!(network.used_ports() <= 4 * CONNECTIONS_MIN, "{}", network.used_ports());
}

#[test]
#[ignore = "runs by area"]
fn link_behind_nat_leaves_ports_for_raft() {
    for nat_ports in [28, 58] {
        let mut network = busy(100.0, |network| {
            network.connection_rate = MBIT / 2.0;
            network.nat_ports = nat_ports;
        });
        network.run(140_000);
        assert_eq!([network.connections.len(), network.used_ports()], [nat_ports - RESERVED_PORTS; 2]);
        // Connections that replace dead ones need ports of their own.
        network.dead_below = 4;
        network.run(30_000);
        assert_eq!(network.used_ports(), nat_ports - RESERVED_PORTS);
    }
}

#[test]
fn brief_failure_to_connect_sets_no_limit() {
    let mut network = busy(100.0, |network| {
        network.connection_rate = MBIT / 2.0;
        network.nat_ports = CONNECTIONS_MIN;
    });
    network.nat_ports = usize::MAX;
    network.run(20_000);
    assert_eq!(network.connections.len(), CONNECTIONS_MAX);
}

#[test]
fn stalled_connection_is_bypassed_and_then_replaced() {
    let mut network = busy(100.0, |_| ());
    network.dead_below = 1;
    let outcome = network.run(3_000);
    assert!(outcome.shares[0] > 0.85, "{outcome:?}");
    network.run(8_000);
    assert!(!network.connections.contains_key(&0) && network.connections.len() >= CONNECTIONS_MIN);
}

#[test]
fn stream_fails_when_no_connection_delivers() {
    let mut network = busy(20.0, |_| ());
    network.dead_below = u64::MAX;
    network.run(21_000);
    assert!(network.streams[0].has_failed);
    assert!(network.now - *network.streams[0].at_receiver.progressed_at.lock() > Duration::from_secs(19));
}

#[test]
fn background_stream_yields_until_its_receiver_makes_it_urgent() {
    let mut network = busy(100.0, |network| network.add_stream(Background, ENDLESS));
    let shares = network.run(3_000).shares;
    assert!(shares[0] > 0.0 && shares[1] > 0.9, "{shares:?}");
    *network.streams[0].at_receiver.priority.lock() = Urgent;
    let shares = network.run(3_000).shares;
    assert!(shares[0] > 0.4, "{shares:?}");
}

#[test]
fn stream_that_waits_behind_others_counts_as_progressing() {
    let mut network = busy(1.0, |network| network.add_stream(Background, ENDLESS));
    for _ in 0..10 {
        network.run(1_000);
        assert!(network.now - *network.streams[0].at_receiver.progressed_at.lock() < ROUND_TRIP);
    }
}

#[test]
fn small_stream_overtakes_a_large_one() {
    let mut network = busy(100.0, |_| ());
    network.add_stream(Urgent, 3 << 20);
    network.run(450);
    assert_eq!(network.streams[1].received, 3 << 20, "alone, it would take 330 ms");
}

#[test]
fn idle_streams_reserve_no_share() {
    let mut network = busy(100.0, |network| (0..20).for_each(|_| network.add_stream(Urgent, 1000)));
    let outcome = network.run(2_000);
    assert!(outcome.shares[20] > 0.9, "{outcome:?}");
}

#[test]
fn unread_streams_hold_bounded_memory_and_block_no_other() {
    let mut network = Network::new(200.0 * MBIT);
    (0..30).for_each(|_| network.add_stream(Urgent, ENDLESS));
    network.streams[1..].iter_mut().for_each(|stream| stream.is_read = false);
    network.run(8_000);
    assert!(network.run(1_000).shares[0] > 0.0);
    assert!(network.inbox.buffered_bytes < BUFFERED_BYTES_MAX * 5 / 4, "{}", network.inbox.buffered_bytes);
}

#[test]
fn slow_readers_hold_about_one_window_and_leave_the_link_to_others() {
    let mut network = busy(100.0, |_| ());
    (0..16).for_each(|_| network.add_stream(Urgent, ENDLESS));
    network.streams[1..].iter_mut().for_each(|stream| stream.is_read = false);
    network.run(8_000);
    assert!(network.run(3_000).shares[0] > 0.9);
    let buffered = network.inbox.buffered_bytes;
    assert!(buffered < 2 * network.outbox.controller.window(), "{buffered}");
}

#[test]
fn queue_of_other_traffic_does_not_starve_the_link() {
    let mut network = busy(100.0, |_| ());
    network.foreign_delay = Duration::from_millis(200);
    let outcome = network.run(30_000);
    assert!(outcome.shares[0] > 0.6, "{outcome:?}");
}

#[test]
fn window_follows_a_link_that_becomes_slower_and_faster() {
    let mut network = busy(100.0, |_| ());
    for mbit in [10.0, 100.0] {
        network.rate = mbit * MBIT;
        network.run(25_000);
        let outcome = network.run(5_000);
        assert!(outcome.shares[0] > 0.9 && outcome.queue < ROUND_TRIP / 2, "{mbit}: {outcome:?}");
    }
}
