//! Tag lists and referrers: the source's list, merged with what this cluster stores, without what it has deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use boxed::boxed;
use domain::{Reference, RepositoryName, Tag};
use registry::listing::{self, Page, PageRequest};
use registry::read::blocking;
use registry::referrers::{self, ReferrersQuery};
use registry::{AsOf, ReadOptions};
use runtime::clock;
use state::{View, view};

use super::{Error, Handle, Served, Warning};
use crate::answer::{Answer, Found, Mode, Query};
use crate::health::increment;
use crate::source::Source;

/// Pages after the first reuse an expired list for this long, instead of downloading all of it again.
const PAGING_GRACE: Duration = Duration::from_mins(1);
/// The first download of a tag list gets this many timeouts, because the stored tags may be a small part of it.
const FIRST_LIST_TIMEOUTS: u32 = 3;

impl Handle {
    #[boxed]
    pub async fn tags(
        &self,
        repository: &RepositoryName,
        page: PageRequest,
        options: ReadOptions,
    ) -> Result<Served<Page<String>>, Error> {
        if self.confirmed_source(repository).await?.is_none() {
            let result = self.registry.metadata().tags(repository, page.clone(), options).await;
            // The read may have applied the entry that adds a source.
            if self.confirmed_source(repository).await?.is_none() {
                return Ok(result?.into());
            }
        }
        // The read comes first, because it may apply an entry that changes or removes the source.
        let is_stored = self.registry.manifests().view(repository, options).await?.repository(repository)?.is_some();
        let Some(source) = self.confirmed_source(repository).await? else {
            return Ok(self.registry.metadata().tags(repository, page, options).await?.into());
        };
        let answer = self.list(&source, Query::Tags, is_stored, page.last.is_some()).await;
        let warning = warning(&source, &answer);
        let remote = match (answer.found, answer.failure) {
            (Found::Tags(tags), _) => tags,
            _ if is_stored => [].into(),
            (_, Some(failure)) => return Err(failure.into()),
            (_, None) => return Ok(self.registry.metadata().tags(repository, page, options).await?.into()),
        };
        let view = self.registry.manifests().view(repository, options).await?;
        let remote = if source.is_detached(&view)? { [].into() } else { remote };
        let (needs_quorum, wanted) = (is_unconfirmed(&source, &view), page.clone());
        let mut value =
            blocking(move || tag_page(&view, &source, &remote, lists_stored(&source, warning), &wanted)).await??;
        if needs_quorum && value.rows.is_empty() {
            value = self.registry.metadata().tags(repository, page, options).await?;
        }
        Ok(Served { value, warning })
    }

    #[boxed]
    pub async fn referrers(
        &self,
        query: ReferrersQuery,
        options: ReadOptions,
    ) -> Result<Served<referrers::Page>, Error> {
        if self.confirmed_source(&query.repository).await?.is_none() {
            let page = self.registry.metadata().referrers(query.clone(), options).await?;
            if self.confirmed_source(&query.repository).await?.is_none() {
                return Ok(page.into());
            }
        }
        let is_attached = has_attachments(&self.registry.manifests().view(&query.repository, options).await?, &query)?;
        let Some(source) = self.confirmed_source(&query.repository).await? else {
            return Ok(self.registry.metadata().referrers(query, options).await?.into());
        };
        // Clients probe this API before they push a referrer, so a dead source of a cut-over must not fail it.
        let is_stored = source.is_fallback() || is_attached;
        let answer = self.list(&source, Query::Referrers(query.subject), is_stored, query.last.is_some()).await;
        let warning = warning(&source, &answer);
        let remote = match (answer.found, answer.failure) {
            (Found::Referrers(rows), _) => rows,
            (_, Some(failure)) if !is_stored => return Err(failure.into()),
            _ => [].into(),
        };
        let view = self.registry.manifests().view(&query.repository, options).await?;
        let remote = if source.is_detached(&view)? { [].into() } else { remote };
        let confirmation = is_unconfirmed(&source, &view).then(|| query.clone());
        let read = move || {
            let mut rows = Vec::new();
            for row in remote.iter().filter(|row| query.selects(row)) {
                if rows.len() > query.limit() {
                    break;
                }
                if !source.is_overridden(&view, &Reference::Digest(row.digest))? {
                    rows.push(row.clone());
                }
            }
            referrers::merged_page(&view, &query, rows, lists_stored(&source, warning))
        };
        let mut value = blocking(read).await??;
        if let Some(query) = confirmation.filter(|_| value.rows.is_empty() && value.next.is_none()) {
            value = self.registry.metadata().referrers(query, options).await?;
        }
        Ok(Served { value, warning })
    }

    async fn list(&self, source: &Source, query: Query, is_stored: bool, is_later_page: bool) -> Answer {
        let earlier = self.lookups.last_answer(source, &query);
        let timeout = source.remote.settings.timeout();
        let timeout = match earlier.filter(|answer| matches!(answer.found, Found::Tags(_) | Found::Referrers(_))) {
            Some(answer) if is_later_page && clock::now() < answer.expires + PAGING_GRACE => return answer,
            Some(_) => Some(timeout),
            None if query == Query::Tags => is_stored.then_some(timeout * FIRST_LIST_TIMEOUTS),
            None => is_stored.then_some(timeout),
        };
        let answer = self.lookups.ask(source, &query, Mode::Cached, timeout).await;
        if answer.failure.is_some() && timeout.is_some() {
            increment(&source.remote.stats.stale);
        }
        answer
    }
}

fn warning(source: &Source, answer: &Answer) -> Option<Warning> {
    if answer.failure.is_some() {
        return Some(Warning::Stale);
    }
    (answer.found == Found::Missing && !source.is_fallback()).then_some(Warning::Gone)
}

/// Clients push here during a cut-over, so only a linearizable read can show that a list is empty.
fn is_unconfirmed(source: &Source, view: &View) -> bool {
    source.is_fallback() && view.freshness() != view::Freshness::Linearizable
}

/// With `--gone follow`, a current list from the upstream is complete.
fn lists_stored(source: &Source, warning: Option<Warning>) -> bool {
    !source.remote.settings.follows_deletions || warning == Some(Warning::Stale)
}

/// True if a referrer or a signature tag of the subject is stored. Otherwise an empty list would claim that the image
/// is unsigned, which only the upstream knows.
fn has_attachments(view: &View, query: &ReferrersQuery) -> Result<bool, view::Error> {
    Ok(view.referrers(&query.repository, &query.subject, None)?.next().is_some()
        || !view.attached_tags(&query.repository, &query.subject, 1)?.is_empty())
}

fn tag_page(
    view: &View,
    source: &Source,
    remote: &[Tag],
    lists_stored: bool,
    page: &PageRequest,
) -> Result<Page<String>, view::Error> {
    let (last, limit) = (page.last.as_deref(), page.limit());
    let mut tags = BTreeSet::new();
    for tag in &remote[remote.partition_point(|tag| Some(tag.as_str()) <= last)..] {
        if tags.len() > limit {
            break;
        }
        if !source.is_overridden(view, &Reference::Tag(tag.clone()))? {
            tags.insert(tag.to_string());
        }
    }
    if lists_stored {
        tags.extend(view.tags(&source.repository, last, limit + 1)?.into_iter().map(|(tag, _)| tag.to_string()));
    }
    let (rows, has_more) = listing::truncate_page(Vec::from_iter(tags), limit);
    Ok(Page { rows, has_more, as_of: AsOf::from_view(view) })
}
