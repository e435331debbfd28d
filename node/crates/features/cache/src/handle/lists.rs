//! Tag lists and referrers: the source's list, merged with what this cluster stores, without what it has deleted.
//!
//! Clients treat a list as complete. So the stored entries alone are served only while the source is failing, with a
//! warning, and never as the tags of a cached repository.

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
use crate::lookup::COLD_WAIT;
use crate::source::Source;

/// Pages after the first reuse an expired list for this long, instead of downloading all of it again.
const PAGING_GRACE: Duration = Duration::from_mins(1);
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(100);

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
        // An import has copied the source's tags, whereas a cache holds only those that were pulled.
        let may_be_partial = is_stored && source.is_fallback();
        let answer = self.list(&source, Query::Tags, may_be_partial, page.last.is_some()).await?;
        let warning = warning(&source, &answer);
        let remote = match answer.found {
            Found::Tags(tags) => tags,
            _ if is_stored => [].into(),
            _ => return Ok(self.registry.metadata().tags(repository, page, options).await?.into()),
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
        let may_be_partial = source.is_fallback() || is_attached;
        let answer = self.list(&source, Query::Referrers(query.subject), may_be_partial, query.last.is_some()).await?;
        let warning = warning(&source, &answer);
        let remote = match answer.found {
            Found::Referrers(rows) => rows,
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

    /// Fails if the source's list is unknown, unless `may_be_partial` and the source is failing.
    async fn list(
        &self,
        source: &Source,
        query: Query,
        may_be_partial: bool,
        is_later_page: bool,
    ) -> Result<Answer, Error> {
        let is_saved = query == Query::Tags && !source.is_fallback();
        if is_saved {
            self.lookups.load_tags(source).await;
        }
        let earlier = self.lookups.last_answer(source, &query);
        let mut answer = match earlier.filter(has_list) {
            Some(answer) if is_later_page && clock::now() < answer.expires + PAGING_GRACE => return Ok(answer),
            Some(_) => self.lookups.ask(source, &query, Mode::Cached, Some(source.remote.settings.timeout())).await,
            None if may_be_partial => self.ask_while_healthy(source, &query).await,
            None => self.lookups.ask(source, &query, Mode::Cached, None).await,
        };
        if is_saved && answer.found == Found::Unknown {
            answer.found = Box::pin(self.lookups.fetch_saved_tags(source)).await.unwrap_or(Found::Unknown);
        }
        if let Some(failure) = &answer.failure {
            let is_only_slow = *failure == source.timeout_failure() && !is_failing(source);
            if !has_list(&answer) && (!may_be_partial || is_only_slow) {
                return Err(failure.clone().into());
            }
            increment(&source.remote.stats.stale);
        }
        Ok(answer)
    }

    /// Waits for a slow source, but not for one that is down.
    async fn ask_while_healthy(&self, source: &Source, query: &Query) -> Answer {
        let outage = async {
            tokio::time::sleep(source.remote.settings.timeout()).await;
            // This starts a health check.
            let failure = source.record_timeout();
            while !is_failing(source) {
                tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
            }
            Answer::failed(failure)
        };
        tokio::select! {
            answer = self.lookups.ask(source, query, Mode::Cached, Some(COLD_WAIT)) => answer,
            answer = outage => answer,
        }
    }
}

fn has_list(answer: &Answer) -> bool {
    matches!(answer.found, Found::Tags(_) | Found::Referrers(_))
}

fn is_failing(source: &Source) -> bool {
    source.backing_off().is_some() || source.remote.health.lock().condition.is_some()
}

fn warning(source: &Source, answer: &Answer) -> Option<Warning> {
    if answer.failure.is_some() {
        return Some(if has_list(answer) { Warning::Stale } else { Warning::Partial });
    }
    (answer.found == Found::Missing && !source.is_fallback()).then_some(Warning::Gone)
}

/// Clients push here during a cut-over, so only a linearizable read can show that a list is empty.
fn is_unconfirmed(source: &Source, view: &View) -> bool {
    source.is_fallback() && view.freshness() != view::Freshness::Linearizable
}

/// With `--gone follow`, a current list from the upstream is complete.
fn lists_stored(source: &Source, warning: Option<Warning>) -> bool {
    !source.remote.settings.follows_deletions || matches!(warning, Some(Warning::Stale | Warning::Partial))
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
