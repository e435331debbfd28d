//! What a new placement or new retention rules would do to the stored images.

use admin::types::{PlacementRegions, PreviewPolicyRequest, PreviewRetentionRequest};
use bytesize::ByteSize;
use itertools::Itertools as _;

use super::model::{EffectivePolicy, RetentionRules};
use crate::context::Context;
use crate::error::Error;

const TAGS_LISTED_MAX: usize = 10;
const INCOMPLETE: &str = "These figures cover only the first repositories; run the command with --dry-run for all";

/// Lines for the details of a dry run. Each scan stops after about a second.
pub(super) async fn effects(
    context: &Context,
    prefix: &str,
    before: &EffectivePolicy,
    after: EffectivePolicy,
) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    if context.is_dry_run() && after.placement != before.placement {
        lines.extend(placement(context, prefix, after.placement).await?);
    }
    if context.is_dry_run() && after.retention != before.retention {
        lines.extend(retention(context, prefix, after.retention).await?);
    }
    Ok(lines)
}

async fn placement(context: &Context, prefix: &str, regions: Vec<String>) -> Result<Vec<String>, Error> {
    let (prefix, placement) = (prefix.to_owned(), Some(PlacementRegions { regions }));
    let request = PreviewPolicyRequest { prefix, below: true, placement, ..PreviewPolicyRequest::default() };
    let preview = admin::policy::dry_run(context.services(), request).await?;
    let lines = preview.regions.iter().flat_map(|region| {
        let moves = [("Copy", region.copy_bytes, "to"), ("Remove", region.drop_bytes, "from")];
        let moves = moves.into_iter().filter(|(_, bytes, _)| *bytes > 0);
        moves.map(|(verb, bytes, direction)| {
            format!("{verb} up to {} {direction} {}", ByteSize(bytes).display().si(), region.region)
        })
    });
    Ok(lines.chain((!preview.next.is_empty()).then(|| INCOMPLETE.to_owned())).collect())
}

async fn retention(context: &Context, prefix: &str, rules: RetentionRules) -> Result<Vec<String>, Error> {
    let request = PreviewRetentionRequest {
        prefix: prefix.to_owned(),
        below: true,
        retention: Some(rules.into()),
        after: String::new(),
    };
    let preview = admin::retention::dry_run(context.services(), request).await?;
    let mut affected = Vec::new();
    for expiring in &preview.repositories {
        // A longer prefix with rules of its own is not affected.
        let (defined_at, _) = context.view().retention(&context.visible_repository(&expiring.repository)?)?;
        affected.extend((defined_at.len() <= prefix.len()).then_some(expiring));
    }
    let tags =
        affected.iter().flat_map(|found| found.tags.iter().map(|tag| format!("{}:{}", found.repository, tag.tag)));
    let (tags, untagged) = (tags.collect_vec(), affected.iter().map(|found| found.manifests.len()).sum::<usize>());
    let mut lines = vec![format!("Tags that retention would delete: {}", tags.len())];
    lines.extend(tags.iter().take(TAGS_LISTED_MAX).map(|tag| format!("Delete {tag}")));
    lines.extend((untagged > 0).then(|| format!("Untagged images that retention would delete: {untagged}")));
    lines.extend((!preview.next.is_empty()).then(|| INCOMPLETE.to_owned()));
    Ok(lines)
}
