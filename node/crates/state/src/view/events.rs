//! Events and webhooks.

use std::collections::{BTreeMap, BTreeSet};

use domain::event::Position;
use domain::{Digest, RegionId, RepositoryName, Revision, Tag};

use super::{Error, View};
use crate::access::covers;
use crate::apply::glob;
use crate::rows::{Deliveries, Egress, Event, EventLog, Fact, Subscription, Webhook};
use crate::table::events::{
    AwaitedRow, EventsRow, awaited_in, awaited_key, deliveries_key, event_log, events_after, refill_key, tag_in,
    webhook_key, webhooks,
};
use crate::table::read::{Read, decode};
use crate::table::space::{self, Key, Space};

/// How much of an image a region has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Every byte that the registry was given of it.
    Whole,
    /// Blobs are yet to come; these are the first.
    Lacks(Vec<Digest>),
    /// It will not be whole there: it is placed elsewhere, or a manifest of it was deleted.
    Never,
}

impl Fact {
    /// Whether it is about a repository at or below a prefix. Everything is below the empty one.
    pub fn is_below(&self, prefix: &str) -> bool {
        prefix.is_empty() || self.repository.as_ref().is_some_and(|name| covers(prefix, name.as_str()))
    }
}

impl Subscription {
    /// Whether kinds, prefix and tags let a fact through.
    pub fn matches(&self, fact: &Fact) -> bool {
        let fits = |tag: &Tag| self.tags.iter().any(|glob| glob::matches(glob, tag.as_str()));
        self.kinds.has(fact.kind)
            && fact.is_below(&self.prefix)
            && (self.tags.is_empty() || fact.tag.as_ref().is_some_and(fits))
    }
}

impl View {
    /// The events as a whole.
    pub fn event_log(&self) -> Result<EventLog, Error> {
        Ok(event_log(&self.rows)?)
    }

    /// Events after a position, oldest first, at most `limit`. Whether some are no longer kept, [`View::event_log`] says.
    pub fn events(&self, after: Position, limit: usize) -> Result<Vec<Event>, Error> {
        let (mut found, mut last) = (Vec::new(), Revision(after.revision.0.saturating_sub(1)));
        while found.len() < limit
            && let Some((revision, EventsRow { earlier: _, cause, facts })) = events_after(&self.rows, last)?
        {
            let placed = (1..).map(|number| Position { revision, number }).zip(facts);
            let wanted = placed.filter(|(position, _)| *position > after).take(limit - found.len());
            found.extend(wanted.map(|(position, fact)| Event { position, cause: cause.clone(), fact }));
            last = revision;
        }
        Ok(found)
    }

    /// How many events after a position are kept.
    pub fn count_events(&self, after: Position) -> Result<u64, Error> {
        let first = events_after(&self.rows, Revision(after.revision.0.saturating_sub(1)))?;
        let Some((revision, row)) = first else { return Ok(0) };
        let passed = if revision == after.revision { row.facts.len().min(after.number as usize) } else { 0 };
        Ok(self.event_log()?.written.saturating_sub(row.earlier + passed as u64))
    }

    /// All webhooks, by name.
    pub fn webhooks(&self) -> Result<Vec<(String, Webhook)>, Error> {
        Ok(webhooks(&self.rows)?)
    }

    /// A webhook.
    pub fn webhook(&self, name: &str) -> Result<Option<Webhook>, Error> {
        Ok(self.rows.row(&webhook_key(name))?)
    }

    /// What a webhook has done.
    pub fn deliveries(&self, name: &str) -> Result<Deliveries, Error> {
        Ok(self.rows.row(&deliveries_key(name))?.unwrap_or_default())
    }

    /// Where webhooks may send.
    pub fn egress(&self) -> Result<Egress, Error> {
        Ok(self.rows.row(&space::single(Space::Egress))?.unwrap_or_default())
    }

