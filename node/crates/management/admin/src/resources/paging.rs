//! Pages of listings. A cursor is the key of the last item, so it is valid in every region and never expires.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const PAGE_ITEMS: u32 = 100;
pub const PAGE_ITEMS_MAX: u32 = 1000;

pub fn page_size(limit: Option<u32>) -> usize {
    limit.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_ITEMS_MAX) as usize
}

/// Selects a page of a listing that is sorted by name.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct Listing {
    /// Only names that contain this text, ignoring case.
    pub q: Option<String>,
    pub after: Option<String>,
    pub limit: Option<u32>,
}

impl Listing {
    /// No item of the page sorts before this.
    pub(crate) fn start(&self) -> &str {
        self.after.as_deref().unwrap_or_default()
    }

    pub(crate) fn page<T>(&self, sorted: impl IntoIterator<Item = T>, name: impl Fn(&T) -> String) -> Page<T> {
        let text = self.q.as_deref().unwrap_or_default().to_lowercase();
        let matching = sorted.into_iter().filter(|item| name(item).to_lowercase().contains(&text));
        Page::of(matching, self.after.as_deref(), self.limit, &name)
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The value of `after` that gives the next page. Null on the last page.
    pub next: Option<String>,
}

impl<T> Page<T> {
    /// Cuts a page from items that are sorted by `key`. Hidden items must have been removed already.
    pub fn of(
        sorted: impl IntoIterator<Item = T>,
        after: Option<&str>,
        limit: Option<u32>,
        key: impl Fn(&T) -> String,
    ) -> Page<T> {
        let mut rest = sorted.into_iter().skip_while(|item| after.is_some_and(|after| key(item).as_str() <= after));
        let items: Vec<T> = rest.by_ref().take(page_size(limit)).collect();
        Page { next: rest.next().and(items.last()).map(&key), items }
    }

    pub fn try_map<U, E>(self, convert: impl FnMut(T) -> Result<U, E>) -> Result<Page<U>, E> {
        Ok(Page { items: self.items.into_iter().map(convert).collect::<Result<_, _>>()?, next: self.next })
    }
}

/// The input of an operation without parameters.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
pub struct NoInput {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_last_page_has_no_cursor() {
        let page = |after| Page::of(["a", "b", "c", "d"], after, Some(2), ToString::to_string);
        assert_eq!(page(None).next.as_deref(), Some("b"));
        assert_eq!((page(Some("b")).items, page(Some("b")).next), (vec!["c", "d"], None));
    }
}
