//! Plans the creation and the removal of a block.

use std::collections::BTreeSet;

use domain::{Digest, image_name};
use health::units::count;
use itertools::Itertools as _;
use state::command::{BlockDetails, Command, GateChange, ImageName};
use state::rows::{Block, ImportPhase};
use state::view::BlockId;
use state::{SAFE_DEFAULTS_LEVEL, View};

use super::coverage::{self, Coverage};
use super::layers::{Layers, is_blob};
use crate::runner::RiskKind;
use crate::supply_chain::base_image;
use crate::types::{SetBlockRequest, SetBlockResponse, WarningCode};
use crate::{Action, CliCommand, Error, Plan};

/// What a request names.
pub(super) struct Target {
    pub(super) digest: Digest,
    /// `None` for a bare digest.
    pub(super) name: Option<ImageName>,
}

impl Target {
    pub(super) fn resolve(view: &View, image: &str) -> Result<Target, Error> {
        let hint = "name a complete digest, REPOSITORY:TAG or REPOSITORY@DIGEST";
        if !image.contains(['/', '@']) && ["sha256:", "sha512:"].iter().any(|start| image.starts_with(start)) {
            return Ok(Target {
                digest: Digest::parse(image).map_err(|error| Error::invalid(error, hint))?,
                name: None,
            });
        }
        let (repository, reference) = image_name::parse(image).map_err(|error| Error::invalid(error, hint))?;
        let reference = reference.ok_or_else(|| Error::invalid("the tag or digest is missing", hint))?;
        Ok(Target { digest: base_image::resolve(view, &repository, &reference)?, name: Some((repository, reference)) })
    }
}

fn has_details(view: &View) -> Result<bool, Error> {
    Ok(view.meta()?.is_some_and(|meta| meta.format_level >= SAFE_DEFAULTS_LEVEL))
}

fn recorded_name(block: &Block) -> Option<ImageName> {
    let (repository, reference) = image_name::parse(&block.image).ok()?;
    Some((repository, reference?))
}

/// Leaves out the block's own digest while nothing shows that it is a layer.
pub(super) fn known_layers<'a>(
    view: &View,
    digest: &Digest,
    layers: impl IntoIterator<Item = &'a Digest>,
) -> Result<Vec<String>, Error> {
    let mut known = Vec::new();
    for layer in layers {
        if layer != digest || is_blob(view, layer)? {
            known.push(layer.to_string());
        }
    }
    Ok(known)
}

/// A block that exists keeps its layers.
pub(super) fn create(
    view: &View,
    request: SetBlockRequest,
    Target { digest, name }: Target,
    added: Layers,
) -> Result<Plan<SetBlockResponse>, Error> {
    let own = view.first_block(&digest)?.filter(|((_, import), _)| import.is_empty()).map(|(_, block)| block);
    let contents = view.all_parts(&digest)?;
    let is_stored = contents.is_some();
    let mut contents = contents.unwrap_or_default();
    // The index may have been deleted since it was first blocked.
    contents.manifests.extend(own.iter().flat_map(|block| &block.parts));
    if contents.manifests.len() > Block::DIGESTS_MAX {
        let message = format!("the index has more than {} manifests in it", Block::DIGESTS_MAX);
        return Err(Error::precondition(message, "block the indexes that it lists one by one"));
    }
    let mut layers = BTreeSet::from_iter(own.iter().flat_map(|block| block.layers.iter().copied()));
    let new_layers = known_layers(view, &digest, added.digests.difference(&layers))?;
    layers.extend(&added.digests);
    let coverage = Coverage::find(view, digest, &contents.manifests, &layers)?;
    let mut response = coverage.describe(view)?;
    response.digest = digest.to_string();
    response.parts = contents.manifests.iter().map(Digest::to_string).collect();
    response.layers = known_layers(view, &digest, &layers)?;
    response.partial = added.missing.is_some();

    let image = match &name {
        Some((repository, _)) if request.derived => format!("{repository}@{digest}"),
        _ => digest.to_string(),
    };
    let command = CliCommand::new("block create").arg(image).flag_if(request.derived, "--derived");
    let action = if own.is_some() { Action::Update } else { Action::Create };
    let is_unknown = !is_stored && response.layers.is_empty() && response.parts.is_empty();
    let unknown = "no repository has this digest yet; if it is an index, its platform images are refused only once a \
                   push or a cache has shown it, so block them too";
    let missing = added.missing.map(|missing| format!("{missing}, so the images built on that are not blocked"));
    let mut plan = Plan::new(action, format!("the block of {digest}"), command.option("--reason", &request.reason))
        .warn(WarningCode::NoEffect, is_unknown.then_some(unknown))
        .risk(RiskKind::LocksOut, missing);
    if !new_layers.is_empty() {
        plan = plan
            .effects(coverage::preview(&response))
            .risk(RiskKind::LocksOut, [describe_risk(&new_layers, &response)]);
    }

    let mut details = BlockDetails::default();
    // An older cluster refuses the command if it has details, which is right only where it could not do without them.
    if has_details(view)? || !response.layers.is_empty() || contents.manifests.len() > Block::PARTS_MAX {
        let name = name.or_else(|| own.as_ref().and_then(recorded_name));
        details.images = coverage.one_per_repository(view, name)?;
        details.layers = Vec::from_iter(layers);
        details.blobs = Vec::from_iter(contents.blobs);
    }
    let change = GateChange::SetBlock {
        digest,
        import: String::new(),
        reason: Some(request.reason),
        parts: Vec::from_iter(contents.manifests),
        details: Box::new(details),
    };
    Ok(plan.proposing(Command::Gate(change)).returning(response))
}

