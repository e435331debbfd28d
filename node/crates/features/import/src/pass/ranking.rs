//! Puts the tags of a restore back in the order of their pushes, by which retention ranks them.
//!
//! Copying alone gets it wrong for a tag that was pushed again, that only a later pass could copy, or that a client
//! pushed after the restore.

use std::collections::HashMap;

use domain::{Reference, RepositoryName, Tag};
use registry::{Condition, ingest};
use state::rows::TagRow;

use super::{ListedRepository, Pass};
use crate::failure::Failure;
use crate::source::ENTRIES_MAX;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The position in the export.
    Restored(Option<usize>),
    PushedAfterRestore,
}

/// Takes the items in their present order. Returns the fewest that, moved to the end in turn, sort them by rank.
fn misplaced<T>(items: Vec<(Rank, T)>) -> Vec<T> {
    let mut sorted: Vec<_> = items.into_iter().enumerate().collect();
    sorted.sort_by_key(|(_, (rank, _))| *rank);
    let in_place = sorted.chunk_by(|first, second| first.0 < second.0).next().map_or(0, <[_]>::len);
    sorted.into_iter().skip(in_place).map(|(_, (_, item))| item).collect()
}

impl Pass {
    pub(super) async fn rank_tags(&self, listed: &mut [ListedRepository]) -> Result<(), Failure> {
        // The exports of earlier releases ignore repeated pushes, so the backup knows better.
        let has_order = self.source.provenance().is_some_and(|export| export.cluster.is_some());
        for listed in listed {
            if self.is_cache(&listed.source, &listed.target)? || self.is_overtaken(&listed.target) {
                continue;
            }
            let (repository, entries) = self.take_entries(listed).await?;
            let references = entries.into_iter().map(|entry| entry.reference).filter(|_| has_order);
            let positions: HashMap<Reference, usize> = references.zip(0..).collect();
            let result = self.retry(&|| Box::pin(self.rank_repository(&repository.target, &positions))).await;
            self.park(repository.target.as_str(), "", result)?;
        }
        Ok(())
    }

    async fn rank_repository(
        &self,
        name: &RepositoryName,
        positions: &HashMap<Reference, usize>,
    ) -> Result<(), Failure> {
        let scanned = name.clone();
        let tags = self.services.scan(move |view| view.tags_by_last_push(&scanned, ENTRIES_MAX)).await?;
        let mut ranked = Vec::new();
        // Retention does not rank signature tags.
        for (tag, row) in tags {
            if self.view()?.attached_image(name, &tag, &row.digest)?.is_some() {
                continue;
            }
            tokio::task::coop::consume_budget().await;
            let rank = if self.view()?.is_tag_restored(name, &tag, &row)? {
                Rank::Restored(positions.get(&Reference::Tag(tag.clone())).copied())
            } else {
                Rank::PushedAfterRestore
            };
            ranked.push((rank, (tag, row)));
        }
        for (tag, row) in misplaced(ranked) {
            self.put_again(name, tag, row).await?;
        }
        Ok(())
    }

    async fn put_again(&self, name: &RepositoryName, tag: Tag, TagRow { digest, .. }: TagRow) -> Result<(), Failure> {
        let stored = {
            let view = self.view()?;
            view.manifest(name, &digest)?.zip(view.manifest_body(name, &digest)?)
        };
        let Some((row, body)) = stored else { return Ok(()) };
        let manifest = ingest::Manifest {
            repository: name.clone(),
            digest,
            body,
            content_type: Some(row.media_type),
            tags: vec![tag],
            condition: Some(Condition::Matches(vec![digest])),
        };
        Box::pin(self.services.ingester.put_manifest(self.origin(None), manifest)).await?;
        Ok(())
    }
}
