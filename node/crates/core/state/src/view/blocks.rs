//! Reads the blocks, and finds what they refuse.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use domain::site::SiteBlock;
use domain::{Digest, RepositoryName, Revision, ShortDigest, Tag};

use super::{Error, View};
use crate::apply::gates::blocks::EXTENDED_MAX;
use crate::apply::graph::Graph;
use crate::command::GateChange;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::{ActiveBlock, Block, ImageParts};
use crate::table::blocks::{self, BlockId, kept_manifest, listed, listing_blocks, listing_prefix, parts_of};
use crate::table::read::{ReadState as _, parse_key};
use crate::table::retention::TimestampRow;
use crate::table::space::{self, KeyBuilder, Space};

impl View {
    /// Sorted by digest and import.
    pub fn blocks(&self) -> Result<Vec<(BlockId, Block)>, Error> {
        Ok(self.rows.all(Space::Blocks)?)
    }

    /// Like [`View::blocks`], from the digest `first` on. They are read lazily.
    pub fn blocks_from(
        &self,
        first: Option<&Digest>,
    ) -> Result<impl Iterator<Item = Result<(BlockId, Block), Error>> + use<>, Error> {
        let first = first.map_or_else(|| space::root(Space::Blocks), |digest| blocks::block_key(digest, ""));
        self.rows_from::<BlockId, Block>(Space::Blocks, &first)
    }

    /// The block that was created for exactly this digest. The cluster's own precedes an import's.
    pub fn first_block(&self, digest: &Digest) -> Result<Option<(BlockId, Block)>, Error> {
        let first = self.blocks_from(Some(digest))?.next().transpose()?;
        Ok(first.filter(|((blocked, _), _)| blocked == digest))
    }

    /// The blocks of a manifest, of the indexes that list it and of the layers, sorted like [`View::blocks`].
    pub fn blocks_listing(&self, manifest: &Digest, layers: &BTreeSet<Digest>) -> Result<Vec<(BlockId, Block)>, Error> {
        let mut found = BTreeMap::from_iter(listing_blocks(&self.rows, Space::BlockedDigests, manifest, usize::MAX)?);
        for layer in layers {
            found.extend(listing_blocks(&self.rows, Space::BlockedLayers, layer, usize::MAX)?);
        }
        Ok(Vec::from_iter(found))
    }

    /// The digests that have a block of their own and begin like this.
    pub fn blocked_digests_starting_with(&self, short: &ShortDigest) -> Result<Vec<Digest>, Error> {
        let prefix = KeyBuilder::new(Space::Blocks).raw(&short.key_prefix()).build();
        let entries = self.rows.entries_with_prefix(&prefix, None, usize::MAX)?;
        let mut digests: Vec<Digest> = entries.iter().map(|(key, _)| parse_key(key, 1)).collect::<Result<_, _>>()?;
        digests.retain(|digest| short.is_start_of(digest));
        Ok(digests)
    }

    pub fn has_blocks(&self) -> Result<bool, Error> {
        Ok(self.rows.has_rows(Space::Blocks)?)
    }

