//! Checks the zone's settings, and where each name server sends a client.

use std::collections::BTreeSet;

use serde_json::json;
use tests::resolver::{RecordType, query_udp};

use super::members::ready_members;
use crate::model::Zone;
use crate::world::{Rule, World};

pub(super) async fn check(world: &mut World) {
    if world.model.metadata.zone.is_some() {
        world.expect(Rule::NoSurprise, "a DNS setting changes only by its own flag or a restore", compare).await;
        world.expect(Rule::Routing, "name servers name working members, of the mapped region first", resolve).await;
    }
}

async fn compare(world: &World) -> Result<(), String> {
    let zone = world.model.metadata.zone.clone().unwrap_or_default();
    let output = world.query("dns show --json").await;
    let shown = output.json();
    let is_equal = shown["former_names"][0].is_string() == zone.has_other_name
        && shown["ttl_s"] == zone.ttl_s
        && shown["issuers"] == json!(zone.issuers);
    if is_equal { Ok(()) } else { Err(output.text) }
}

async fn resolve(world: &World) -> Result<(), String> {
    let running = world.running();
    let mut working = ready_members(world).await;
    working.retain(|member| running.contains(member) && !world.model.metadata.cordoned.contains(member));
    if working.is_empty() {
        return Ok(());
    }
    // While a member is down, the durability may keep the others from accepting pushes.
    let mapped = world.model.metadata.zone.as_ref().and_then(|zone| zone.mapped).filter(|_| running == world.members());
    let is_mapped = |member: &usize| Some(world.region(*member)) == mapped;
    let allowed =
        if working.iter().any(is_mapped) { running.iter().copied().filter(is_mapped).collect() } else { running };
    let address = |member: usize| world.testbed.cluster.regions[member].http.ip().to_string();
    let allowed = BTreeSet::from_iter(allowed.into_iter().map(address));
    for member in world.running() {
        let server = world.testbed.name_servers[member];
        let answer = query_udp(server, Zone::NAME, RecordType::A, Some(Zone::CLIENT.into())).await?;
        if answer.records.is_empty() || !answer.records.iter().all(|record| allowed.contains(record)) {
            return Err(format!("{} answers {answer:?}, not one of {allowed:?}", world.name(member)));
        }
    }
    Ok(())
}
