//! Puts the tags of a restore back in the order of their pushes, by which retention ranks them.
//!
//! Copying alone gets it wrong for a tag that was pushed again, that only a later pass could copy, that a client
//! pushed after the restore, or whose put was overtaken on its way to the log.

use std::collections::HashMap;

use domain::{Reference, RepositoryName, Revision, Tag};
use registry::{Condition, ingest};
use runtime::pipeline;
use state::rows::TagRow;
use tokio_util::sync::CancellationToken;

use super::turn::{Turn, Turns};
use super::{ListedRepository, Pass, Step};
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

/// How many of the first puts have reached the log in their order. One without a revision had nothing to write.
fn count_in_order(revisions: &[Option<Revision>]) -> usize {
    let mut latest = None;
    let is_in_order = |revision: &&Option<Revision>| {
        latest = latest.max(**revision);
        revision.is_none() || **revision == latest
    };
    revisions.iter().take_while(is_in_order).count()
}

impl Pass {
    /// True in a restore whose export knows the order of its tags. The exports of earlier releases ignore repeated
    /// pushes, so the backup knows better.
    pub(super) fn can_rank_tags(&self) -> bool {
        self.job.settings.options.restore && self.source.provenance().is_some_and(|export| export.cluster.is_some())
    }

    pub(super) async fn rank_tags(&self, listed: &mut [ListedRepository]) -> Result<(), Failure> {
        for group in listed.chunks_mut(self.concurrent_listings()) {
            let mut steps = Vec::new();
            for listed in group {
                steps.push(self.rank_listed(listed));
            }
            pipeline::try_run_all(steps).await?;
        }
        Ok(())
    }

    fn rank_listed<'a>(&'a self, listed: &'a mut ListedRepository) -> Step<'a, ()> {
        Box::pin(async move {
            if self.is_cache(&listed.source, &listed.target)? || self.is_overtaken(&listed.target) {
                return Ok(());
            }
            let (repository, entries) = self.take_entries(listed).await?;
            let references = entries.into_iter().map(|entry| entry.reference).filter(|_| self.can_rank_tags());
            let positions: HashMap<Reference, usize> = references.zip(0..).collect();
            let result = self.retry(&|| Box::pin(self.rank_repository(&repository.target, &positions))).await;
            self.park(repository.target.as_str(), "", result).map(drop)
        })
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
        for group in misplaced(ranked).chunks(pipeline::DEPTH) {
            self.put_in_order(name, group).await?;
        }
        Ok(())
    }

    /// The puts share their commits. From the first that was overtaken, they are repeated one at a time.
    async fn put_in_order(&self, name: &RepositoryName, tags: &[(Tag, TagRow)]) -> Result<(), Failure> {
        let mut turns = Turns::new(true);
        let mut puts = Vec::new();
        for tag in tags {
            puts.push(self.put_in_turn(name, tag, turns.take()));
        }
        let revisions = pipeline::try_run_all(puts).await?;
        for tag in &tags[count_in_order(&revisions)..] {
            self.put_again(name, tag, None).await?;
        }
        Ok(())
    }

    fn put_in_turn<'a>(
        &'a self,
        name: &'a RepositoryName,
        tag: &'a (Tag, TagRow),
        turn: Turn,
    ) -> Step<'a, Option<Revision>> {
        Box::pin(async move {
            let next = turn.begin().await;
            let result = self.put_again(name, tag, next).await;
            turn.finish().await;
            result
        })
    }

    async fn put_again(
        &self,
        name: &RepositoryName,
        (tag, row): &(Tag, TagRow),
        next: Option<CancellationToken>,
    ) -> Result<Option<Revision>, Failure> {
        let digest = row.digest;
        let stored = {
            let view = self.view()?;
            view.manifest(name, &digest)?.zip(view.manifest_body(name, &digest)?)
        };
        let Some((row, body)) = stored else { return Ok(None) };
        let manifest = ingest::Manifest {
            repository: name.clone(),
            digest,
            body,
            content_type: Some(row.media_type),
            tags: vec![tag.clone()],
            condition: Some(Condition::Matches(vec![digest])),
        };
        Ok(Some(self.services.ingester.put_manifest_before(self.origin(None), manifest, next).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_count_as_ordered_until_one_has_overtaken_another() {
        let count = |revisions: &[u64]| {
            count_in_order(&Vec::from_iter(revisions.iter().map(|&number| (number > 0).then_some(Revision(number)))))
        };
        assert_eq!([count(&[]), count(&[0, 3, 0, 5]), count(&[3, 5, 0, 4, 6]), count(&[9, 1, 2])], [0, 4, 3, 1]);
    }
}
