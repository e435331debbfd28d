//! Parses query strings. Unknown parameters such as `origin` and `ns` are ignored, as clients expect.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Escapes everything except the unreserved characters of RFC 3986 §2.3.
const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Query parameters in their original order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Does not decode `+` as a space: media types contain `+`, and no supported value contains a space.
    pub fn parse(text: &str) -> Self {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| match pair.split_once('=') {
            Some((name, value)) => (decode(name), decode(value)),
            None => (decode(pair), String::new()),
        });
        Query(pairs.collect())
    }

    /// The first value of parameter `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// All values of parameter `name`.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Fails if one of the parameters `names` has several values that differ.
    pub fn require_single(&self, names: &[&str]) -> Result<(), String> {
        match names.iter().find(|name| self.all(name).any(|value| Some(value) != self.get(name))) {
            Some(name) => Err(format!("the query gives `{name}` several values; remove all but one")),
            None => Ok(()),
        }
    }

    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }
}

/// Percent-encodes a parameter name or value.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, UNRESERVED).to_string()
}

/// Parses a page size of digits only. Overflow saturates, because page sizes are clamped anyway.
pub fn parse_page_size(text: &str) -> Option<usize> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_parameter_may_only_repeat_its_value() {
        let query = Query::parse("n=2&n=2&last=a&tag=a&tag=b&last=b");
        assert_eq!(query.require_single(&["n", "digest"]), Ok(()));
        assert!(query.require_single(&["n", "last"]).unwrap_err().contains("`last`"));
    }

    #[test]
    fn parses_and_decodes_parameters() {
        let query = Query::parse("n=2&tag=a&tag=b&artifactType=application%2Fvnd.x%2Bjson&raw=a+b&flag&=x&e=");
        assert_eq!(query.get("n"), Some("2"));
        assert_eq!(query.all("tag").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(query.get("artifactType"), Some("application/vnd.x+json"));
        assert_eq!(query.get("raw"), Some("a+b"));
        assert_eq!((query.get("flag"), query.get("e"), query.get("none")), (Some(""), Some(""), None));
        assert_eq!(Query::parse(""), Query::default());
    }

    #[test]
    fn escaping_round_trips() {
        assert_eq!(escape("a/b+c&d=e%f ä~"), "a%2Fb%2Bc%26d%3De%25f%20%C3%A4~");
        assert_eq!(Query::parse("x=a%2Fb%2Bc%26d%3De%25f%20%C3%A4~").get("x"), Some("a/b+c&d=e%f ä~"));
    }

    #[test]
    fn page_size_accepts_only_digits() {
        assert_eq!([parse_page_size("0"), parse_page_size("25"), parse_page_size("007")], [Some(0), Some(25), Some(7)]);
        assert_eq!(parse_page_size("99999999999999999999999"), Some(usize::MAX));
        assert_eq!(
            [
                parse_page_size(""),
                parse_page_size("-1"),
                parse_page_size("+1"),
                parse_page_size("1.5"),
                parse_page_size("x")
            ],
            [None; 5]
        );
    }
}
