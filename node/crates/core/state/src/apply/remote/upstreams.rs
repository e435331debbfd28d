//! Adds and removes upstreams, and purges their caches.
//!
//! Invariant: a cache prefix contains no pushed content, not even in the trash. Eviction, a purge or an upstream's
//! manifest can therefore neither delete nor expose any.

use domain::event::Kind;
use domain::{Digest, RepositoryName, Tag};

use super::{check_unchanged, require};
use crate::access::covers;
use crate::apply::{ApplyContext, ApplyError, names};
use crate::outcome::{Refusal, RemoteRefusal};
use crate::rows::{Deletion, EventData, RemoteKind, RemovedItem, Upstream};
use crate::table::Error;
use crate::table::cache::CacheRow;
use crate::table::identity::named;
use crate::table::read::{ReadState, parse_key};
use crate::table::remote::ReadRemotes as _;
use crate::table::space::{KeyBuilder, Space};

impl ApplyContext<'_> {
    pub(super) fn set_upstream(&mut self, row: &Upstream) -> Result<(), ApplyError> {
        let Upstream { name, prefix, remote, settings, limits, changed } = row;
        self.check_remote(Space::Upstreams, name, remote, settings)?;
        require(names::is_repository(prefix), RemoteRefusal::InvalidPrefix)?;
        require(limits.size_bytes != Some(0) && limits.unused_ms != Some(0), RemoteRefusal::ZeroLimit)?;
        let before = self.state.upstream(name)?;
        check_unchanged(RemoteKind::Upstream, before.as_ref().map(|row| row.changed), *changed)?;
        match &before {
            Some(before) => require(before.prefix == *prefix, RemoteRefusal::PrefixChanged)?,
            None => self.reserve_prefix(prefix)?,
        }
        let key = named(Space::Caches, prefix);
        let cache = self.state.row(&key)?.unwrap_or_default();
        self.state.put(key, &CacheRow { upstream: Some(name.clone()), limits: *limits, ..cache })?;
        if before.is_none() {
            self.recount_quotas_above(prefix)?;
        }
        Ok(self.state.put(named(Space::Upstreams, name), &Upstream { changed: self.index, ..row.clone() })?)
    }

    fn reserve_prefix(&mut self, prefix: &str) -> Result<(), ApplyError> {
        let mut overlapping = self.state.caches()?;
        overlapping.retain(|(other, _)| covers(other, prefix) || covers(prefix, other));
        for (prefix, row) in overlapping.iter().cloned() {
            if let Some(upstream) = row.upstream {
                return Err(RemoteRefusal::PrefixOverlap { upstream, prefix }.into());
            }
            require(!row.is_purging, RemoteRefusal::Purging { prefix })?;
        }
        if overlapping.iter().all(|(other, _)| other != prefix)
            && let Some(repository) = self.live_or_trashed_repository(prefix)?
        {
            return Err(RemoteRefusal::PrefixInUse { repository: repository.to_string() }.into());
        }
        Ok(overlapping.iter().try_for_each(|(other, _)| self.state.delete(named(Space::Caches, other)))?)
    }

    fn live_or_trashed_repository(&self, prefix: &str) -> Result<Option<RepositoryName>, Error> {
        for end in [b"\0", b"/"] {
            let range = KeyBuilder::new(Space::TrashUsage).raw(prefix.as_bytes()).raw(end).build();
            if let Some((key, _)) = self.state.entries_with_prefix(&range, None, 1)?.pop() {
                return parse_key(&key, 1).map(Some);
            }
        }
        self.state.next_repository_under(prefix, None)
    }

    pub(super) fn remove_upstream(&mut self, name: &str, is_purging: bool) -> Result<(), ApplyError> {
        let prefix = self.state.upstream(name)?.ok_or(RemoteRefusal::NotFound(RemoteKind::Upstream))?.prefix;
        self.state.delete(named(Space::Upstreams, name))?;
        let content = self.live_or_trashed_repository(&prefix)?;
        let cache = content.map(|_| CacheRow { is_purging, ..CacheRow::default() });
        self.state.set(named(Space::Caches, &prefix), cache.as_ref())?;
        if !is_purging {
            self.recount_quotas_above(&prefix)?;
        }
        Ok(self.advance_purge()?)
    }

    pub(super) fn advance_purge(&mut self) -> Result<(), Error> {
        let Some((prefix, _)) = self.state.caches()?.into_iter().find(|(_, row)| row.is_purging) else { return Ok(()) };
        let (changes_max, mut removed) = (self.removal_budget(), Vec::new());
        for _ in 0..self.rules.command_rows_max {
            if self.state.changes() >= changes_max {
                break;
            }
            let Some(repository) = self.state.next_repository_under(&prefix, None)? else {
                self.state.delete(named(Space::Caches, &prefix))?;
                break;
            };
            self.purge_next_item(&repository, &mut removed)?;
        }
        self.record_removals(removed)
    }

    fn purge_next_item(&mut self, repository: &RepositoryName, removed: &mut Vec<RemovedItem>) -> Result<(), Error> {
        let first = |space| self.state.keys::<Digest>(&KeyBuilder::new(space).repository(repository).build(), None, 1);
        if let Some(manifest) = first(Space::Manifests)?.pop() {
            let deletion = Deletion { period_ms: 0, ..self.deletion(repository)? };
            self.erase_manifest(repository, &manifest, &deletion, removed).map(drop)
        } else if let Some(blob) = first(Space::BlobEntries)?.pop() {
            self.erase_idle_blob(repository, &blob, removed).map(drop)
        } else {
            self.erase_empty_repository(repository)
        }
    }

    pub(super) fn report_gone(&mut self, repository: &RepositoryName, tag: &Tag) -> Result<(), ApplyError> {
        let upstream = self.state.cache_of(repository.as_str())?.and_then(|(_, row)| row.upstream);
        let name = upstream.ok_or(RemoteRefusal::OutOfScope)?;
        let digest = self.state.tag(repository, tag)?.ok_or(Refusal::UnknownManifest)?.digest;
        let event = EventData::for_content(Kind::UpstreamTagGone, repository, &digest);
        self.events.push(EventData { tag: Some(tag.clone()), name, ..event });
        Ok(())
    }
}
