//! The referrers API. Merges stored referrers with those that older clients listed in an index under the fallback tag.

use std::collections::BTreeMap;

use boxed::boxed;
use domain::limits::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use domain::reference::is_referrers_list;
use domain::reference::referrers_tag;
use domain::{Digest, RepositoryName, manifest};
use state::rows::Referrer;
use state::scope::ReadTarget;
use state::{View, view};

use crate::fault::{AsOf, ReadFault};
use crate::read::{MetadataClient, ReadOptions};

/// A page ends after the artifact type filter has skipped this many bytes. The next page continues from there.
const SKIPPED_BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferrersQuery {
    pub repository: RepositoryName,
    pub subject: Digest,
    /// Filters by artifact type, which for an image defaults to its config's media type.
    pub artifact_type: Option<String>,
    /// Start after this digest.
    pub last: Option<Digest>,
    /// The maximum page size.
    pub rows: Option<usize>,
}

impl ReferrersQuery {
    pub fn limit(&self) -> usize {
        self.rows.unwrap_or(PAGE_ROWS_MAX).min(PAGE_ROWS_MAX)
    }

    /// True if the row follows the cursor and passes the filter.
    pub fn selects(&self, row: &Referrer) -> bool {
        self.last.is_none_or(|last| row.digest > last)
            && (self.artifact_type.is_none() || self.artifact_type == row.artifact_type)
    }
}

/// A page of referrers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Sorted by digest. A filtered page can be empty even though another page follows.
    pub rows: Vec<Referrer>,
    /// The cursor for the next page. `None` on the last page.
    pub next: Option<Digest>,
    pub as_of: AsOf,
}

impl MetadataClient {
    /// Lists one page, bounded in rows and bytes. An empty result is confirmed by a linearizable read.
    #[boxed]
    pub async fn referrers(&self, query: ReferrersQuery, options: ReadOptions) -> Result<Page, ReadFault> {
        let repository = query.repository.clone();
        let find = move |view: &View| {
            let (rows, next) = read_page(view, &query, Vec::new(), true)?;
            Ok((!rows.is_empty() || next.is_some()).then_some((rows, next)))
        };
        let (found, as_of) = self.query_of(ReadTarget::Manifests(&repository), options, find).await?;
        let (rows, next) = found.unwrap_or_default();
        Ok(Page { rows, next, as_of })
    }
}

/// A page of another registry's referrers, with the stored ones if `lists_stored`. `remote` holds the first rows that
/// the query selects: one more than its limit, or all. Blocking.
pub fn merged_page(
    view: &View,
    query: &ReferrersQuery,
    remote: Vec<Referrer>,
    lists_stored: bool,
) -> Result<Page, view::Error> {
    let (rows, next) = read_page(view, query, remote, lists_stored)?;
    Ok(Page { rows, next, as_of: AsOf::from_view(view) })
}

/// Returns a page and the next cursor. Apart from skipped rows, it reads only one row more than it returns.
fn read_page(
    view: &View,
    query: &ReferrersQuery,
    remote: Vec<Referrer>,
    lists_stored: bool,
) -> Result<(Vec<Referrer>, Option<Digest>), view::Error> {
    let mut page = PageBuilder::new(query.limit());
    let mut fallback_entries = if lists_stored { read_fallback_index(view, query)? } else { BTreeMap::new() };
    fallback_entries.extend(remote.into_iter().map(|row| (row.digest, row)));
    for row in view.referrers(&query.repository, &query.subject, query.last.as_ref())?.take_while(|_| lists_stored) {
        let row = row?;
        // Merge in the fallback entries that sort earlier. A digest in both sources is listed once.
        while let Some(entry) = fallback_entries.first_entry().filter(|entry| *entry.key() < row.digest) {
            if !page.try_push(entry.remove()) {
                return Ok(page.finish_with_cursor());
            }
        }
        fallback_entries.remove(&row.digest);
        let is_listed = query.selects(&row) && !view.is_hidden_part(&query.repository, &row.digest)?;
        if !(if is_listed { page.try_push(row) } else { page.skip(&row) }) {
            return Ok(page.finish_with_cursor());
        }
    }
    for row in fallback_entries.into_values() {
        if !page.try_push(row) {
            return Ok(page.finish_with_cursor());
        }
    }
    Ok((page.rows, None))
}

