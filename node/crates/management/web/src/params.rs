//! Query strings and form bodies.

/// Names and values in their original order. A name may repeat.
#[derive(Clone, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// Invalid UTF-8 becomes the replacement character, so parsing cannot fail.
    pub(crate) fn parse(encoded: &[u8]) -> Params {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_bytes(encoded).unwrap_or_default();
        Params(pairs.into_iter().map(|(name, value)| (name, value.replace("\r\n", "\n"))).collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The first value as it was typed, or an empty string.
    pub(crate) fn raw(&self, name: &str) -> &str {
        self.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    }

    /// The first value without surrounding whitespace, or an empty string.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.iter().filter(|(key, _)| *key == name).map(|(_, value)| value.to_owned()).collect()
    }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Params {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(pairs: I) -> Params {
        Params(pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}

/// Encodes a query string. `/` and `:` are allowed there (RFC 3986 §3.4), and keep image names readable.
pub(crate) fn encode<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    serde_urlencoded::to_string(pairs.collect::<Vec<_>>()).unwrap_or_default().replace("%2F", "/").replace("%3A", ":")
}
