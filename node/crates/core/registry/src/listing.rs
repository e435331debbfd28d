//! Paginated lists of tags and repositories.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use boxed::boxed;
use domain::limits::{NAMES_PER_PAGE_MAX, PAGE_ROWS_MAX};
use domain::{RepositoryName, Revision};
use state::View;
use state::scope::ReadTarget;

use crate::fault::{AsOf, ReadFault};
use crate::read::{LookupResult, MetadataClient, ReadOptions};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Confirmed by a linearizable read at `revision`. HTTP 404 NAME_UNKNOWN.
    #[error("repository `{repository}` is not known")]
    UnknownRepository { repository: RepositoryName, revision: Revision },
    #[error(transparent)]
    Read(#[from] ReadFault),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageRequest {
    /// The page size, by default [`PAGE_ROWS_MAX`].
    pub rows: Option<usize>,
    /// Start after this name, in byte order.
    pub last: Option<String>,
}

impl PageRequest {
    pub fn limit(&self) -> usize {
        // Security control: page-size-limit
        self.rows.unwrap_or(PAGE_ROWS_MAX).min(NAMES_PER_PAGE_MAX)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub rows: Vec<T>,
    pub has_more: bool,
    pub as_of: AsOf,
}

impl<T> Page<T> {
    /// The minimum revision for the next page, so that pagination never goes back in time.
    pub fn revision(&self) -> Revision {
        self.as_of.revision
    }
}

struct Tags {
    tags: Vec<String>,
    repository_exists: bool,
}

impl LookupResult for Tags {
    /// An empty list is a negative result, even if the repository exists.
    fn is_positive(&self) -> bool {
        !self.tags.is_empty()
    }
}

/// Truncates a read of `limit + 1` rows to one page. Also returns whether another page follows.
pub fn truncate_page<T>(mut rows: Vec<T>, limit: usize) -> (Vec<T>, bool) {
    let has_more = rows.len() > limit && limit > 0;
    rows.truncate(limit);
    (rows, has_more)
}

impl MetadataClient {
    #[boxed]
    pub async fn tags(
        &self,
        repository: &RepositoryName,
        page: PageRequest,
        options: ReadOptions,
    ) -> Result<Page<String>, Error> {
        let (name, limit) = (repository.clone(), page.limit());
        let find = move |view: &View| {
            let tags = view.tags(&name, page.last.as_deref(), limit.saturating_add(1))?;
            let tags: Vec<String> = tags.into_iter().map(|(tag, _)| tag.as_str().to_owned()).collect();
            let repository_exists = !tags.is_empty() || view.repository(&name)?.is_some();
            Ok(Tags { tags, repository_exists })
        };
        let (Tags { tags, repository_exists }, as_of) =
            self.query_of(ReadTarget::Manifests(repository), options, find).await?;
        if !repository_exists {
            return Err(Error::UnknownRepository { repository: repository.clone(), revision: as_of.revision });
        }
        let (rows, has_more) = truncate_page(tags, limit);
        Ok(Page { rows, has_more, as_of })
    }

    /// Lists all repositories, or only those under `prefixes`.
    #[boxed]
    pub async fn catalog(
        &self,
        prefixes: Option<BTreeSet<String>>,
        page: PageRequest,
        options: ReadOptions,
    ) -> Result<Page<String>, Error> {
        let limit = page.limit();
        let find = move |view: &View| {
            let (last, rows) = (page.last.as_deref(), limit.saturating_add(1));
            let names = match &prefixes {
                Some(prefixes) => {
                    merge_prefixes(prefixes, last, rows, |prefix, last| view.next_repository_under(prefix, last))?
                }
                None => view.repositories(last, rows)?,
            };
            let names: Vec<String> = names.into_iter().map(|name| name.as_str().to_owned()).collect();
            Ok((!names.is_empty()).then_some(names))
        };
        let (names, as_of) = self.query_of(ReadTarget::Catalog, options, find).await?;
        let (rows, has_more) = truncate_page(names.unwrap_or_default(), limit);
        Ok(Page { rows, has_more, as_of })
    }
}

/// Merges the repositories under `prefixes` that sort after `last`, in byte order. `next` returns the next repository
/// under one prefix.
pub(crate) fn merge_prefixes<E>(
    prefixes: &BTreeSet<String>,
    last: Option<&str>,
    limit: usize,
    next: impl Fn(&str, Option<&str>) -> Result<Option<RepositoryName>, E>,
) -> Result<Vec<RepositoryName>, E> {
    let mut heap = BinaryHeap::new();
    for prefix in prefixes {
        let first = next(prefix, last.filter(|last| *last >= prefix.as_str()))?;
        heap.extend(first.map(|name| Reverse((name, prefix))));
    }
    let mut rows: Vec<RepositoryName> = Vec::new();
    while rows.len() < limit {
        let Some(Reverse((name, prefix))) = heap.pop() else { break };
        heap.extend(next(prefix, Some(name.as_str()))?.map(|name| Reverse((name, prefix))));
        // Nested prefixes produce duplicates.
        if rows.last() != Some(&name) {
            rows.push(name);
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_prefixes_are_sorted_and_distinct() {
        let all = ["a", "a-b", "a-b/x", "a/b", "a/b/c", "a/c", "a0", "b", "c/d"];
        let next = |prefix: &str, last: Option<&str>| {
            let parent = format!("{prefix}/");
            let fits = |name: &&&str| {
                (**name == prefix || prefix.is_empty() || name.starts_with(&parent))
                    && last.is_none_or(|last| **name > last)
            };
            Ok::<_, ()>(all.iter().find(fits).map(|name| RepositoryName::parse(name).expect("valid")))
        };
        let pages = |prefixes: &[&str], limit: usize| {
            let prefixes = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
            let mut found: Vec<String> = Vec::new();
            loop {
                let page = merge_prefixes(&prefixes, found.last().map(String::as_str), limit, next).expect("found");
                if page.is_empty() {
                    return found;
                }
                found.extend(page.iter().map(|name| name.as_str().to_owned()));
            }
        };
        for limit in [1, 2, 100] {
            assert_eq!(pages(&["a", "a/b", "c"], limit), ["a", "a/b", "a/b/c", "a/c", "c/d"]);
            assert_eq!(pages(&["a", "a-b", "b/none"], limit), ["a", "a-b", "a-b/x", "a/b", "a/b/c", "a/c"]);
            assert_eq!(pages(&["", "a"], limit), all);
            assert!(pages(&[], limit).is_empty());
        }
    }

    #[test]
    fn truncated_page_reports_more_rows() {
        assert_eq!(truncate_page(vec![1, 2, 3], 2), (vec![1, 2], true));
        assert_eq!(truncate_page(vec![1, 2], 2), (vec![1, 2], false));
        assert_eq!(truncate_page(vec![1], 0), (vec![], false));
        assert_eq!(truncate_page::<u8>(vec![], 5), (vec![], false));
    }

    #[test]
    fn page_size_is_clamped() {
        let limit = |rows| PageRequest { rows, last: None }.limit();
        assert_eq!([limit(None), limit(Some(0)), limit(Some(7)), limit(Some(900_000))], [1000, 0, 7, 100_000]);
    }
}