struct PageBuilder {
    rows: Vec<Referrer>,
    bytes: usize,
    limit: usize,
    skipped_bytes: usize,
    /// The last digest that was added or skipped.
    last: Option<Digest>,
}

impl PageBuilder {
    fn new(limit: usize) -> Self {
        PageBuilder { rows: Vec::new(), bytes: 0, limit, skipped_bytes: 0, last: None }
    }

    /// Returns `false` if the page is full. The first row is exempt from the byte limit.
    fn try_push(&mut self, row: Referrer) -> bool {
        let bytes = json_size_bound(&row);
        if self.rows.len() >= self.limit || (!self.rows.is_empty() && self.bytes + bytes > PAGE_BYTES_MAX) {
            return false;
        }
        self.bytes += bytes;
        self.last = Some(row.digest);
        self.rows.push(row);
        true
    }

    /// Counts a filtered-out row. Returns `false` once the page has skipped too many bytes.
    fn skip(&mut self, row: &Referrer) -> bool {
        self.skipped_bytes += json_size_bound(row);
        self.last = Some(row.digest);
        self.skipped_bytes <= SKIPPED_BYTES_MAX
    }

    /// Returns the rows and the next cursor. A request for zero rows gets no cursor.
    fn finish_with_cursor(self) -> (Vec<Referrer>, Option<Digest>) {
        (self.rows, self.last.filter(|_| self.limit > 0))
    }
}

/// An upper bound for a row's size as JSON. A control character can become a six-byte escape. Annotations are already
/// JSON.
fn json_size_bound(row: &Referrer) -> usize {
    let text = |text: &str| text.len() + text.bytes().filter(|byte| *byte < 0x20).count() * 5 + quotes(text) + 8;
    let annotations = row.annotations.as_ref().map_or(0, String::len);
    300 + text(&row.media_type) + row.artifact_type.as_deref().map_or(0, text) + annotations
}

fn quotes(text: &str) -> usize {
    text.bytes().filter(|byte| matches!(byte, b'"' | b'\\')).count()
}

/// The entries of the index under the subject's fallback tag that still exist in the repository. See OCI
/// distribution-spec, "Referrers Tag Schema" and "Enabling the Referrers API".
fn read_fallback_index(view: &View, query: &ReferrersQuery) -> Result<BTreeMap<Digest, Referrer>, view::Error> {
    let mut fallback_entries = BTreeMap::new();
    let tag = referrers_tag(&query.subject);
    let Some(row) = view.tag(&query.repository, &tag)? else { return Ok(fallback_entries) };
    let index = view.manifest_body(&query.repository, &row.digest)?;
    let Some(index) = index.filter(|index| is_referrers_list(index, &row.digest, &[tag])) else {
        return Ok(fallback_entries);
    };
    let entries = distinct(manifest::index_entries(&index), query.last.as_ref());
    let limit = query.limit();
    for entry in entries.into_values() {
        // Each entry costs a lookup, and one extra entry is enough to show that another page follows.
        if fallback_entries.len() > limit {
            break;
        }
        // Skip manifests that were deleted after the index was pushed.
        let Some(stored) = view.manifest(&query.repository, &entry.digest)? else { continue };
        // The manifest's own artifact type takes precedence over the index entry's.
        let artifact_type = stored.artifact_type.or_else(|| entry.artifact_type.clone());
        if query.artifact_type.is_some() && query.artifact_type != artifact_type {
            continue;
        }
        let manifest::IndexEntry { digest, media_type, size, artifact_type: _, annotations } = entry;
        let annotations = annotations.map(|range| String::from_utf8_lossy(&index[range]).into_owned());
        fallback_entries.insert(digest, Referrer { digest, media_type, size, artifact_type, annotations });
    }
    Ok(fallback_entries)
}