    /// Tags after `last` of which a region is yet to say that they have arrived, each with since when; at most `limit`.
    pub fn awaited_tags(
        &self,
        region: RegionId,
        last: Option<&(RepositoryName, Tag)>,
        limit: usize,
    ) -> Result<Vec<(RepositoryName, Tag, Revision)>, Error> {
        let (prefix, last) = (awaited_in(region), last.map(|(repository, tag)| awaited_key(region, repository, tag)));
        self.list(&prefix, last, limit, |key, value| {
            let ((repository, tag), AwaitedRow(since)) = (tag_in(key, prefix.len())?, decode(key, value)?);
            Ok((repository, tag, since))
        })
    }

    /// Up to `blobs_max` blobs that a region lacks of the tags it waits for, in each of the next `repositories_max` repositories.
    /// After the last one comes the first.
    pub fn needs(
        &self,
        region: RegionId,
        mut after: Option<RepositoryName>,
        repositories_max: usize,
        blobs_max: usize,
    ) -> Result<BTreeMap<RepositoryName, Vec<Digest>>, Error> {
        let (prefix, mut needs) = (awaited_in(region), BTreeMap::new());
        while needs.len() < repositories_max {
            // No tag begins with that byte.
            let last = after
                .as_ref()
                .map(|name| Key::of(Space::AwaitedTags).region(region).repository(name).raw(&[0xff]).done());
            let tags = self.list(&prefix, last, blobs_max, |key, _| tag_in(key, prefix.len()))?;
            let repository = match tags.first() {
                Some((repository, _)) if !needs.contains_key(repository) => repository,
                None if after.take().is_some() => continue,
                _ => break,
            };
            let mut blobs = Vec::new();
            for (_, tag) in tags.iter().filter(|(of, _)| of == repository) {
                if blobs.len() < blobs_max
                    && let Presence::Lacks(mut more) =
                        self.presence(region, repository, tag, blobs_max - blobs.len())?
                {
                    more.retain(|blob| !blobs.contains(blob));
                    blobs.append(&mut more);
                }
            }
            needs.insert(after.insert(repository.clone()).clone(), blobs);
        }
        Ok(needs)
    }

    /// Whether there are tags from before a region's backfill that it does not wait for yet.
    pub fn has_more_to_await(&self, region: RegionId) -> Result<bool, Error> {
        Ok(self.rows.has(&refill_key(region))?)
    }

    /// How much a region has of what a tag names, through all indexes. It stops looking at `limit` blobs that it lacks.
    pub fn presence(
        &self,
        region: RegionId,
        repository: &RepositoryName,
        tag: &Tag,
        limit: usize,
    ) -> Result<Presence, Error> {
        let keeps = self.placement(repository)?.1.includes(region) && !self.rows.is_witness(region)?;
        let Some(row) = self.tag(repository, tag)?.filter(|_| keeps) else { return Ok(Presence::Never) };
        let (mut seen, mut manifests, mut lacking) = (BTreeSet::new(), vec![row.digest], Vec::new());
        while let Some(manifest) = manifests.pop() {
            for child in self.children(repository, &manifest)?.into_iter().filter(|child| seen.insert(child.digest)) {
                // What a sparse manifest lacked may have been pushed since.
                let is_manifest =
                    (child.manifest || child.missing) && self.manifest(repository, &child.digest)?.is_some();
                let is_blob = child.blob && self.link(repository, &child.digest)?.is_some_and(|link| link.present);
                if is_blob && self.holders(&child.digest)?.iter().all(|holder| holder.region != region) {
                    lacking.push(child.digest);
                    if lacking.len() >= limit {
                        return Ok(Presence::Lacks(lacking));
                    }
                }
                if is_manifest {
                    manifests.push(child.digest);
                } else if !is_blob && !child.missing {
                    return Ok(Presence::Never);
                }
            }
        }
        Ok(if lacking.is_empty() { Presence::Whole } else { Presence::Lacks(lacking) })
    }
}