    /// The block that refuses a manifest: as its own digest, as a part of an index, or for one of its layers. The
    /// layers of an index are those of its platform images.
    pub fn block_of(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<ActiveBlock>, Error> {
        Ok(blocks::block_of(&self.rows, repository, digest)?)
    }

    /// Like [`View::block_of`], for a manifest that references `parts` and need not be stored.
    pub fn block_of_unstored(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        parts: &ImageParts,
    ) -> Result<Option<ActiveBlock>, Error> {
        Ok(blocks::block_of_parts(&self.rows, repository, digest, || Ok(parts.clone()))?)
    }

    /// The first block on a manifest or on one that it lists. Without that one, the image cannot be copied.
    pub fn block_within(&self, repository: &RepositoryName, root: Digest) -> Result<Option<ActiveBlock>, Error> {
        let mut seen = BTreeSet::from([root]);
        let mut pending = Vec::from_iter(self.has_blocks()?.then_some(root));
        while let Some(digest) = pending.pop() {
            if let Some(block) = self.block_of(repository, &digest)? {
                return Ok(Some(block));
            }
            let parts = self.kept_parts(repository, &digest)?.unwrap_or_default();
            pending.extend(parts.manifests.into_iter().filter(|child| seen.insert(*child)));
        }
        Ok(None)
    }

    /// False if a few reads show that [`View::block_of_blob`] finds nothing.
    pub fn may_block_blob(&self, repository: &RepositoryName, blob: &Digest) -> Result<bool, Error> {
        for space in [Space::BlockedLayers, Space::BlockedDigests] {
            if self.rows.contains_prefix(&listing_prefix(space, blob))? {
                return Ok(true);
            }
        }
        match self.parents(repository, blob, 1)?.pop() {
            Some(parent) => Ok(self.block_of(repository, &parent)?.is_some()),
            None => Ok(true),
        }
    }

    /// The block that refuses a blob: as a blocked layer, or because only blocked images use it. If no manifest of the
    /// repository uses it, as after a mount, those of all repositories count. This is a scan.
    pub fn block_of_blob(&self, repository: &RepositoryName, blob: &Digest) -> Result<Option<ActiveBlock>, Error> {
        if let Some(block) = listed(&self.rows, Space::BlockedLayers, blob)? {
            return Ok(Some(block));
        }
        let mut users = Vec::from_iter(self.users_of(repository, blob)?.into_iter().map(|it| (repository.clone(), it)));
        if users.is_empty() {
            users = self.manifests_with(blob)?;
        }
        // Some upstreams also serve a manifest as a blob.
        let as_manifest = listed(&self.rows, Space::BlockedDigests, blob)?;
        let mut found = listed(&self.rows, Space::BlockedBlobs, blob)?.or(as_manifest);
        for (repository, user) in users {
            let Some(block) = self.block_of(&repository, &user)? else { return Ok(None) };
            found.get_or_insert(ActiveBlock { layer: None, ..block });
        }
        Ok(found)
    }

    /// The media type and the body of a manifest that is live or in the trash.
    pub fn kept_manifest(&self, name: &RepositoryName, digest: &Digest) -> Result<Option<(String, Bytes)>, Error> {
        Ok(kept_manifest(&self.rows, name, digest)?.map(|(row, body)| (row.media_type, body.body)))
    }

    /// The manifest that a tag points to, or pointed to before it went to the trash.
    pub fn kept_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, Error> {
        match self.tag(repository, tag)? {
            Some(row) => Ok(Some(row.digest)),
            None => Ok(Graph { state: &self.rows, repository }.trashed_target(tag)?),
        }
    }

    /// A repository that has the manifest, if only in its trash.
    pub fn repository_keeping(&self, digest: &Digest) -> Result<Option<RepositoryName>, Error> {
        if let Some(repository) = self.first_keeping(self.repositories_with(digest)?, digest)? {
            return Ok(Some(repository));
        }
        let with_trash: Vec<RepositoryName> = self.rows.keys(&space::root(Space::TrashUsage), None, usize::MAX)?;
        self.first_keeping(with_trash, digest)
    }

    fn first_keeping(
        &self,
        repositories: impl IntoIterator<Item = RepositoryName>,
        digest: &Digest,
    ) -> Result<Option<RepositoryName>, Error> {
        for repository in repositories {
            if (Graph { state: &self.rows, repository: &repository }).exists(digest)? {
                return Ok(Some(repository));
            }
        }
        Ok(None)
    }

    fn kept_parts(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<ImageParts>, Error> {
        Ok(kept_manifest(&self.rows, repository, digest)?.map(|(row, body)| parts_of(&row, &body)))
    }

    /// Everything in a manifest, as far as any repository or trash knows it. `None` if none has the manifest.
    pub fn all_parts(&self, digest: &Digest) -> Result<Option<ImageParts>, Error> {
        let Some(repository) = self.repository_keeping(digest)? else { return Ok(None) };
        let parts = self.kept_parts(&repository, digest)?.unwrap_or_default();
        self.with_descendants(&repository, parts).map(Some)
    }

    /// Stops once there are more manifests than a block can hold, and leaves out the blobs beyond that limit.
    fn with_descendants(&self, repository: &RepositoryName, mut all: ImageParts) -> Result<ImageParts, Error> {
        let mut pending = Vec::from_iter(all.manifests.iter().map(|digest| (repository.clone(), *digest)));
        while let Some((near, digest)) = pending.pop().filter(|_| all.manifests.len() <= Block::DIGESTS_MAX) {
            let found = match self.first_keeping([near], &digest)? {
                Some(near) => Some(near),
                None => self.first_keeping(self.repositories_with(&digest)?, &digest)?,
            };
            let Some(repository) = found else { continue };
            let ImageParts { manifests, blobs } = self.kept_parts(&repository, &digest)?.unwrap_or_default();
            let free = Block::DIGESTS_MAX.saturating_sub(all.blobs.len());
            all.blobs.extend(blobs.into_iter().take(free));
            let added = manifests.into_iter().filter(|child| all.manifests.insert(*child));
            pending.extend(added.map(|child| (repository.clone(), child)));
        }
        Ok(all)
    }

    /// The command that adds the `parts` of a refused manifest to its blocks. `None` if they lack nothing.
    pub fn block_extension(
        &self,
        repository: &RepositoryName,
        manifest: Digest,
        parts: ImageParts,
    ) -> Result<Option<GateChange>, Error> {
        let lacks = |known: &[Digest], added: &BTreeSet<Digest>| {
            known.len() < Block::DIGESTS_MAX && !added.is_subset(&BTreeSet::from_iter(known.iter().copied()))
        };
        let blocks = listing_blocks(&self.rows, Space::BlockedDigests, &manifest, EXTENDED_MAX)?;
        if !blocks.iter().any(|(_, block)| lacks(&block.parts, &parts.manifests) || lacks(&block.blobs, &parts.blobs))
            || !self.rows.is_level_active(SAFE_DEFAULTS_LEVEL)?
        {
            return Ok(None);
        }
        let ImageParts { manifests, blobs } = self.with_descendants(repository, parts)?;
        Ok(Some(GateChange::ExtendBlocks { manifest, parts: Vec::from_iter(manifests), blobs: Vec::from_iter(blobs) }))
    }

    /// The blocks as a site gets them, with one entry for each digest: all, or those that one import has copied.
    pub fn site_blocks(&self, only: Option<&str>) -> Result<Vec<SiteBlock>, Error> {
        let records_removals = self.rows.is_level_active(SAFE_DEFAULTS_LEVEL)?;
        let mut blocks = self.blocks()?;
        blocks.retain(|((_, import), _)| only.is_none_or(|only| only == import));
        let describe = |same: &[(BlockId, Block)]| {
            let union = |list: fn(&Block) -> &Vec<Digest>| {
                let digests = BTreeSet::from_iter(same.iter().flat_map(|(_, block)| list(block)));
                Vec::from_iter(digests.into_iter().map(Digest::to_string))
            };
            let mut parts = union(|block| &block.parts);
            let more_parts = parts.split_off(parts.len().min(Block::PARTS_MAX));
            let since_ms = same.iter().map(|(_, block)| block.effective_since_ms()).max();
            let ((digest, _), first) = &same[0];
            SiteBlock {
                digest: digest.to_string(),
                reason: first.reason.clone(),
                parts,
                more_parts,
                layers: union(|block| &block.layers),
                since_ms: since_ms.filter(|_| records_removals).unwrap_or(0),
            }
        };
        Ok(blocks.chunk_by(|((left, _), _), ((right, _), _)| left == right).map(describe).collect())
    }

    /// When each digest's block was last removed, in the order of [`Block::since_ms`].
    pub fn lifted_blocks(&self) -> Result<BTreeMap<String, u64>, Error> {
        let rows: Vec<(Digest, TimestampRow)> = self.rows.all(Space::LiftedBlocks)?;
        Ok(rows.into_iter().map(|(digest, TimestampRow(at_ms))| (digest.to_string(), at_ms)).collect())
    }

    /// The revision of the last change to the blocks.
    pub fn blocks_revision(&self) -> Result<Revision, Error> {
        Ok(self.rows.row(&space::root(Space::BlocksRevision))?.unwrap_or_default())
    }
}

/// The three lists of digests match the blocks.
#[cfg(any(test, feature = "simulated"))]
#[allow(clippy::unwrap_used, reason = "the checker panics on the first violated invariant")]
pub(super) fn check_invariants(rows: &kv::database::Snapshot) {
    let all = rows.all::<BlockId, Block>(Space::Blocks).unwrap();
    let expected = all.iter().flat_map(|((digest, import), block)| blocks::listing_keys(digest, import, block));
    let stored = [Space::BlockedDigests, Space::BlockedLayers, Space::BlockedBlobs]
        .map(|space| rows.entries_with_prefix(&space::root(space), None, usize::MAX).unwrap());
    let stored = stored.into_iter().flatten().map(|(key, _)| key);
    assert_eq!(BTreeSet::from_iter(stored), BTreeSet::from_iter(expected), "the digests of the blocks");
}