fn describe_risk(layers: &[String], response: &SetBlockResponse) -> String {
    format!(
        "every image with the layer {} is refused, also in later pushes; that is now {}, of which {} deployed",
        layers.join(" or "),
        count(response.stored_count, "stored image"),
        if response.deployed_count == 1 { "1 is".to_owned() } else { format!("{} are", response.deployed_count) },
    )
}

/// The block of the digest, or else the one that refuses no other layer. A copy counts once its import has ended.
fn find_removable(view: &View, blocks: &[(BlockId, Block)], digest: Digest) -> Result<Option<usize>, Error> {
    let own = blocks.iter().positions(|((blocked, _), _)| *blocked == digest);
    for position in own.chain(blocks.iter().positions(|(_, block)| block.layers == [digest])) {
        let ((_, import), _) = &blocks[position];
        if import.is_empty() || view.import(import)?.is_none_or(|job| job.phase == ImportPhase::Finished) {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

/// Names the first of the blocks that refuse the target.
fn describe_other(blocks: &[(BlockId, Block)]) -> Option<String> {
    blocks.first().map(|((blocked, import), _)| match import.as_str() {
        "" => format!("the block of {blocked} refuses it"),
        _ => format!("the source of the import `{import}` has blocked {blocked}"),
    })
}

pub(super) fn remove(view: &View, target: Target) -> Result<Plan<SetBlockResponse>, Error> {
    let mut own_layers = BTreeSet::from([target.digest]);
    own_layers.extend(view.all_parts(&target.digest)?.into_iter().flat_map(|parts| parts.blobs));
    let mut blocks = view.blocks_listing(&target.digest, &own_layers)?;
    let removed = find_removable(view, &blocks, target.digest)?.map(|position| blocks.remove(position));
    let other = describe_other(&blocks);
    let Some(((digest, import), block)) = removed else {
        let message = format!("{} has no block of its own", target.digest);
        return Err(match other {
            Some(other) => {
                Error::not_found(format!("{message}, but {other}"), "remove that block where it was created")
            }
            None => Error::not_found(message, "see `cluster-cli block list`"),
        });
    };
    let layers = BTreeSet::from_iter(block.layers.iter().copied());
    let coverage = Coverage::find(view, digest, &block.parts.iter().copied().collect(), &layers)?;
    let mut response = coverage.describe(view)?;
    response.digest = digest.to_string();
    response.parts = block.parts.iter().map(Digest::to_string).collect();
    response.layers = known_layers(view, &digest, &layers)?;
    let mut details = BlockDetails::default();
    if has_details(view)? {
        let name = recorded_name(&block).or(target.name.filter(|_| target.digest == digest));
        details.images = coverage.one_per_repository(view, name)?;
    }
    let derived = if response.layers.is_empty() { "" } else { ", or of the images with its layers" };
    let command = CliCommand::new("block remove").arg(digest);
    let change = GateChange::SetBlock { digest, import, reason: None, parts: Vec::new(), details: Box::new(details) };
    Ok(Plan::new(Action::Remove, format!("the block of {digest}"), command)
        .risk(RiskKind::EndsProtection, [format!("this block no longer stops pulls and pushes of {digest}{derived}")])
        .warn(WarningCode::NoEffect, other.map(|other| format!("it stays blocked, because {other}")))
        .proposing(Command::Gate(change))
        .returning(response))
}
