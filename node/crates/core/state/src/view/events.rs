//! Reads events, webhooks and the replication status of tagged images.

use std::collections::{BTreeMap, BTreeSet};

use domain::event::Position;
use domain::role::team_name;
use domain::{Digest, MemberId, RepositoryName, Revision, Tag};

use super::{Error, View};
use crate::access::covers;
use crate::command::Ingest;
use crate::glob;
use crate::rows::{Deliveries, Egress, Event, EventData, EventLog, Subscription, Webhook};
use crate::table::events::{
    EventsRow, PendingTagRow, deliveries_key, event_log, events_after, pending_tag_key, pending_tags_prefix,
    tag_scan_key, webhook_key, webhooks,
};
use crate::table::read::ReadState;
use crate::table::space::{self, KeyBuilder, Space};

/// The replication status of an image in a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImagePresence {
    /// The member has every blob of the image that was pushed.
    Complete,
    /// The member has everything that a cache or a fallback has fetched so far, but that is not the whole image.
    Partial,
    /// Some blobs have not arrived yet. Lists the first of them.
    Missing(Vec<Digest>),
    /// The image will never be complete in this member, because it is placed elsewhere or a child manifest was deleted.
    Unavailable,
}

impl EventData {
    /// True if the event's repository is at or under `prefix`. The empty prefix matches all events.
    pub fn is_under(&self, prefix: &str) -> bool {
        prefix.is_empty() || self.repository.as_ref().is_some_and(|name| covers(prefix, name.as_str()))
    }
}

impl Subscription {
    /// The namespace whose team owns the webhook `name`. `None` for an operators' webhook, whatever its name.
    pub fn namespace<'a>(&self, name: &'a str) -> Option<&'a str> {
        team_name(name).map(|(namespace, _)| namespace).filter(|_| self.belongs_to_team)
    }

    /// True if the event passes the kind, prefix and tag filters.
    pub fn matches(&self, event: &EventData) -> bool {
        let matches_glob = |tag: &Tag| self.tags.iter().any(|glob| glob::matches(glob, tag.as_str()));
        self.kinds.contains(event.kind)
            && event.is_under(&self.prefix)
            && (self.tags.is_empty() || event.tag.as_ref().is_some_and(matches_glob))
    }
}

impl View {
    /// Returns the event log's settings and counters.
    pub fn event_log(&self) -> Result<EventLog, Error> {
        Ok(event_log(&self.rows)?)
    }

    /// Lists up to `limit` events after a position, oldest first. Use [`View::event_log`] to detect evicted events.
    pub fn events(&self, after: Position, limit: usize) -> Result<Vec<Event>, Error> {
        let (mut page, mut last) = (Vec::new(), Revision(after.revision.0.saturating_sub(1)));
        while page.len() < limit
            && let Some((revision, EventsRow { earlier: _, origin, events })) = events_after(&self.rows, last)?
        {
            let numbered = (1..).map(|number| Position { revision, number }).zip(events);
            let selected = numbered.filter(|(position, _)| *position > after).take(limit - page.len());
            page.extend(selected.map(|(position, data)| Event { position, origin: origin.clone(), data }));
            last = revision;
        }
        Ok(page)
    }

    /// Counts the stored events after a position.
    pub fn count_events(&self, after: Position) -> Result<u64, Error> {
        let first = events_after(&self.rows, Revision(after.revision.0.saturating_sub(1)))?;
        let Some((revision, row)) = first else { return Ok(0) };
        let skipped = if revision == after.revision { row.events.len().min(after.number as usize) } else { 0 };
        Ok(self.event_log()?.written.saturating_sub(row.earlier + skipped as u64))
    }

    /// Returns all webhooks, sorted by name.
    pub fn webhooks(&self) -> Result<Vec<(String, Webhook)>, Error> {
        Ok(webhooks(&self.rows)?)
    }

    /// Returns the team webhooks of a namespace and of those under it, sorted by name.
    pub fn team_webhooks(&self, namespace: &str) -> Result<Vec<(String, Webhook)>, Error> {
        let start = format!("{namespace}/");
        let rows: Vec<(String, Webhook)> = self.rows.list(&webhook_key(&start), None, usize::MAX)?;
        let named = rows.into_iter().map(|(rest, hook)| (format!("{start}{rest}"), hook));
        Ok(named.filter(|(name, hook)| hook.subscription.namespace(name).is_some()).collect())
    }

    pub fn webhook(&self, name: &str) -> Result<Option<Webhook>, Error> {
        Ok(self.rows.row(&webhook_key(name))?)
    }

