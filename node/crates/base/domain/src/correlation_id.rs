//! The id that identifies a client request in its response and in the logs of every region that handled it.

use std::sync::Arc;

/// Maximum length of an id supplied by a client or proxy.
const LENGTH_MAX: usize = 128;

/// The value of `X-Request-Id`. It differs from [`RequestId`](crate::RequestId), which identifies a Raft proposal: one
/// request may propose several commands, and a client's retry is a new request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, derive_more::Display)]
pub struct CorrelationId(Arc<str>);

impl CorrelationId {
    /// Accepts only letters, digits and `-_.:/+=@`, which are safe in headers, logs and error messages.
    pub fn parse(text: &str) -> Option<Self> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@".contains(&byte);
        let valid = !text.is_empty() && text.len() <= LENGTH_MAX && text.bytes().all(is_plain);
        valid.then(|| CorrelationId(text.into()))
    }

    pub fn from_random(bytes: [u8; 16]) -> Self {
        CorrelationId(crate::digest::encode_hex(&bytes).into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_header_safe_ids() {
        for valid in ["a", "7f3c-11", "Root=1-67891233-abcdef", "req/1:2@host", &"x".repeat(128)] {
            assert_eq!(CorrelationId::parse(valid).expect(valid).as_str(), valid);
        }
        for bad in ["", "two words", "line\nline", "\"quoted\"", "é", &"x".repeat(129)] {
            assert_eq!(CorrelationId::parse(bad), None, "{bad}");
        }
        assert_eq!(CorrelationId::from_random([1; 16]).as_str(), "01".repeat(16));
    }
}
