//! Sets up one webhook per region and one on the leader. Their receiver fails 30% of the requests and has periodic
//! outages.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use tests::content::Random;
use tests::operator::Operator;
use tests::receiver::{Reaction, Receiver};
use tokio::time::Instant;

use super::MemberEndpoints;
use crate::observations::Observations;
use crate::tool;

const KIND_FLAGS: &str = "--kind tag-moved,tag-deleted";
/// The threshold is high enough that random failures never dead-letter an event.
const DELIVERY_FLAGS: &str = "--timeout 300ms --backoff 100ms --threshold 100";
/// The receiver is down during these seconds of each cycle.
const OUTAGE_S: Range<u64> = 12..20;
const OUTAGE_EVERY_S: u64 = 30;
/// How long the remaining deliveries may take at the end of a run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

/// The receiver, and the names of the webhooks that send to it.
pub(crate) struct Webhooks {
    receiver: Receiver,
    operator: Operator,
    names: Vec<String>,
}

impl Webhooks {
    /// Adds the webhooks. Call this before any fault. `address` must stay reachable from every member during
    /// partitions.
    pub(crate) async fn add(members: &[MemberEndpoints], address: IpAddr, seed: u64) -> Result<Webhooks, String> {
        let (receiver, operator) = (Receiver::plain(address).await, Operator(members[0].admin.clone()));
        let (mut random, started) = (Random::new(seed), Instant::now());
        receiver.set_behaviour(move |request| match (request.at - started).as_secs() % OUTAGE_EVERY_S {
            second if OUTAGE_S.contains(&second) => Reaction::Reset,
            _ => Reaction::random(&mut random),
        });
        operator.try_run(&format!("webhook allow --http --network {address} --port {}", receiver.port)).await?;
        let regions: BTreeSet<&String> = members.iter().map(|endpoints| &endpoints.region).collect();
        let bound = regions.into_iter().map(|region| (region.clone(), format!(" --region {region}")));
        let mut names = Vec::new();
        for (name, region) in bound.chain([("leader".to_owned(), String::new())]) {
            let url = format!("{}/{name}", receiver.url);
            operator.try_run(&format!("webhook create {name} {url} {KIND_FLAGS} {DELIVERY_FLAGS}{region}")).await?;
            names.push(name);
        }
        Ok(Webhooks { receiver, operator, names })
    }

    /// Waits for delivery to finish, then records the event feed and each webhook's deliveries.
    pub(crate) async fn drain(self, observations: &mut Observations) -> Result<(), String> {
        let Webhooks { receiver, operator, names } = self;
        receiver.set_behaviour(|_| Reaction::Respond(200));
        let command = format!("events {KIND_FLAGS}");
        observations.events = tool::until(DRAIN_TIMEOUT, || operator.json(&command)).await?;
        // Events that are still undelivered after the timeout count as lost.
        tool::until(DRAIN_TIMEOUT, || operator.check_delivered()).await.ok();
        // Retention may have produced more events since the feed was read.
        let last = observations.events.last().and_then(|event| event["revision"].as_u64());
        for name in names {
            let mut delivered = receiver.events(&format!("/{name}"));
            delivered.retain(|event| event["revision"].as_u64() <= last);
            observations.hooks.push((name, delivered));
        }
        Ok(())
    }
}
