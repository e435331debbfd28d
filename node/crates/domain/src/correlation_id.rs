//! The id by which a client's request is found again: in its answer, and in the logs of every region that worked on it.

use std::fmt;
use std::sync::Arc;

/// Most characters of an id that a client or a proxy chose.
const LENGTH_MAX: usize = 128;

/// `X-Request-Id`. Not the id of a command in the replicated log ([`RequestId`](crate::RequestId)): a request may write
/// several commands, and a repeated one is another request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CorrelationId(Arc<str>);

impl CorrelationId {
    /// An id as it came: letters, digits and `-_.:/+=@`, so that it can stand in a header, a log line and a sentence.
    pub fn parse(text: &str) -> Option<Self> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@".contains(&byte);
        let good = !text.is_empty() && text.len() <= LENGTH_MAX && text.bytes().all(is_plain);
        good.then(|| CorrelationId(text.into()))
    }

    /// An id of our own, from random bytes.
    pub fn from_random(bytes: [u8; 16]) -> Self {
        CorrelationId(crate::digest::encode_hex(&bytes).into())
    }

    /// As it is written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CorrelationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_can_stand_anywhere_is_an_id() {
        for good in ["a", "7f3c-11", "Root=1-67891233-abcdef", "req/1:2@host", &"x".repeat(128)] {
            assert_eq!(CorrelationId::parse(good).expect(good).as_str(), good);
        }
        for bad in ["", "two words", "line\nline", "\"quoted\"", "é", &"x".repeat(129)] {
            assert_eq!(CorrelationId::parse(bad), None, "{bad}");
        }
        assert_eq!(CorrelationId::from_random([1; 16]).as_str(), "01".repeat(16));
    }
}