/// Sorts and deduplicates the entries after `last`. An index may repeat a digest thousands of times.
fn distinct(
    entries: impl IntoIterator<Item = manifest::IndexEntry>,
    last: Option<&Digest>,
) -> BTreeMap<Digest, manifest::IndexEntry> {
    let mut distinct = BTreeMap::new();
    for entry in entries {
        if last.is_none_or(|last| entry.digest > *last) {
            distinct.entry(entry.digest).or_insert(entry);
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(byte: u8, annotation: usize) -> Referrer {
        Referrer {
            digest: Digest::Sha256([byte; 32]),
            media_type: "application/x".to_owned(),
            size: 1,
            artifact_type: None,
            annotations: Some("b".repeat(annotation)),
        }
    }

    #[test]
    fn page_is_bounded_but_first_row_always_fits() {
        let mut page = PageBuilder::new(3);
        assert!(page.try_push(row(1, PAGE_BYTES_MAX + 1)));
        assert!(!page.try_push(row(2, 1)));
        let mut page = PageBuilder::new(2);
        assert!(page.try_push(row(1, 1)) && page.try_push(row(2, 1)) && !page.try_push(row(3, 1)));
        let mut page = PageBuilder::new(10);
        assert!(page.try_push(row(1, PAGE_BYTES_MAX / 2)) && !page.try_push(row(2, PAGE_BYTES_MAX / 2)));
        assert_eq!(page.finish_with_cursor().1, Some(Digest::Sha256([1; 32])));
    }

    #[test]
    fn page_ends_with_cursor_at_skip_limit() {
        let large = SKIPPED_BYTES_MAX / 3;
        let mut page = PageBuilder::new(1);
        assert!(page.skip(&row(1, large)) && page.skip(&row(2, large)) && !page.skip(&row(3, large)));
        assert_eq!(page.finish_with_cursor(), (Vec::new(), Some(Digest::Sha256([3; 32]))));
        let mut none = PageBuilder::new(0);
        assert!(none.skip(&row(1, 1)) && !none.try_push(row(2, 1)));
        assert_eq!(none.finish_with_cursor(), (Vec::new(), None));
    }

    #[test]
    fn duplicate_entries_are_listed_once() {
        let entry = |byte: u8, size: u64| manifest::IndexEntry {
            digest: Digest::Sha256([byte; 32]),
            media_type: "application/x".to_owned(),
            size,
            artifact_type: None,
            annotations: None,
        };
        let entries = || [entry(3, 1), entry(1, 2), entry(3, 3), entry(2, 4), entry(1, 5)];
        let sizes =
            |last: Option<&Digest>| distinct(entries(), last).values().map(|entry| entry.size).collect::<Vec<_>>();
        assert_eq!(sizes(None), [2, 4, 1]);
        assert_eq!(sizes(Some(&Digest::Sha256([2; 32]))), [1]);
    }

    #[test]
    fn the_estimate_covers_escapes() {
        let row = Referrer { artifact_type: Some("\u{1}\"\\\n".repeat(100)), ..row(1, 0) };
        let text = serde_json::to_string(&row.artifact_type).expect("json");
        assert!(json_size_bound(&row) >= text.len());
    }

    #[test]
    fn fallback_tags_follow_the_specification() {
        let short = referrers_tag(&Digest::Sha256([0xab; 32]));
        assert_eq!(short.as_str(), format!("sha256-{}", "ab".repeat(32)));
        let long = referrers_tag(&Digest::Sha512([0xab; 64]));
        assert_eq!(long.as_str(), format!("sha512-{}", "ab".repeat(32)));
    }
}
