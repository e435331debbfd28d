//! The registry's DNS zone and its mapping of one client network.

use crate::model::Zone;
use crate::world::{Rule, Step, World, require};

/// Changes one setting, so that the others must stay.
pub(super) async fn set(world: &mut World) -> Step {
    let mut zone = world.model.metadata.zone.clone().unwrap_or_default();
    let flag = if world.one_in(2) {
        zone.ttl_s = world.pick([1, 2, 3])?;
        format!("--ttl {}s", zone.ttl_s)
    } else {
        let issuer = world.pick(["one.test", "two.test"])?;
        zone.issuers = vec![issuer];
        format!("--caa {issuer}")
    };
    change(world, &format!("dns set {} {flag} --yes", Zone::NAME), zone).await
}

/// Gives the registry another name, or returns to the first and removes the other.
pub(super) async fn rename(world: &mut World) -> Step {
    let zone = world.model.metadata.zone.clone();
    require(zone.is_some())?;
    let zone = zone.unwrap_or_default();
    if !zone.has_other_name {
        return change(world, &format!("dns set {} --yes", Zone::OTHER_NAME), Zone { has_other_name: true, ..zone })
            .await;
    }
    change(world, &format!("dns set {} --yes", Zone::NAME), zone.clone()).await?;
    let remove = format!("dns remove-name {} --force", Zone::OTHER_NAME);
    change(world, &remove, Zone { has_other_name: false, ..zone }).await
}

pub(super) async fn map(world: &mut World) -> Step {
    let zone = world.model.metadata.zone.clone();
    require(zone.is_some())?;
    let member = world.pick(world.members())?;
    let region = world.region(member);
    let zone = Zone { mapped: Some(region), ..zone.unwrap_or_default() };
    change(world, &format!("dns map {region} {}/16", Zone::CLIENT), zone).await
}

async fn change(world: &mut World, command: &str, zone: Zone) -> Step {
    let output = world.command(command).await?;
    if output.is_ok() {
        world.model.metadata.zone = Some(zone);
    } else {
        world.violate(Rule::NoSurprise, "a valid DNS setting is accepted", output.text);
    }
    Ok(())
}
