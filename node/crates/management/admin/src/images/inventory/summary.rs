//! Describes an image in one row of a listing.

use std::collections::HashMap;

use domain::{Digest, MemberId, RegionId, RepositoryName, Revision};
use itertools::Itertools as _;
use proto::admin::{ImageSummary, PushInfo};
use state::rows::{Manifest, Member, MemberState, Region, TagRow};
use state::view::{Error, View};

use super::attachments;
use super::document::Document;
use super::query::pull_totals;
use super::tree::{Reader, Tree};
use crate::Visibility;
use crate::images::deployments;
use crate::images::marks::BlockMark;
use crate::local::availability::conditions::Conditions;
use crate::local::availability::content::Checker;
use crate::local::inventory_index::bundles::Bundles;
use crate::local::inventory_index::platforms::Configs;

pub(super) const LISTED_TAGS_MAX: usize = 10;
const PLATFORMS_MAX: usize = 20;
const REPORTERS_MAX: usize = 10;

pub(super) struct Summarizer<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) checker: Checker<'a>,
    /// The config blobs that the caller must read to complete the platforms.
    pub(super) configs: Configs,
    visibility: Visibility,
    regions: Vec<Region>,
    /// The regions that store the repository and whose members may all lack blobs. Usually there is none.
    behind: Vec<Region>,
    holders: HashMap<Digest, Vec<MemberId>>,
}

impl<'a> Summarizer<'a> {
    pub(super) fn new(
        view: &'a View,
        conditions: &'a Conditions,
        repository: &'a RepositoryName,
        bundles: &'a Bundles,
        visibility: &Visibility,
    ) -> Result<Self, Error> {
        let (regions, (_, placement)) = (view.regions()?, view.placement(repository)?);
        let is_moving = view.placement_move()?.is_some();
        let mut behind = regions.clone();
        behind.retain(|region| {
            !region.is_witness() && region.state() != MemberState::Leaving && placement.includes(region.id)
        });
        let is_behind = |member: &Member| member.wanted_blobs > 0 || !member.counts_for_durability();
        behind.retain(|region| is_moving || conditions.has_damage() || region.members.iter().all(is_behind));
        let mut reader = Reader::new(view, repository);
        reader.bundles = Some(bundles);
        let checker = Checker::new(view, conditions, repository)?;
        let visibility = visibility.clone();
        Ok(Summarizer {
            reader,
            checker,
            configs: Configs::new(),
            visibility,
            regions,
            behind,
            holders: HashMap::new(),
        })
    }

    fn push_info(&self, at_ms: u64, actor: &str, id: RegionId, revision: Revision) -> PushInfo {
        let id = self.reader.view.successor_of(id).unwrap_or(id);
        let region = self.regions.iter().find(|region| region.id == id);
        let region = region.map_or_else(|| id.to_string(), |region| region.name.to_string());
        let actor = self.visibility.actor(actor);
        let actor_type = actor.type_name().to_owned();
        PushInfo { at_ms, actor: actor.name.to_owned(), actor_type, region, revision: revision.0 }
    }

    pub(super) fn manifest_push(&self, row: &Manifest) -> PushInfo {
        self.push_info(row.pushed_at_ms, &row.actor, row.region, row.revision)
    }

    pub(super) fn tag_push(&self, row: &TagRow) -> PushInfo {
        self.push_info(row.at_ms, &row.actor, row.region, row.revision)
    }

    /// Notes the config blob of a manifest whose platform no index states.
    pub(super) fn request_platform(&mut self, manifest: Digest, document: &Document) -> Result<(), Error> {
        if let Some(config) = document.image_config()
            && self.reader.blob(&config)?.is_some()
        {
            self.configs.extend(self.reader.view.blob(&config)?.map(|blob| (manifest, (config, blob))));
        }
        Ok(())
    }

    /// `tree` is `None` for an image that is too large to measure. The caller must redact `deployed`.
    pub(super) fn summarize(
        &mut self,
        digest: Digest,
        tree: Option<&Tree>,
        tags_max: usize,
    ) -> Result<ImageSummary, Error> {
        let Reader { view, repository, .. } = self.reader;
        let (row, document) = (self.reader.manifest(&digest)?, self.reader.document(&digest)?);
        self.request_platform(digest, &document)?;
        let platforms = document.manifests.iter().flatten().map(|child| child.platform.name());
        let attached = attachments::find(&mut self.reader, digest, &document)?;
        let tags = view.tags_of(repository, &digest, tags_max + 1)?;
        let state = tree.map(|_| self.checker.image(digest)).transpose()?;
        let block = BlockMark::of(view, repository, digest)?;
        Ok(ImageSummary {
            blocked: block.reason,
            partly_blocked: block.is_partial,
            deployed: deployments::of_image(view, repository, &digest)?.into_iter().take(REPORTERS_MAX).collect(),
            availability: state.map(|state| state.to_string()).unwrap_or_default(),
            digest: digest.to_string(),
            kind: document.kind().to_owned(),
            bytes: tree.map(Tree::bytes),
            platforms: platforms.filter(|name| !name.is_empty()).unique().take(PLATFORMS_MAX).collect(),
            has_more_tags: tags.len() > tags_max,
            tags: tags.iter().take(tags_max).map(ToString::to_string).collect(),
            pushed: row.as_ref().map(|row| self.manifest_push(row)),
            media_type: row.map(|row| row.media_type).unwrap_or_default(),
            pulls: Some(pull_totals(view.image_pulls(repository, &digest)?.total())),
            attached: attached.iter().map(|attachment| attachment.kind.to_owned()).sorted().dedup().collect(),
            incomplete_regions: tree.map(|tree| self.incomplete_regions(tree)).transpose()?.unwrap_or_default(),
        })
    }

    fn incomplete_regions(&mut self, tree: &Tree) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        for region in &self.behind {
            let mut complete: Vec<MemberId> = region.current_members().map(|member| member.id).collect();
            for blob in tree.blobs.keys() {
                if !self.holders.contains_key(blob) {
                    let holders = self.checker.conditions.intact(blob, &self.reader.view.holders(blob)?);
                    self.holders.insert(*blob, holders.iter().map(|holder| holder.member).collect());
                }
                complete.retain(|member| self.holders[blob].contains(member));
                if complete.is_empty() {
                    names.push(region.name.to_string());
                    break;
                }
            }
        }
        Ok(names)
    }
}
