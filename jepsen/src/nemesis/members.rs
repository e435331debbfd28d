//! Faults of membership.

use std::time::Duration;

use tests::stolen::Stolen;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::{Blow, Struck};
use crate::journal::Installed;
use crate::world::{Node, PATIENCE, Region};

/// Both disks are lost; an empty node takes the region's place.
pub(super) async fn replace(blow: &Blow<'_>) -> Struck {
    replace_all(blow, blow.victims().await).await
}

/// Empty nodes take the place of these.
pub(super) async fn replace_all(blow: &Blow<'_>, mut victims: Vec<(&Region, MutexGuard<'_, Node>)>) -> Struck {
    victims.iter_mut().for_each(|(_, node)| node.kill());
    for (region, mut node) in victims {
        let joined = join_again(blow, region, &mut node).await?;
        if joined != Installed::Yes {
            return Ok(joined);
        }
    }
    Ok(Installed::Yes)
}

/// The region leaves with its node alive, stays away for a while, and joins as a new one.
pub(super) async fn leave(blow: &Blow<'_>) -> Struck {
    for (region, mut node) in blow.victims().await {
        let other = blow.world.regions.iter().find(|other| other.name != region.name).ok_or("there is one region")?;
        let left = async { other.door().await?.leave(region.name).await };
        match timeout(PATIENCE, left).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Ok(Installed::Unknown(error)),
            Err(_) => return Ok(Installed::Unknown(format!("{} still leaves after {PATIENCE:?}", region.name))),
        }
        node.kill();
        node.id = 0;
        blow.lasts().await;
        let joined = join_again(blow, region, &mut node).await?;
        if joined != Installed::Yes {
            return Ok(joined);
        }
    }
    Ok(Installed::Yes)
}

/// An empty node joins: in the place of the one that the region had, if that had an id.
pub(super) async fn join_again(blow: &Blow<'_>, region: &Region, node: &mut Node) -> Struck {
    node.kill();
    let begin = blow.world.diary.clock().now();
    // Whoever left before has no id, and handed over what only he had.
    let is_lost = node.id != 0;
    let keys = Stolen::from(&node.log.data());
    node.log.wipe()?;
    node.blobs.wipe()?;
    region.start(node)?;
    let joined = blow.world.join(region, node).await;
    if is_lost {
        blow.world.diary.loss(region.name, begin);
    }
    if let Err(error) = joined {
        blow.world.diary.finding(region.name, format!("it cannot join again: {error}"));
        return Ok(Installed::Unknown(error));
    }
    blow.world.taken_out.lock().await.extend(keys);
    Ok(Installed::Yes)
}

/// A push is acknowledged, and up to 50 ms later the region that took it is gone. Nobody else is hurt before all regions hold
/// everything again.
pub(super) async fn destroy(blow: &Blow<'_>) -> Struck {
    let victims = blow.victims().await;
    let Some(first) = blow.regions().next() else { return Ok(Installed::Skipped("there is no victim".to_owned())) };
    let pushed = match blow.pulse.push(first, blow.dice).await {
        Ok(pushed) => pushed,
        Err(why) => return Ok(Installed::Skipped(format!("nothing was acknowledged: {why}"))),
    };
    tokio::time::sleep(Duration::from_millis(blow.dice % 50)).await;
    let replaced = replace_all(blow, victims).await?;
    blow.pulse.is_kept(blow.world, &pushed).await;
    Ok(replaced)
}

/// The leader hands over to whom it likes.
pub(super) async fn transfer(blow: &Blow<'_>) -> Struck {
    let Some(leader) = blow.world.leader().await else {
        return Ok(Installed::Skipped("nobody leads".to_owned()));
    };
    let handed = async { blow.world.regions[leader].door().await?.transfer_leader("").await };
    Ok(match timeout(PATIENCE, handed).await {
        Ok(Ok(())) => Installed::Yes,
        Ok(Err(error)) => Installed::Unknown(error),
        Err(_) => Installed::Unknown("no answer".to_owned()),
    })
}

/// The secrets of the cluster are replaced, whatever else goes on.
pub(super) async fn rotate(blow: &Blow<'_>) -> Struck {
    let Some(leader) = blow.world.leader().await else {
        return Ok(Installed::Skipped("nobody leads".to_owned()));
    };
    let asked = async { blow.world.regions[leader].door().await?.rotate_keys().await };
    Ok(match timeout(PATIENCE, asked).await {
        Ok(Ok(())) => Installed::Yes,
        Ok(Err(error)) => Installed::Unknown(error),
        Err(_) => Installed::Unknown("no answer".to_owned()),
    })
}
