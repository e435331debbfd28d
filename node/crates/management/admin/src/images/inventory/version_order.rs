//! Sorts tags as versions: `v1.8`, `v1.10-rc.1`, `v1.10`, `v1.10.1`.
//!
//! For semantic versions this is their precedence. In any other name, numbers also compare by value. Letter case, a
//! leading `v` and leading zeros only break ties.

/// These two sort before every character of a tag.
const PRE_RELEASE: u8 = 1;
const END: u8 = 2;
/// They start a pre-release even without a hyphen, as in `1.22rc1`.
const PRE_RELEASE_WORDS: [&[u8]; 3] = [b"alpha", b"beta", b"rc"];

/// Appends a key whose byte order is the version order. Different tags have different keys.
pub(super) fn append_key(tag: &str, key: &mut Vec<u8>) {
    let mut rest = match tag.as_bytes() {
        [b'v' | b'V', b'0'..=b'9', ..] => &tag.as_bytes()[1..],
        name => name,
    };
    while let [first, others @ ..] = rest {
        if !first.is_ascii_digit() {
            key.push(first.to_ascii_lowercase());
            rest = others;
            continue;
        }
        let (digits, after) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let number = &digits[digits.iter().take_while(|digit| **digit == b'0').count()..];
        // A longer number is larger. A tag has at most 128 digits.
        key.extend([b'0', number.len() as u8]);
        key.extend_from_slice(number);
        if is_pre_release(after) {
            key.push(PRE_RELEASE);
        }
        rest = after.strip_prefix(b"-").unwrap_or(after);
    }
    key.push(END);
    key.extend_from_slice(tag.as_bytes());
}

/// `suffix` follows a number.
fn is_pre_release(suffix: &[u8]) -> bool {
    let starts_with = |word: &[u8]| suffix.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    suffix.starts_with(b"-") || PRE_RELEASE_WORDS.into_iter().any(starts_with)
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;
    use proptest::prelude::*;

    use super::super::page::{PageRequest, SortKey};
    use super::*;

    fn key(tag: &str) -> Vec<u8> {
        let mut key = Vec::new();
        append_key(tag, &mut key);
        key
    }

    fn assert_ascending(tags: &str) {
        for (earlier, later) in tags.split_whitespace().tuple_windows() {
            assert!(key(earlier) < key(later), "{earlier} {later}");
        }
    }

    #[test]
    fn pre_releases_precede_their_release() {
        assert_ascending(
            "0.9.9 1.0.0-1 1.0.0-alpha 1.0.0-alpha.1 1.0.0-alpha.beta 1.0.0-beta.2 1.0.0-beta.11 1.0.0-RC.1 1.0.0 \
             1.0.0_build.5 1.0.1 1.22beta1 1.22rc2 1.22rc10 1.22 1.22.0",
        );
    }

    #[test]
    fn numbers_compare_by_value_in_any_name() {
        assert_ascending("v1.8 1.9 v1.10 v02 v2 v10 99999999999999999999999 build-9 Build-10 latest pr7 pr12 vnext");
    }

    #[test]
    fn longest_key_is_a_valid_cursor() {
        let key = key(&"1a".repeat(64));
        assert!(PageRequest::parse(&SortKey(0, "", &key).to_cursor(), 0).is_ok());
    }

    proptest! {
        #[test]
        fn releases_sort_like_their_numbers(first in any::<[u16; 3]>(), second in any::<[u16; 3]>()) {
            let [first_key, second_key] = [first, second].map(|numbers| key(&numbers.iter().join(".")));
            prop_assert_eq!(first_key.cmp(&second_key), first.cmp(&second));
        }
    }
}
