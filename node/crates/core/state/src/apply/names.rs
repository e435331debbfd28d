//! The name grammar that `apply` enforces. It belongs to the format level and must be the same in every release.
//!
//! The parsers in `domain` may accept more in a later release. Accepting such names here requires a new format level.

const NAME_BYTES_MAX: usize = 255;

/// True for a repository name or prefix. Components are separated by `/`, and consist of lower-case letters and digits
/// joined by `.`, `_`, `__` or dashes.
pub(super) fn is_repository(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.split('/').all(is_component)
}

fn is_component(text: &str) -> bool {
    let is_name_char = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let has_valid_ends =
        text.bytes().next().is_some_and(is_name_char) && text.bytes().next_back().is_some_and(is_name_char);
    has_valid_ends
        && text.as_bytes().split(|&byte| is_name_char(byte)).all(|separator| {
            matches!(separator, [] | [b'.'] | [b'_'] | [b'_', b'_']) || separator.iter().all(|&byte| byte == b'-')
        })
}

#[cfg(test)]
mod tests {
    use domain::{RegionName, RepositoryName, Tag};
    use proptest::prelude::*;

    use super::*;

    /// The tag grammar of format levels 1 and 2. `is_region` is the equivalent for region names.
    fn is_tag(text: &str) -> bool {
        let is_name_char = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let [first, rest @ ..] = text.as_bytes() else { return false };
        is_name_char(*first)
            && rest.len() < 128
            && rest.iter().all(|&byte| is_name_char(byte) || byte == b'.' || byte == b'-')
    }

    fn is_region(text: &str) -> bool {
        let is_name_char = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let inner = |byte: u8| is_name_char(byte) || byte == b'-';
        (1..=32).contains(&text.len()) && text.bytes().all(inner) && !text.starts_with('-') && !text.ends_with('-')
    }

    proptest! {
        /// The `domain` parsers decode the log and the rows. A stricter parser would make existing data unreadable. A
        /// more lenient one would stop older nodes, so it requires a new format level.
        #[test]
        fn domain_name_grammars_are_unchanged(text in "[aB0._/:é-]{0,12}", long in "[a-z]{1,3}", times in 1_usize..90) {
            for text in [text, long.repeat(times)] {
                prop_assert_eq!(RepositoryName::parse(&text).is_ok(), is_repository(&text), "repository {}", text);
                prop_assert_eq!(Tag::parse(&text).is_ok(), is_tag(&text), "tag {}", text);
                prop_assert_eq!(RegionName::parse(&text).is_ok(), is_region(&text), "region {}", text);
            }
        }
    }
}
