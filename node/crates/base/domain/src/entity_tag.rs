//! Parses the entity tags in `If-Match` and `If-None-Match` (RFC 9110 §8.8.3 and §13.1).
//!
//! The registry's entity tags are quoted digests. Any other value matches nothing, so elements need no validation.

/// Splits a header value at commas outside quotes. Elements keep their quotes.
pub fn split_list(line: &str) -> Vec<&str> {
    let mut quoted = false;
    let elements = line.split(|char| {
        quoted ^= char == '"';
        char == ',' && !quoted
    });
    elements.map(|element| element.trim_matches([' ', '\t'])).filter(|element| !element.is_empty()).collect()
}

/// Removes the `W/` prefix, which compressing proxies add to entity tags.
pub fn strip_weak_prefix(element: &str) -> &str {
    element.strip_prefix("W/").unwrap_or(element)
}

/// Removes the `W/` prefix and the quotes.
pub fn opaque_value(element: &str) -> &str {
    let tag = strip_weak_prefix(element);
    tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_at_commas_outside_quotes() {
        assert_eq!(split_list(r#""a", W/"b",,	* , sha256:c"#), [r#""a""#, r#"W/"b""#, "*", "sha256:c"]);
        assert_eq!(split_list(r#""a,*,b""#), [r#""a,*,b""#]);
        assert_eq!(split_list(r#""a, "b""#), [r#""a, "b""#]);
        assert!(split_list(" ,\t, ").is_empty());
    }

    #[test]
    fn opaque_value_strips_prefix_and_quotes() {
        assert_eq!([r#""a""#, r#"W/"a""#, "a"].map(opaque_value), ["a"; 3]);
        assert_eq!([r#"""a"""#, r#"W/W/"a""#, r#"""#].map(opaque_value), [r#""a""#, r#"W/"a""#, r#"""#]);
    }
}
