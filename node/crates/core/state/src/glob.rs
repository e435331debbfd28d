//! Tag globs: `*` is any run of characters, and `?` is any one. In a list, a leading `!` excludes what the glob
//! matches.

/// Maximum glob length in bytes at any format level.
const LENGTH_MAX: usize = 128;

/// True if the glob is non-empty and contains only tag characters, `*` and `?`.
pub(crate) fn is_well_formed(glob: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-*?".contains(&byte);
    !glob.is_empty() && glob.bytes().all(is_allowed)
}

/// A compiled glob. Matching takes one step for each character of the text, whatever the glob.
///
/// Bit `i` of a state means that the first `i + 1` characters of the glob, not counting stars, have matched.
pub(crate) struct Glob {
    /// For each ASCII character, the positions that accept it.
    accepts: [u128; 128],
    /// Positions that a star follows.
    repeats: u128,
    starts_with_star: bool,
    /// Bit of the last position, or `None` if the glob has only stars.
    last: Option<u128>,
}

impl Glob {
    pub(crate) fn new(text: &str) -> Self {
        let mut glob = Glob { accepts: [0; 128], repeats: 0, starts_with_star: text.starts_with('*'), last: None };
        let mut any = 0;
        for byte in text.bytes().take(LENGTH_MAX) {
            if byte == b'*' {
                glob.repeats |= glob.last.unwrap_or(0);
                continue;
            }
            let position = glob.last.map_or(1, |last| last << 1);
            *(if byte == b'?' { &mut any } else { &mut glob.accepts[usize::from(byte & 0x7f)] }) |= position;
            glob.last = Some(position);
        }
        if any != 0 {
            glob.accepts.iter_mut().for_each(|positions| *positions |= any);
        }
        glob
    }

    /// Whether all of `text` matches.
    pub(crate) fn matches(&self, text: &str) -> bool {
        let Some(last) = self.last else { return self.starts_with_star || text.is_empty() };
        let (mut state, mut start) = (0, 1);
        for byte in text.bytes() {
            state = (state << 1 | start) & self.accepts[usize::from(byte & 0x7f)] | state & self.repeats;
            start = u128::from(self.starts_with_star);
        }
        state & last != 0
    }
}

/// Whether all of `text` matches.
pub(crate) fn matches(glob: &str, text: &str) -> bool {
    Glob::new(glob).matches(text)
}

/// Whether a glob of the list matches, and no exclusion does.
pub fn selects(globs: &[String], text: &str) -> bool {
    let excludes = |glob: &String| glob.strip_prefix('!').is_some_and(|glob| matches(glob, text));
    globs.iter().any(|glob| !is_exclusion(glob) && matches(glob, text)) && !globs.iter().any(excludes)
}

pub(crate) fn is_exclusion(glob: &str) -> bool {
    glob.starts_with('!')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{is_well_formed, matches, selects};

    /// Reference implementation that takes exponential time.
    fn reference_match(glob: &[u8], text: &[u8]) -> bool {
        match (glob, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|taken| reference_match(rest, &text[taken..])),
            ([first, rest @ ..], [byte, more @ ..]) => (*first == b'?' || first == byte) && reference_match(rest, more),
            (_, []) => false,
        }
    }

    proptest! {
        #[test]
        fn matcher_agrees_with_reference(glob in "[ab*?]{0,7}", text in "[ab]{0,9}") {
            prop_assert_eq!(matches(&glob, &text), reference_match(glob.as_bytes(), text.as_bytes()));
        }
    }

    #[test]
    fn longest_globs_match() {
        let tag = "a".repeat(128);
        assert!(matches(&tag, &tag) && !matches(&tag, &tag[1..]));
        assert!(!matches(&format!("*{}b", &tag[2..]), &tag));
    }

    #[test]
    fn exclusions_win_in_any_order() {
        for globs in [["*", "!*-rc"], ["!*-rc", "*"]] {
            let globs = globs.map(str::to_owned);
            assert!(selects(&globs, "v1") && !selects(&globs, "v1-rc"));
        }
    }

    #[test]
    fn wildcards_match_entire_tag() {
        for (glob, text) in
            [("v*", "v1.0"), ("*", "x"), ("v?.?", "v1.2"), ("*-rc*", "1-rc-rc2"), ("a*b*c", "aXbYbc"), ("x", "x")]
        {
            assert!(matches(glob, text), "{glob} {text}");
        }
        for (glob, text) in [("v*", "1v"), ("", "x"), ("v?", "v"), ("a*b", "abc"), ("V*", "v1"), ("*.*", "x")] {
            assert!(!matches(glob, text), "{glob} {text}");
        }
    }

    #[test]
    fn globs_allow_only_tag_characters_and_wildcards() {
        for glob in ["*", "v?.*", "release-1.2_x"] {
            assert!(is_well_formed(glob), "{glob}");
        }
        for glob in ["", "a/b", "[v]", "v *", "ü*"] {
            assert!(!is_well_formed(glob), "{glob}");
        }
    }
}
