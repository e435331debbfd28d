//! Splits listings into pages that fit in one response, and decodes the cursors of long scans.

use domain::limits::PAGE_ROWS_MAX;
use serde::de::DeserializeOwned;

use crate::Error;

/// The largest kind of item, a policy, is smaller than 8 KiB.
pub(crate) const PAGE_ITEMS: usize = 400;
const PAGE_ROWS_DEFAULT: usize = 100;

/// The size of a page, for a request's `limit`.
pub(crate) fn page_limit(limit: u32) -> Result<usize, Error> {
    match limit as usize {
        0 => Ok(PAGE_ROWS_DEFAULT),
        limit @ ..=PAGE_ROWS_MAX => Ok(limit),
        _ => Err(Error::invalid(format!("the limit is above {PAGE_ROWS_MAX}"), "request smaller pages")),
    }
}

pub(crate) fn unknown_cursor() -> Error {
    Error::not_found("`after` names no page", "pass the `next` of the previous page")
}

/// The items that follow the cursor `after`, and the cursor of the next page. `sorted` is in the order of `key`, which
/// is never empty.
pub(crate) fn page_after<T>(
    sorted: impl IntoIterator<Item = T>,
    after: &str,
    limit: u32,
    key: impl Fn(&T) -> String,
) -> Result<(Vec<T>, Option<String>), Error> {
    let limit = page_limit(limit)?;
    let mut page = Vec::from_iter(sorted.into_iter().filter(|item| key(item).as_str() > after).take(limit + 1));
    let next = (page.len() > limit).then(|| key(&page[limit - 1]));
    page.truncate(limit);
    Ok((page, next))
}

/// Empty input starts a new scan.
pub(crate) fn decode_cursor<T: Default + DeserializeOwned>(raw: &[u8]) -> Result<T, Error> {
    let cursor = if raw.is_empty() { Ok(T::default()) } else { serde_json::from_slice(raw) };
    cursor.map_err(|_| Error::invalid("invalid scan cursor", "run the command again"))
}

/// Reduces `items` to the page that begins at the key `from`. Returns the key of the next page, or "" on the last page.
/// Clients that do not paginate send no `from`, and get all items.
pub(crate) fn keep_page<T>(items: &mut Vec<T>, from: Option<&str>, key: impl Fn(&T) -> &str) -> String {
    let Some(from) = from else { return String::new() };
    items.retain(|item| key(item) >= from);
    items.sort_by(|left, right| key(left).cmp(key(right)));
    let next = items.get(PAGE_ITEMS).map(|item| key(item).to_owned());
    items.truncate(PAGE_ITEMS);
    next.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_hold_every_item_once() {
        let all: Vec<String> = (0..2 * PAGE_ITEMS).map(|length| "a".repeat(length)).collect();
        let (mut first, mut second, mut unpaged) = (all.clone(), all.iter().rev().cloned().collect(), all.clone());
        let next = keep_page(&mut first, Some(""), String::as_str);
        assert_eq!(keep_page(&mut second, Some(&next), String::as_str), "");
        assert_eq!(keep_page(&mut unpaged, None, String::as_str), "");
        assert_eq!((first.len(), &[first, second].concat(), &unpaged), (PAGE_ITEMS, &all, &all));
    }
}
