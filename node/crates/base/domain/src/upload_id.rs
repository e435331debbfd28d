//! The client-visible upload session id: `<uuid>.<node>.<mac>`. This module checks the syntax, and the `registry` crate
//! verifies the MAC.

use uuid::Uuid;

use crate::NodeId;
use crate::digest::{decode_hex, encode_hex};

/// A parsed upload id. Each session has exactly one valid string form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}.{node}.{}", uuid(session), encode_hex(mac))]
pub struct UploadId {
    /// The session's id in the owner's blob store.
    pub session: [u8; 16],
    /// The node that owns the session.
    pub node: NodeId,
    /// Once verified, shows that this cluster issued the id for the repository in the request.
    pub mac: [u8; 32],
}

/// A malformed id. HTTP 404 BLOB_UPLOAD_UNKNOWN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid upload session id: expected UUID.NODE.MAC")]
pub struct Error;

impl UploadId {
    /// Parses an id strictly: lower-case hex, the node without sign or leading zeros.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut parts = text.split('.');
        let (Some(uuid), Some(node), Some(mac), None) = (parts.next(), parts.next(), parts.next(), parts.next()) else {
            return Err(Error);
        };
        let number: u64 = node.parse().map_err(|_| Error)?;
        // Reject non-canonical numbers such as `+1` and `01`.
        if number.to_string() != node {
            return Err(Error);
        }
        let session = parse_uuid(uuid).ok_or(Error)?;
        Ok(UploadId { session, node: NodeId(number), mac: decode_hex(mac).ok_or(Error)? })
    }
}

/// Formats 16 bytes as a lower-case UUID with hyphens.
pub fn uuid(bytes: &[u8; 16]) -> String {
    Uuid::from_bytes(*bytes).to_string()
}

/// Parses only the form that [`uuid()`] returns.
pub fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    Uuid::try_parse(text).ok().map(Uuid::into_bytes).filter(|bytes| uuid(bytes) == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_canonical_form() {
        let id = UploadId { session: [0xab; 16], node: NodeId(3), mac: [0xcd; 32] };
        let text = id.to_string();
        assert_eq!(text, format!("abababab-abab-abab-abab-abababababab.3.{}", "cd".repeat(32)));
        assert_eq!(UploadId::parse(&text), Ok(id));
        for (from, to) in
            [(".3.", ".+3."), (".3.", ".03."), ("ab-", "AB-"), ("ab-", "ab"), ("cdcd", "cd"), (".3.", ".")]
        {
            assert_eq!(UploadId::parse(&text.replacen(from, to, 1)), Err(Error), "replaced {from} with {to}");
        }
        assert_eq!(UploadId::parse(&text.replace('-', "")), Err(Error));
        assert_eq!(UploadId::parse(&format!("{text}.")), Err(Error));
    }
}
