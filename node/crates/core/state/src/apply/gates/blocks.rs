//! Blocks, which refuse an image or a layer in every repository (format level 20 and later).

use std::collections::BTreeSet;

use domain::event::Kind;
use domain::{Digest, Reference};

use crate::apply::{ApplyContext, ApplyError, check_limit};
use crate::command::{BlockDetails, ImageName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::{GateError, LimitKind};
use crate::rows::{Block, EventData};
use crate::table::Error;
use crate::table::blocks::{block_key, lifted_key, listing_blocks, listing_keys};
use crate::table::cluster::Marker;
use crate::table::read::ReadState as _;
use crate::table::retention::TimestampRow;
use crate::table::space::{self, Space};

/// The blocks that one command extends. Part of format level 21.
pub(crate) const EXTENDED_MAX: usize = 16;

/// The sorted union, as far as a block can hold it.
fn merged(known: &[Digest], added: &[Digest]) -> Vec<Digest> {
    let mut all = BTreeSet::from_iter(known.iter().copied());
    for digest in added {
        if all.len() < Block::DIGESTS_MAX {
            all.insert(*digest);
        }
    }
    all.into_iter().collect()
}

impl ApplyContext<'_> {
    /// Removes the block if there is no `reason`.
    pub(super) fn set_block(
        &mut self,
        (digest, import): (&Digest, &str),
        reason: Option<&str>,
        parts: &[Digest],
        details: &BlockDetails,
    ) -> Result<(), ApplyError> {
        if reason.is_some_and(|reason| reason.trim_ascii().is_empty() || reason.len() > Block::REASON_BYTES_MAX) {
            return Err(GateError::Reason.into());
        }
        let has_details = self.meta.format_level >= SAFE_DEFAULTS_LEVEL;
        check_limit(LimitKind::Children, parts.len(), if has_details { Block::DIGESTS_MAX } else { Block::PARTS_MAX })?;
        check_limit(LimitKind::Children, details.layers.len().max(details.blobs.len()), Block::DIGESTS_MAX)?;
        check_limit(LimitKind::Events, details.images.len(), Block::IMAGES_MAX)?;
        let before: Option<Block> = self.state.row(&block_key(digest, import))?;
        if before.is_none() && reason.is_some() {
            self.check_room_in(Space::Blocks, LimitKind::Blocks, Block::COUNT_MAX)?;
        }
        let changed = self.last_change()?;
        let mut after = reason.map(|reason| Block {
            reason: reason.to_owned(),
            parts: parts.to_vec(),
            changed,
            layers: merged(&[], &details.layers),
            blobs: details.blobs.clone(),
            image: details.image(),
            since_ms: details.since_ms,
        });
        if has_details {
            self.order_change((digest, import), before.as_ref(), after.as_mut())?;
            if let Some(after) = &mut after {
                // What a digest contains never changes, and the proposer may know less of it.
                after.parts = merged(before.as_ref().map_or(&[][..], |before| &before.parts), parts);
                after.blobs = merged(before.as_ref().map_or(&[][..], |before| &before.blobs), &details.blobs);
            }
            self.announce_block(digest, before.as_ref(), after.as_ref(), &details.images);
        }
        Ok(self.write_block((digest, import), before.as_ref(), after.as_ref())?)
    }

    /// Adds what a blocked manifest turned out to contain to the blocks that refuse it.
    pub(super) fn extend_blocks(&mut self, manifest: &Digest, parts: &[Digest], blobs: &[Digest]) -> Result<(), Error> {
        for ((digest, import), before) in listing_blocks(self.state, Space::BlockedDigests, manifest, EXTENDED_MAX)? {
            let after =
                Block { parts: merged(&before.parts, parts), blobs: merged(&before.blobs, blobs), ..before.clone() };
            if after != before {
                self.write_block((&digest, &import), Some(&before), Some(&after))?;
            }
        }
        Ok(())
    }

    /// Gives a change a later time than the digest's previous one, even if the clocks differ, and records a removal.
    fn order_change(
        &mut self,
        (digest, import): (&Digest, &str),
        before: Option<&Block>,
        after: Option<&mut Block>,
    ) -> Result<(), Error> {
        let lifted_ms = self.state.row(&lifted_key(digest))?.map(|TimestampRow(at_ms)| at_ms);
        let previous_ms = lifted_ms.max(before.map(Block::effective_since_ms)).unwrap_or(0);
        let at_ms = self.proposal.wall_ms.max(previous_ms.saturating_add(1));
        match after {
            Some(block) if import.is_empty() => block.since_ms = at_ms,
            None if before.is_some() => {
                if self.state.count_rows(Space::LiftedBlocks)? >= Block::COUNT_MAX {
                    let lifted: Vec<(Digest, TimestampRow)> = self.state.all(Space::LiftedBlocks)?;
                    let oldest = lifted.iter().min_by_key(|(_, TimestampRow(at_ms))| *at_ms);
                    oldest.map_or(Ok(()), |(oldest, _)| self.state.delete(lifted_key(oldest)))?;
                }
                self.state.put(lifted_key(digest), &TimestampRow(at_ms))?;
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    /// One event for each of `images`, so that the webhooks of their teams get it.
    fn announce_block(&mut self, digest: &Digest, before: Option<&Block>, after: Option<&Block>, images: &[ImageName]) {
        let event = match (before, after) {
            (Some(before), Some(after)) if before.layers == after.layers => return,
            (_, Some(after)) => EventData::for_name(Kind::ImageBlocked, &after.reason),
            (Some(before), None) => EventData::for_name(Kind::ImageUnblocked, &before.reason),
            (None, None) => return,
        };
        let event = EventData { digest: Some(*digest), ..event };
        for (repository, reference) in images {
            let tag = match reference {
                Reference::Tag(tag) => Some(tag.clone()),
                Reference::Digest(_) => None,
            };
            self.events.push(EventData { repository: Some(repository.clone()), tag, ..event.clone() });
        }
        self.events.extend(images.is_empty().then_some(event));
    }

    fn write_block(
        &mut self,
        (digest, import): (&Digest, &str),
        before: Option<&Block>,
        after: Option<&Block>,
    ) -> Result<(), Error> {
        let [old, new] =
            [before, after].map(|block| block.map(|block| listing_keys(digest, import, block)).unwrap_or_default());
        old.difference(&new).try_for_each(|key| self.state.delete(key.clone()))?;
        new.difference(&old).try_for_each(|key| self.state.put(key.clone(), &Marker))?;
        self.state.set(block_key(digest, import), after)?;
        self.state.put(space::root(Space::BlocksRevision), &self.index)
    }
}
