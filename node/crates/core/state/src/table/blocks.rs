//! Keys and rows of blocks, and the rule that says whether a manifest is blocked.

use std::collections::BTreeSet;

use domain::media_type::{DOCKER_LIST, OCI_INDEX};
use domain::{Digest, RepositoryName};

use super::Error;
use super::content::BodyRow;
use super::read::{ReadState, parse_key};
use super::space::{KeyBuilder, Space};
use super::trash::{self, TrashedManifest};
use crate::codec::{DecodeError, Field, Reader, Row, Writer};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::{ActiveBlock, Block, ImageParts, Manifest};

/// Limits the search for a blocked layer under an index, where a child and 4 KiB of a body count as 1. A platform image
/// beyond it is still refused by itself. Part of format level 21.
const SEARCH_COST_MAX: usize = 32_768;

impl Row for Block {
    /// Version 2 appends the fields of format level 21.
    fn version(&self) -> u8 {
        let is_plain = self.layers.is_empty() && self.blobs.is_empty() && self.image.is_empty() && self.since_ms == 0;
        if is_plain { 1 } else { 2 }
    }

    fn write(&self, writer: &mut Writer) {
        self.reason.write_field(writer);
        self.parts.write_field(writer);
        self.changed.write_field(writer);
        if self.version() == 2 {
            self.layers.write_field(writer);
            self.blobs.write_field(writer);
            self.image.write_field(writer);
            writer.u64(self.since_ms);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Block {
            reason: Field::read_field(reader)?,
            parts: Field::read_field(reader)?,
            changed: Field::read_field(reader)?,
            layers: Vec::new(),
            blobs: Vec::new(),
            image: String::new(),
            since_ms: 0,
        })
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let first = Self::read(reader)?;
        Ok(Block {
            layers: Field::read_field(reader)?,
            blobs: Field::read_field(reader)?,
            image: Field::read_field(reader)?,
            since_ms: reader.u64()?,
            ..first
        })
    }
}

pub(crate) fn block_key(digest: &Digest, import: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Blocks).digest(digest).raw(import.as_bytes()).build()
}

pub(crate) fn lifted_key(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::LiftedBlocks).digest(digest).build()
}

/// In `BlockedDigests`, `BlockedLayers` and `BlockedBlobs`, the key of a block follows this prefix.
pub(crate) fn listing_prefix(space: Space, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(space).digest(digest).build()
}

/// The keys that lead from the digests of a block to its row.
pub(crate) fn listing_keys(digest: &Digest, import: &str, block: &Block) -> BTreeSet<Vec<u8>> {
    let key = block_key(digest, import);
    let lists = [
        (Space::BlockedDigests, std::slice::from_ref(digest)),
        (Space::BlockedDigests, &block.parts[..]),
        (Space::BlockedLayers, &block.layers[..]),
        (Space::BlockedBlobs, &block.blobs[..]),
    ];
    let mut keys = BTreeSet::new();
    for (space, digests) in lists {
        keys.extend(digests.iter().map(|listed| [listing_prefix(space, listed), key.clone()].concat()));
    }
    keys
}

/// The digest, and the import that has copied the block. This cluster's own blocks have no import.
pub type BlockId = (Digest, String);

/// Up to `limit` blocks that list a digest in `space`.
pub(crate) fn listing_blocks(
    state: &impl ReadState,
    space: Space,
    digest: &Digest,
    limit: usize,
) -> Result<Vec<(BlockId, Block)>, Error> {
    let prefix = listing_prefix(space, digest);
    let mut blocks = Vec::new();
    for (key, _) in state.entries_with_prefix(&prefix, None, limit)? {
        let own_key = &key[prefix.len()..];
        if let Some(block) = state.row(own_key)? {
            blocks.push((parse_key(own_key, 1)?, block));
        }
    }
    Ok(blocks)
}

/// The first block that lists a digest in `space`.
pub(crate) fn listed(state: &impl ReadState, space: Space, digest: &Digest) -> Result<Option<ActiveBlock>, Error> {
    let layer = (space == Space::BlockedLayers).then_some(*digest);
    let first = listing_blocks(state, space, digest, 1)?.pop();
    Ok(first.map(|((digest, import), Block { reason, changed, .. })| ActiveBlock {
        digest,
        import,
        reason,
        layer,
        changed,
    }))
}

/// A manifest that is live, or in the trash.
pub(crate) fn kept_manifest(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<(Manifest, BodyRow)>, Error> {
    if let Some(row) = state.manifest(repository, digest)? {
        return Ok(state.body(repository, digest)?.map(|body| (row, body)));
    }
    let trashed: Option<TrashedManifest> = state.row(&trash::manifest_key(repository, digest))?;
    Ok(trashed.map(|trashed| (trashed.row, trashed.body)))
}

pub(crate) fn is_index(row: &Manifest) -> bool {
    [OCI_INDEX, DOCKER_LIST].contains(&row.media_type.as_str())
}

/// An entry that an index lacked at its push counts as a manifest.
pub(crate) fn parts_of(row: &Manifest, body: &BodyRow) -> ImageParts {
    let is_index = is_index(row);
    ImageParts::of(body.children.iter().map(|(digest, kind)| (*digest, kind.manifest || is_index && kind.missing)))
}

/// The block that refuses a manifest: as its own digest, as a part of an index, or for one of its layers. The layers of
/// an index are those of its platform images.
pub(crate) fn block_of(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<ActiveBlock>, Error> {
    block_of_parts(state, repository, digest, || Ok(ImageParts::of([(*digest, true)])))
}

/// Like [`block_of`], for a manifest that need not be stored. `parts` is called only if a layer is blocked.
pub(crate) fn block_of_parts(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
    parts: impl FnOnce() -> Result<ImageParts, Error>,
) -> Result<Option<ActiveBlock>, Error> {
    let own = listed(state, Space::BlockedDigests, digest)?;
    if own.is_some() || !state.has_rows(Space::BlockedLayers)? {
        return Ok(own);
    }
    let mut parts = parts()?;
    let mut seen = BTreeSet::new();
    let mut pending = Vec::new();
    let mut cost = 0;
    loop {
        for blob in &parts.blobs {
            // Security control: block-layer
            if let Some(block) = listed(state, Space::BlockedLayers, blob)? {
                return Ok(Some(block));
            }
        }
        pending.extend(parts.manifests.into_iter().filter(|child| seen.insert(*child)));
        let Some(next) = pending.pop().filter(|_| cost < SEARCH_COST_MAX) else { return Ok(None) };
        let kept = kept_manifest(state, repository, &next)?;
        cost += 1 + kept.as_ref().map_or(0, |(_, body)| body.children.len() + body.body.len() / 4_096);
        parts = kept.map(|(row, body)| parts_of(&row, &body)).unwrap_or_default();
    }
}

/// True for a blocked manifest, which no rule may delete, because an investigation needs it.
pub(crate) fn is_evidence(state: &impl ReadState, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    Ok(state.has_rows(Space::Blocks)?
        && state.is_level_active(SAFE_DEFAULTS_LEVEL)?
        && block_of(state, repository, digest)?.is_some())
}
