//! Policy changes. Each one is previewed first, and the preview is compared with what then happens.

use std::collections::BTreeSet;

use crate::checks::check_tags;
use crate::policies::{Policies, prefixes};
use crate::world::{Rule, Step, World, require};

pub(super) async fn set_trash(world: &mut World) -> Step {
    let period = world.pick(["7d", "7d", "7d", "off"])?;
    set(world, &[("trash", period)]).await
}

pub(super) async fn set_retention(world: &mut World) -> Step {
    let rules = world.pick(["last=1", "last=2", "last=2,untagged=1s", "last=100", "size=40KB", "size=90KB"])?;
    set(world, &[("retention", rules)]).await
}

/// No tag reaches these ages within a run, so the rules must delete nothing.
pub(super) async fn set_expiry(world: &mut World) -> Step {
    let rules = world.pick(["v*=7d", "*=30d", "none"])?;
    set(world, &[("expire", rules)]).await
}

pub(super) async fn set_quota(world: &mut World) -> Step {
    let bytes = world.pick(["100KB", "400KB", "400KB", "none"])?;
    set(world, &[("quota", bytes)]).await
}

pub(super) async fn set_immutable_tags(world: &mut World) -> Step {
    let glob = world.pick(["v*", "v*", "prod*", ""])?;
    set(world, &[("immutable-tags", glob)]).await
}

pub(super) async fn set_durability(world: &mut World) -> Step {
    let level = world.pick(["local", "majority", "all"])?;
    set(world, &[("durability", level)]).await
}

pub(super) async fn set_placement(world: &mut World) -> Step {
    let regions = if world.one_in(6) { "everywhere".to_owned() } else { draw_regions(world)? };
    set(world, &[("placement", &regions)]).await
}

pub(super) async fn set_residency(world: &mut World) -> Step {
    if world.one_in(4) {
        return set(world, &[("residency", "off")]).await;
    }
    let regions = draw_regions(world)?;
    set(world, &[("placement", &regions), ("residency", "strict")]).await
}

/// Lets garbage collection delete unreferenced blobs within a run.
pub(super) async fn shorten_grace(world: &mut World) -> Step {
    world.attempt("policy set '' --gc-grace 1m").await;
    world.attempt("gc run").await;
    Ok(())
}

pub(super) async fn remove(world: &mut World) -> Step {
    let (prefix, _) = world.pick(world.model.metadata.policies.named())?;
    require(!prefix.is_empty())?;
    change(world, &format!("policy remove {prefix}"), |policies| policies.remove(&prefix)).await
}

pub(super) async fn inherit(world: &mut World) -> Step {
    let (prefix, setting) = world.pick(world.model.metadata.policies.named())?;
    require(!prefix.is_empty() && setting != "quota")?;
    let command = format!("policy set {prefix} --inherit {setting}");
    change(world, &command, |policies| policies.inherit(&prefix, setting)).await
}

/// One or two regions, whether they run or not.
fn draw_regions(world: &mut World) -> Step<String> {
    let mut names = BTreeSet::new();
    for _ in 0..world.pick([1, 2])? {
        let member = world.pick(world.members())?;
        names.insert(world.region(member));
    }
    Ok(Vec::from_iter(names).join(","))
}

async fn set(world: &mut World, settings: &[(&'static str, &str)]) -> Step {
    let repository = world.pick(world.swarm.repositories.clone())?;
    // The root comes twice, because only it is above everything, including the cache.
    let prefix = world.pick(Vec::from_iter(prefixes(repository).chain([""])))?;
    let flags = Vec::from_iter(settings.iter().map(|(setting, value)| format!("--{setting} '{value}'")));
    let update = |policies: &mut Policies| settings.iter().for_each(|(key, value)| policies.set(prefix, key, value));
    change(world, &format!("policy set '{prefix}' {}", flags.join(" ")), update).await
}

pub(super) async fn change(world: &mut World, command: &str, update: impl FnOnce(&mut Policies)) -> Step {
    let preview = preview(world, command).await?;
    if !world.command(&format!("{command} --yes")).await?.is_ok() {
        return Ok(());
    }
    let before = world.model.metadata.policies.clone();
    let policies = &mut world.model.metadata.policies;
    update(policies);
    let has_moved =
        |name: &str| ["placement", "residency"].iter().any(|key| before.value(name, key) != policies.value(name, key));
    world.model.confined.retain(|_, repository| !has_moved(repository));
    // Without a trash, the manifest of a trashed tag can be deleted permanently.
    world.model.metadata.trash.retain(|name, _| policies.has_trash(name.repository));
    if world.swarm.repositories.iter().any(|repository| has_moved(repository)) {
        world.settle().await;
    }
    compare_preview(world, &preview).await?;
    world.expect(Rule::Inheritance, "a policy inherits each setting that it does not name", compare_settings).await;
    Ok(())
}

/// The tags that a dry run of the command says would be deleted now, as `REPOSITORY:TAG`.
pub(super) async fn preview(world: &World, command: &str) -> Step<BTreeSet<String>> {
    let output = world.command(&format!("{command} --dry-run --json")).await?;
    let document = output.json();
    let due = document["deletions"].as_array().into_iter().flatten().filter(|item| item["due"] == true);
    Ok(due.filter_map(|item| Some(format!("{}:{}", item["repository"].as_str()?, item["tag"].as_str()?))).collect())
}

pub(super) async fn compare_preview(world: &mut World, preview: &BTreeSet<String>) -> Step {
    let before = world.model.metadata.tags.clone();
    for name in check_tags(world).await? {
        // A signature goes when its untagged image expires, whatever this step has changed.
        let is_image = before[&name].artifact.subject.is_none();
        if is_image && !world.model.may_import(&name, None) && !preview.contains(&name.to_string()) {
            world.violate(Rule::NoSurprise, "the preview names every tag that goes", format!("{name}, {preview:?}"));
        }
    }
    if let Some(kept) = world.model.metadata.tags.keys().find(|name| preview.contains(&name.to_string())) {
        world.violate(Rule::NoSurprise, "every tag in the preview goes", format!("{kept}, {preview:?}"));
    }
    Ok(())
}

async fn compare_settings(world: &World) -> Result<(), String> {
    let policies = &world.model.metadata.policies;
    for repository in &world.swarm.repositories {
        let shown = world.query(&format!("policy show {repository} --json")).await.json();
        let glob = shown["immutable_tags"][0].as_str().unwrap_or_default();
        if shown["durability"] != policies.value(repository, "durability").unwrap_or("majority")
            || glob != policies.value(repository, "immutable-tags").unwrap_or_default()
            || (shown["trash_ms"].as_u64() > Some(0))
                != (policies.has_operators_trash(repository) || policies.has_default_trash(repository))
        {
            return Err(format!("{repository} has {shown}"));
        }
    }
    Ok(())
}
