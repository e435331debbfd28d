//! Lists the items of a full sync in pages: a repository's tags, then its manifests, then its deletions.
//!
//! A page continues with the next repository, so that small repositories share their round trips.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::{Digest, Reference, RepositoryName};
use state::rows::PushMirror;
use state::{View, view};

use crate::item::{Item, is_replicated};
use crate::progress::ScanPosition;

pub(crate) const PAGE_ITEMS_MAX: usize = 512;
pub(crate) const FIRST_PAGE_ITEMS: usize = 256;
const PAGE_ITEMS_MIN: usize = 64;
/// New pushes wait for the running page, so a page should not take longer.
const PAGE_TIME_MAX: Duration = Duration::from_secs(10);

/// The size of the page after one that has taken this long.
pub(crate) fn page_size(previous: Duration) -> usize {
    if previous > PAGE_TIME_MAX { PAGE_ITEMS_MIN } else { PAGE_ITEMS_MAX }
}

/// The repositories that a scan visits.
#[derive(Clone)]
pub(crate) enum Scope {
    Prefix,
    Only(BTreeSet<RepositoryName>),
}

/// The items of one list can run concurrently. The lists must run in the order of the fields.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) tags: Vec<Item>,
    pub(crate) manifests: Vec<Item>,
    pub(crate) deletions: Vec<Item>,
    /// `None` at the end of the scope.
    pub(crate) next: Option<ScanPosition>,
}

/// Up to `size` items after `position`.
pub(crate) fn page(
    view: &View,
    row: &PushMirror,
    scope: &Scope,
    position: ScanPosition,
    size: usize,
) -> Result<Page, view::Error> {
    let mut page = Page { next: Some(position), ..Page::default() };
    let mut left = size;
    while left > 0
        && let Some(position) = page.next.take()
    {
        let before = page.count();
        page.next = match position {
            ScanPosition::Start => next_repository(view, row, scope, None)?,
            ScanPosition::Repository(name) => next_repository(view, row, scope, Some(&name))?,
            ScanPosition::Tag { repository, last } => Some(page.add_tags(view, repository, last, left)?),
            ScanPosition::Manifest { repository, last } => Some(page.add_manifests(view, repository, last, left)?),
        };
        // A step without items counts too, because the repositories of a cache have none.
        left = left.saturating_sub((page.count() - before).max(1));
    }
    Ok(page)
}

impl Page {
    fn count(&self) -> usize {
        self.tags.len() + self.manifests.len() + self.deletions.len()
    }

    fn add_tags(
        &mut self,
        view: &View,
        repository: String,
        last: Option<String>,
        limit: usize,
    ) -> Result<ScanPosition, view::Error> {
        let Ok(name) = RepositoryName::parse(&repository) else { return Ok(ScanPosition::Repository(repository)) };
        let tags = view.tags(&name, last.as_deref(), limit)?;
        let next = match tags.get(limit - 1) {
            Some((tag, _)) => ScanPosition::Tag { repository, last: Some(tag.to_string()) },
            None => ScanPosition::Manifest { repository, last: None },
        };
        for (tag, _) in tags {
            self.tags.push(Item { repository: name.clone(), reference: Some(Reference::Tag(tag)) });
        }
        Ok(next)
    }

    fn add_manifests(
        &mut self,
        view: &View,
        repository: String,
        last: Option<String>,
        limit: usize,
    ) -> Result<ScanPosition, view::Error> {
        let Ok(name) = RepositoryName::parse(&repository) else { return Ok(ScanPosition::Repository(repository)) };
        let digests = view.manifests(&name, last.and_then(|last| Digest::parse(&last).ok()).as_ref(), limit)?;
        let hidden = view.hidden_parts(&name)?;
        for &digest in digests.iter().filter(|digest| !hidden.contains(*digest)) {
            self.manifests.push(Item { repository: name.clone(), reference: Some(Reference::Digest(digest)) });
        }
        if let Some(last) = digests.get(limit - 1) {
            return Ok(ScanPosition::Manifest { repository, last: Some(last.to_string()) });
        }
        self.deletions.push(Item { repository: name, reference: None });
        Ok(ScanPosition::Repository(repository))
    }
}

fn next_repository(
    view: &View,
    row: &PushMirror,
    scope: &Scope,
    last: Option<&str>,
) -> Result<Option<ScanPosition>, view::Error> {
    let name = match scope {
        Scope::Prefix => {
            // Only the mirror's records still name a deleted repository.
            let names = [view.next_repository_under(&row.prefix, last)?, view.next_sent_repository(&row.name, last)?];
            names.into_iter().flatten().min()
        }
        Scope::Only(names) => names.iter().find(|name| Some(name.as_str()) > last).cloned(),
    };
    let Some(name) = name else { return Ok(None) };
    Ok(Some(if is_replicated(&row.prefix, &view.upstreams()?, &name) {
        ScanPosition::Tag { repository: name.to_string(), last: None }
    } else {
        ScanPosition::Repository(name.to_string())
    }))
}
