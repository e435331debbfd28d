//! Scheduled backups, and the restores that read blobs from them.
//!
//! A node takes backups only during one of these operations. Otherwise its destination would repair the losses that
//! other operations inject, and their checks could not tell what must be reported.

use tests::config::quoted;

use super::accidents::{Canary, require_calm};
use super::disasters::{describe, restore_backup};
use super::images::record_push;
use super::nodes::{boot, must_succeed};
use crate::world::{Rule, Step, Stop, World, poll, require};

/// Picks the member that takes the backup.
async fn pick_member(world: &mut World) -> Step<usize> {
    let metadata = &world.model.metadata;
    require(metadata.jobs.is_empty() && world.testbed.minio.is_none())?;
    require(!metadata.policies.names("placement") && !metadata.policies.names("residency"))?;
    require_calm(world).await?;
    world.pick(world.running())
}

async fn restart_with(world: &mut World, member: usize, settings: &[(&'static str, String)]) -> Step {
    world.testbed.kill(member);
    world.testbed.configure(member, member, settings);
    boot(world, member).await?;
    world.await_quorum().await
}

/// Turns the member's backups on, and returns their directory once the first one is complete.
async fn take_backup(world: &mut World, member: usize) -> Step<String> {
    world.await_quorum().await?;
    let home = world.testbed.cluster.directory().to_owned();
    let directory = home.join(format!("backups-{}", world.random.next()));
    std::fs::create_dir(&directory).expect("the test directory is writable");
    let key_file = quoted(home.join("backup.key").display());
    restart_with(world, member, &[("backup.directory", quoted(directory.display())), ("backup.key_file", key_file)])
        .await?;
    let check = async || {
        let output = world.testbed.node(member, "backup check --deep").await;
        if output.is_ok() { Ok(()) } else { Err(output.text) }
    };
    if let Err(text) = poll(world.timeout, check).await {
        world.violate(Rule::Runbooks, "the backup of an intact registry becomes complete", text);
        return Err(Stop::Inconclusive("there is no backup to restore".to_owned()));
    }
    Ok(directory.display().to_string())
}

/// Purges an image, and restores its repository. The checks after the step show that no other tag has changed.
pub(super) async fn restore_repository(world: &mut World) -> Step {
    let member = pick_member(world).await?;
    let Canary { name, artifact } = Canary::new(world).store(world, member).await?;
    take_backup(world, member).await?;
    for verb in ["image delete", "trash purge"] {
        let output = world.command(&format!("{verb} {name} --yes")).await?;
        must_succeed(world, output)?;
    }
    world.settle().await;
    let output = world.testbed.cli(member, &format!("restore {} --yes", name.repository)).await;
    must_succeed(world, output)?;
    record_push(world, &name, &artifact);
    // Retention ranks an imported tag by the date that its source gives it.
    world.model.set_tag(&name, &artifact, 0..=world.model.step);
    restart_with(world, member, &[]).await
}

/// Loses every disk, and restores one node from the backup alone.
pub(super) async fn restore_cluster(world: &mut World) -> Step {
    let member = pick_member(world).await?;
    let directory = take_backup(world, member).await?;
    let Some(backup) = describe(world, format!("--from {directory}")).await? else {
        return restart_with(world, member, &[]).await;
    };
    let everyone = Vec::from_iter(0..world.nodes.len());
    restore_backup(world, backup, member, &everyone, true).await?;
    let serves_all = async |world: &World| {
        let registry = world.testbed.cluster.at(member);
        for (name, tagged) in &world.model.metadata.tags {
            tagged.artifact.pull(&registry, name.repository).await.map_err(|error| format!("{name}: {error:?}"))?;
        }
        Ok(())
    };
    world.expect(Rule::KeepBytes, "a restored node serves every image of its backup", serves_all).await;
    let has_copied_all = async |world: &World| {
        let stored = world.testbed.replicas(member);
        let mut images = world.model.metadata.tags.iter().chain(&world.model.metadata.trash);
        if let Some((name, _)) = images.find(|(_, tagged)| tagged.artifact.blobs().any(|blob| !stored.contains(&blob)))
        {
            return Err(format!("{name} lacks a blob"));
        }
        let status = world.query("status").await.text;
        if status.contains("restoring blobs") { Err(status) } else { Ok(()) }
    };
    world.expect(Rule::KeepBytes, "a restored node copies all blobs, also those of the trash", has_copied_all).await;
    restart_with(world, member, &[]).await
}
