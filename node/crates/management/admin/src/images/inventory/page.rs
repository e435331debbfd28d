//! Cursors, page sizes and the other arguments of listings.
//!
//! A cursor is the sort key of the last item returned. It is valid in every region, and names nothing that is hidden.

use domain::digest::{decode_hex_bytes, encode_hex};
use itertools::Itertools as _;

use crate::error::Error;
use crate::paging::{page_limit, unknown_cursor};
use crate::parse::parse_repository;

/// Enough for the longest repository name with a digest.
pub const QUERY_CHARS_MAX: usize = 400;
const CURSOR_BYTES_MAX: usize = 1024;

/// Sorts by rank, then by repository or prefix, and then by tag or digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortKey<'a>(pub(super) u64, pub(super) &'a str, pub(super) &'a [u8]);

impl SortKey<'_> {
    pub(super) fn to_cursor(self) -> String {
        format!("{:x}-{}-{}", self.0, encode_hex(self.1.as_bytes()), encode_hex(self.2))
    }
}

pub(super) struct Page<'a, T> {
    pub(super) items: Vec<(SortKey<'a>, T)>,
    pub(super) total: u64,
    pub(super) next: Option<String>,
}

pub(super) struct PageRequest {
    after: Option<(u64, String, Vec<u8>)>,
    pub(super) limit: usize,
}

impl PageRequest {
    pub(super) fn parse(cursor: &str, limit: u32) -> Result<Self, Error> {
        let limit = page_limit(limit)?;
        let decode = || {
            let (rank, name, item) = cursor.split('-').collect_tuple().filter(|_| cursor.len() <= CURSOR_BYTES_MAX)?;
            let name = String::from_utf8(decode_hex_bytes(name)?).ok()?;
            Some((u64::from_str_radix(rank, 16).ok()?, name, decode_hex_bytes(item)?))
        };
        let after = if cursor.is_empty() { None } else { Some(decode().ok_or_else(unknown_cursor)?) };
        Ok(PageRequest { after, limit })
    }

    /// A request for this many pages.
    pub(super) fn times(&self, pages: usize) -> Self {
        PageRequest { after: self.after.clone(), limit: self.limit * pages }
    }

    fn after(&self) -> Option<SortKey<'_>> {
        self.after.as_ref().map(|(rank, name, item)| SortKey(*rank, name, item))
    }

    pub(super) fn selector<'a, T>(&self) -> Selector<'_, 'a, T> {
        Selector { after: self.after(), limit: self.limit, before: None, items: Vec::new(), total: 0 }
    }

    pub(super) fn select<'a, T>(&self, items: impl Iterator<Item = (SortKey<'a>, T)>) -> Page<'a, T> {
        let mut selector = self.selector();
        items.for_each(|(key, item)| selector.offer(key, item));
        selector.finish()
    }
}

/// Picks a page from items in any order, in linear time and with memory for two pages.
pub(super) struct Selector<'request, 'a, T> {
    after: Option<SortKey<'request>>,
    limit: usize,
    /// The lowest key that is known to be beyond the page.
    before: Option<SortKey<'a>>,
    items: Vec<(SortKey<'a>, T)>,
    total: u64,
}

impl<'a, T> Selector<'_, 'a, T> {
    pub(super) fn offer(&mut self, key: SortKey<'a>, item: T) {
        self.total += 1;
        if self.before.is_none_or(|before| key < before) && self.after.is_none_or(|after| key > after) {
            self.items.push((key, item));
            if self.items.len() > 2 * self.limit {
                self.before = Some(self.items.select_nth_unstable_by_key(self.limit, |(key, _)| *key).1.0);
                self.items.truncate(self.limit);
            }
        }
    }

    pub(super) fn finish(self) -> Page<'a, T> {
        let Selector { limit, before, mut items, total, .. } = self;
        items.sort_unstable_by_key(|(key, _)| *key);
        let next = (before.is_some() || items.len() > limit).then(|| items[limit - 1].0.to_cursor());
        items.truncate(limit);
        Page { items, total, next }
    }
}

/// Accepts a trailing slash. The empty prefix covers all repositories.
pub(crate) fn parse_prefix(text: &str) -> Result<String, Error> {
    match text.strip_suffix('/').unwrap_or(text) {
        "" => Ok(String::new()),
        prefix => Ok(parse_repository(prefix)?.to_string()),
    }
}

/// Returns the text to search for, in lower case.
pub(super) fn parse_query(text: &str) -> Result<String, Error> {
    if text.chars().count() > QUERY_CHARS_MAX {
        let message = format!("the search text is longer than {QUERY_CHARS_MAX} characters");
        return Err(Error::invalid(message, "shorten it"));
    }
    Ok(text.trim().to_ascii_lowercase())
}

/// Checks that an optional argument is one of `choices`.
pub(super) fn check_choice(name: &str, value: &str, choices: &[&str]) -> Result<(), Error> {
    if value.is_empty() || choices.contains(&value) {
        return Ok(());
    }
    Err(Error::invalid(format!("the value of `{name}` is unknown"), format!("use one of: {}", choices.join(", "))))
}

/// True if `name` contains the lower-case `query`, ignoring case.
pub(super) fn is_match(name: &str, query: &str) -> bool {
    let Some(first) = query.bytes().next() else { return true };
    let mut windows = name.as_bytes().windows(query.len());
    windows.any(|window| window[0].to_ascii_lowercase() == first && window.eq_ignore_ascii_case(query.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_hold_every_item_once_in_order() {
        let keys = [SortKey(2, "a", b""), SortKey(1, "b", b"y"), SortKey(1, "b", b"x"), SortKey(u64::MAX, "", b"-")];
        for limit in 1..=5 {
            let (mut cursor, mut listed) = (Some(String::new()), Vec::new());
            while let Some(after) = cursor {
                let page = PageRequest::parse(&after, limit).unwrap().select(keys.into_iter().zip(0..));
                assert_eq!((page.total, page.items.is_empty()), (4, false));
                listed.extend(page.items.iter().map(|(_, position)| *position));
                cursor = page.next;
            }
            assert_eq!(listed, [2, 1, 0, 3]);
        }
    }

    #[test]
    fn malformed_cursor_is_refused() {
        for cursor in ["x", "1-ff-", "1--0", "1---", "é--", "1-é-"] {
            assert!(PageRequest::parse(cursor, 0).is_err(), "{cursor}");
        }
    }
}
