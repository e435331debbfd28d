//! Signs and verifies upload session ids: `<uuid>.<node>.<mac>`.
//!
//! The id contains the owner node, so any node can forward a request. The MAC binds the id to its repository with the
//! cluster's replicated key, so any node can detect a forged id locally. The id contains no offset, because clients
//! reuse and reorder `Location` values.
//!
//! The MAC also covers whether the session was empty when the id was issued. Both forms are always accepted. The empty
//! form lets another node restart the session if the owner is unreachable.

use blobs::handle::SessionKey;
use domain::upload_id::{UploadId, uuid};
use domain::{NodeId, RepositoryName};
use ring::hmac;

/// A session id whose MAC was verified for its repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SessionId {
    /// The session in its owner's store.
    pub(super) key: SessionKey,
    /// The owner.
    pub(super) node: NodeId,
}

/// Whether a session had data when its id was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionContent {
    Empty,
    NonEmpty,
}

/// The id is malformed, tampered with, or issued for another repository or cluster. HTTP 404 BLOB_UPLOAD_UNKNOWN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("upload session id is not valid for this repository")]
pub(super) struct InvalidSessionId;

#[derive(Debug)]
pub(super) struct SessionIdSigner {
    key: hmac::Key,
}

impl SessionIdSigner {
    pub(super) fn new(mac_key: &[u8; 32]) -> Self {
        SessionIdSigner { key: hmac::Key::new(hmac::HMAC_SHA256, mac_key) }
    }

    pub(super) fn sign(&self, id: SessionId, repository: &RepositoryName, content: SessionContent) -> String {
        let tag = hmac::sign(&self.key, &message(id, repository, content));
        let mac = tag.as_ref().try_into().expect("HMAC-SHA256 has 32 bytes");
        UploadId { session: id.key.0, node: id.node, mac }.to_string()
    }

    pub(super) fn verify(
        &self,
        text: &str,
        repository: &RepositoryName,
    ) -> Result<(SessionId, SessionContent), InvalidSessionId> {
        let UploadId { session, node, mac } = UploadId::parse(text).map_err(|_| InvalidSessionId)?;
        let id = SessionId { key: SessionKey(session), node };
        let is_signed =
            |content: &SessionContent| hmac::verify(&self.key, &message(id, repository, *content), &mac).is_ok();
        let content = [SessionContent::Empty, SessionContent::NonEmpty].into_iter().find(is_signed);
        Ok((id, content.ok_or(InvalidSessionId)?))
    }
}

impl SessionId {
    /// The session's UUID, for `Docker-Upload-UUID` and logs.
    pub(super) fn uuid(&self) -> String {
        uuid(&self.key.0)
    }

    /// The session that `node` opens in place of this one, whose owner is unreachable.
    ///
    /// The owner keeps its session, so the new one needs another key. Otherwise a search for it could find the
    /// abandoned session, which lacks acknowledged bytes. The first half of the key stays, to relate the two in logs.
    pub(super) fn reopened_at(self, node: NodeId) -> SessionId {
        let key = u128::from_be_bytes(self.key.0) ^ u128::from(node.0);
        SessionId { key: SessionKey(key.to_be_bytes()), node }
    }

    /// The ids under which `node` may have continued this session: after a handover, or by reopening it.
    pub(super) fn continuations_at(self, node: NodeId, content: SessionContent) -> impl Iterator<Item = SessionId> {
        let reopened = (content == SessionContent::Empty).then(|| self.reopened_at(node));
        std::iter::once(SessionId { node, ..self }).chain(reopened)
    }
}

fn message(id: SessionId, repository: &RepositoryName, content: SessionContent) -> Vec<u8> {
    let mut message = match content {
        SessionContent::Empty => b"longshore upload session v1\0".to_vec(),
        SessionContent::NonEmpty => b"longshore upload session with bytes v1\0".to_vec(),
    };
    message.extend_from_slice(&id.key.0);
    message.extend_from_slice(&id.node.0.to_be_bytes());
    message.extend_from_slice(repository.as_str().as_bytes());
    message
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(text: &str) -> RepositoryName {
        RepositoryName::parse(text).expect("valid")
    }

    proptest! {
        #[test]
        fn ids_round_trip_and_tampering_is_detected(
            key in any::<[u8; 16]>(), node in any::<u64>(), at in any::<prop::sample::Index>(), to in "[0-9a-f.-]"
        ) {
            let signer = SessionIdSigner::new(&[7; 32]);
            let id = SessionId { key: SessionKey(key), node: NodeId(node) };
            let content = if node % 2 == 0 { SessionContent::Empty } else { SessionContent::NonEmpty };
            let text = signer.sign(id, &name("team/api"), content);
            prop_assert_eq!(signer.verify(&text, &name("team/api")), Ok((id, content)));
            prop_assert_eq!(signer.verify(&text, &name("team/other")), Err(InvalidSessionId));
            prop_assert_eq!(SessionIdSigner::new(&[8; 32]).verify(&text, &name("team/api")), Err(InvalidSessionId));
            let at = at.index(text.len());
            let mut changed = text.clone();
            changed.replace_range(at..=at, &to);
            if changed != text {
                prop_assert_eq!(signer.verify(&changed, &name("team/api")), Err(InvalidSessionId));
            }
        }

        #[test]
        fn arbitrary_input_never_panics(text in "\\PC{0,120}") {
            let _ = SessionIdSigner::new(&[7; 32]).verify(&text, &name("a"));
        }
    }

    #[test]
    fn id_starts_with_uuid_and_canonical_node() {
        let id = SessionId { key: SessionKey([0xab; 16]), node: NodeId(3) };
        assert_eq!(id.uuid(), "abababab-abab-abab-abab-abababababab");
        let text = SessionIdSigner::new(&[0; 32]).sign(id, &name("a"), SessionContent::Empty);
        assert!(text.starts_with("abababab-abab-abab-abab-abababababab.3."), "{text}");
        assert!(SessionIdSigner::new(&[0; 32]).verify(&text.replace(".3.", ".+3."), &name("a")).is_err());
        assert!(SessionIdSigner::new(&[0; 32]).verify(&text.replace(".3.", ".03."), &name("a")).is_err());
    }
}
