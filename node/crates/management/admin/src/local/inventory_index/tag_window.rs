//! Keeps the next pages of a listing of tags, because selecting a page compares all tags of the repository.

use domain::Tag;

/// The pages that are selected together.
pub(crate) const WINDOW_PAGES: usize = 32;

/// What decides which tags a listing has, and their order.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct TagQuery {
    pub(crate) order: String,
    pub(crate) text: String,
    pub(crate) folds_attachments: bool,
}

/// Consecutive tags of a listing.
#[derive(Clone, Default)]
pub(crate) struct TagWindow {
    pub(crate) query: TagQuery,
    /// The cursor before the first tag.
    pub(crate) after: String,
    /// Each tag has its cursor.
    pub(crate) tags: Vec<(String, Tag)>,
    pub(crate) next: Option<String>,
    /// Both count the whole listing.
    pub(crate) total: u64,
    pub(crate) folded: u64,
}

impl TagWindow {
    /// Returns `None` unless the window has the whole page.
    pub(crate) fn page(&self, query: &TagQuery, after: &str, limit: usize) -> Option<TagWindow> {
        let start = if after == self.after { 0 } else { self.tags.iter().position(|(cursor, _)| cursor == after)? + 1 };
        let rest = &self.tags[start..];
        if *query != self.query || (rest.len() < limit && self.next.is_some()) {
            return None;
        }
        let tags = rest[..limit.min(rest.len())].to_vec();
        let has_more = rest.len() > limit || self.next.is_some();
        let next = tags.last().filter(|_| has_more).map(|(cursor, _)| cursor.clone());
        Some(TagWindow { query: query.clone(), after: after.to_owned(), tags, next, ..*self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_answers_only_for_its_query_and_for_pages_that_it_has_completely() {
        let tags = Vec::from(["b", "c", "d"].map(|name| (name.to_owned(), Tag::parse(name).unwrap())));
        let last = TagWindow { after: "a".to_owned(), tags, ..TagWindow::default() };
        let middle = TagWindow { next: Some("d".to_owned()), ..last.clone() };
        let page = |window: &TagWindow, after: &str| {
            window.page(&TagQuery::default(), after, 2).map(|page| (page.tags.len(), page.next.unwrap_or_default()))
        };
        assert_eq!(page(&last, "a"), Some((2, "c".to_owned())));
        assert_eq!(page(&last, "b"), Some((2, String::new())));
        assert_eq!(page(&last, "c"), Some((1, String::new())));
        assert_eq!(page(&middle, "b"), Some((2, "d".to_owned())));
        assert_eq!([page(&middle, "c"), page(&middle, ""), page(&last, "x")], [None, None, None]);
        assert!(last.page(&TagQuery { folds_attachments: true, ..TagQuery::default() }, "a", 2).is_none());
    }
}