    /// Returns a webhook's delivery progress and history.
    pub fn deliveries(&self, name: &str) -> Result<Deliveries, Error> {
        Ok(self.rows.row(&deliveries_key(name))?.unwrap_or_default())
    }

    /// Returns the webhook egress allowlist.
    pub fn egress(&self) -> Result<Egress, Error> {
        Ok(self.rows.row(&space::root(Space::Egress))?.unwrap_or_default())
    }

    /// Lists up to `limit` of a member's pending tags after `last`, each with the revision at which it became pending.
    pub fn pending_tags(
        &self,
        member: MemberId,
        last: Option<&(RepositoryName, Tag)>,
        limit: usize,
    ) -> Result<Vec<(RepositoryName, Tag, Revision)>, Error> {
        let last = last.map(|(repository, tag)| pending_tag_key(member, repository, tag));
        let rows = self.rows.list(&pending_tags_prefix(member), last, limit)?;
        Ok(rows.into_iter().map(|((repository, tag), PendingTagRow { since, .. })| (repository, tag, since)).collect())
    }

    /// Returns the blobs that a member lacks for its pending tags, up to `blobs_max` per repository. Covers the next
    /// `repositories_max` repositories, and wraps around at the end.
    pub fn missing_blobs_by_repository(
        &self,
        member: MemberId,
        mut after: Option<RepositoryName>,
        repositories_max: usize,
        blobs_max: usize,
    ) -> Result<BTreeMap<RepositoryName, Vec<Digest>>, Error> {
        let (prefix, mut missing) = (pending_tags_prefix(member), BTreeMap::new());
        while missing.len() < repositories_max {
            // 0xff sorts after every tag, so this skips the rest of the repository.
            let last = after
                .as_ref()
                .map(|name| KeyBuilder::new(Space::PendingTags).member(member).repository(name).raw(&[0xff]).build());
            let tags: Vec<(RepositoryName, Tag)> = self.rows.keys(&prefix, last, blobs_max)?;
            let repository = match tags.first() {
                Some((repository, _)) if !missing.contains_key(repository) => repository,
                None if after.take().is_some() => continue,
                _ => break,
            };
            let mut blobs = Vec::new();
            for (_, tag) in tags.iter().filter(|(tag_repository, _)| tag_repository == repository) {
                if blobs.len() < blobs_max
                    && let ImagePresence::Missing(mut more) =
                        self.presence(member, repository, tag, blobs_max - blobs.len())?
                {
                    more.retain(|blob| !blobs.contains(blob));
                    blobs.append(&mut more);
                }
            }
            missing.insert(after.insert(repository.clone()).clone(), blobs);
        }
        Ok(missing)
    }

    /// True if some tags from before the member's backfill have yet to be marked as pending.
    pub fn has_tag_scan(&self, member: MemberId) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&tag_scan_key(member))?)
    }

    /// Checks whether a member has a tag's image, following nested indexes. Stops after `limit` missing blobs.
    pub fn presence(
        &self,
        member: MemberId,
        repository: &RepositoryName,
        tag: &Tag,
        limit: usize,
    ) -> Result<ImagePresence, Error> {
        let region = self.rows.region_of(member)?;
        let stores_blobs = self.placement(repository)?.1.includes(region) && !self.rows.is_witness(member)?;
        let Some(row) = self.tag(repository, tag)?.filter(|_| stores_blobs) else {
            return Ok(ImagePresence::Unavailable);
        };
        let (mut seen, mut manifests, mut missing) = (BTreeSet::new(), vec![row.digest], Vec::new());
        while let Some(manifest) = manifests.pop() {
            for child in self.children(repository, &manifest)?.into_iter().filter(|child| seen.insert(child.digest)) {
                // A missing child of a sparse manifest may have been pushed since.
                let is_manifest =
                    (child.manifest || child.missing) && self.manifest(repository, &child.digest)?.is_some();
                let is_blob =
                    child.blob && self.blob_entry(repository, &child.digest)?.is_some_and(|entry| entry.present);
                if is_blob && self.holders(&child.digest)?.iter().all(|holder| holder.member != member) {
                    missing.push(child.digest);
                    if missing.len() >= limit {
                        return Ok(ImagePresence::Missing(missing));
                    }
                }
                if is_manifest {
                    manifests.push(child.digest);
                } else if !is_blob && !child.missing {
                    return Ok(ImagePresence::Unavailable);
                }
            }
        }
        if !missing.is_empty() {
            return Ok(ImagePresence::Missing(missing));
        }
        let is_partial = Ingest::is_actor(&row.actor) && self.is_partial(repository, &row.digest)?;
        Ok(if is_partial { ImagePresence::Partial } else { ImagePresence::Complete })
    }
}
