//! Tests of the responses that measure a resolver, or leave it to another server.

use std::collections::BTreeMap;

use super::*;
use crate::Resolvers;

fn serve(regions: Vec<Region>) -> (ZoneView, Arc<Resolvers>) {
    let resolvers = Arc::new(Resolvers::new(true));
    (build_view(regions).with_resolvers(Arc::clone(&resolvers), BTreeMap::new()), resolvers)
}

fn send(view: &ZoneView, query: &TestQuery, now_ms: u64) -> DnsResponse {
    let client = query.client.parse().unwrap();
    let request = Request { packet: &query.packet(), client, transport: query.transport, unix_time_s: 1000, now_ms };
    respond(Some(view), &request, &protection(), Vec::new())
}

#[test]
fn first_answer_to_an_unmapped_resolver_is_truncated_but_complete() {
    let (view, resolvers) = serve(regions());
    for (client, is_truncated) in [("10.0.0.1", false), ("192.0.2.77", true), ("192.0.2.77", false)] {
        let response = send(&view, &TestQuery { client, ..TestQuery::default() }, 0);
        let message = Message::from_octets(response.packet).unwrap();
        assert_eq!((message.header().tc(), message.header_counts().ancount()), (is_truncated, 1));
    }
    assert!(!resolvers.is_guessing());
    (0..30).for_each(|_| drop(send(&view, &TestQuery::default(), 0)));
    assert!(resolvers.is_guessing(), "the resolver never came over TCP");
}

#[test]
fn resolver_with_cookies_is_measured_over_udp() {
    let (view, resolvers) = serve(regions());
    let challenge = send(&view, &TestQuery::with_option(10, &[1; 8]), 0);
    assert_eq!(challenge.code, "BADCOOKIE");
    let retry = TestQuery::with_option(10, challenge.packet.last_chunk::<24>().unwrap());
    assert_eq!(send(&view, &retry, 80).code, "NOERROR");
    assert_eq!(resolvers.take_samples(80), [(retry.client.parse().unwrap(), 80)]);
}

#[test]
fn cut_off_server_answers_the_clients_of_another_region_last() {
    let mut regions = regions();
    regions[1] = Region { is_eligible: false, is_out_of_reach: true, ..regions[1].clone() };
    let (view, _) = serve(regions);
    assert_eq!(send(&view, &TestQuery::default(), 0).code, "NOERROR");
    let from_tokyo = TestQuery { client: "10.0.0.1", ..TestQuery::default() };
    let codes = [1, 2, 3, 4, 5].map(|second| send(&view, &from_tokyo, second * 1000).code);
    assert_eq!(codes, ["dropped", "dropped", "dropped", "dropped", "NOERROR"]);
}
