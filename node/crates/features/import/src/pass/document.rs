//! A verified and parsed manifest.

use bytes::Bytes;
use domain::manifest::parts::Parts;
use domain::manifest::{self, Child};
use domain::media_type::{DOCKER_SCHEMA_1, DOCKER_SCHEMA_1_SIGNED, OCI_INDEX, OCI_MANIFEST};
use domain::{Digest, Reference, RepositoryName};

use crate::failure::Failure;
use crate::source::{Source, SourceManifest};

/// Larger bodies are hashed and parsed on the blocking thread pool.
const INLINE_BYTES_MAX: usize = 32 * 1024;

#[derive(Clone, Debug)]
pub(super) struct Document {
    pub(super) digest: Digest,
    pub(super) body: Bytes,
    pub(super) media_type: String,
    pub(super) modified_ms: Option<u64>,
    pub(super) subject: Option<Digest>,
    pub(super) manifests: Vec<Child>,
    /// Includes the layers that a BuildKit cache lists in an index.
    pub(super) blobs: Vec<Child>,
}

impl Document {
    pub(super) async fn fetch(
        source: &dyn Source,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Document, Failure> {
        let about = |failure: Failure| failure.about(format_args!("manifest {reference}"));
        let mut fetched = source.manifest(repository, reference).await.map_err(about)?;
        if let Reference::Digest(requested) = reference {
            fetched.digest = *requested;
        }
        Document::read(fetched).await
    }

    pub(super) async fn read(given: SourceManifest) -> Result<Document, Failure> {
        let digest = given.digest;
        let parsed = if given.body.len() <= INLINE_BYTES_MAX {
            Document::parse(given)
        } else {
            let parsed = runtime::spawn_blocking(|| Document::parse(given)).await;
            parsed.map_err(|error| Failure::Outage(error.to_string()))?
        };
        parsed.map_err(|reason| Failure::Permanent(format!("manifest {digest}: {reason}")))
    }

    fn parse(given: SourceManifest) -> Result<Document, String> {
        let SourceManifest { digest, mut body, media_type, modified_ms } = given;
        let actual = manifest::digest_of(digest.algorithm(), &body);
        if actual != digest {
            return Err(format!("it is corrupt, its content hashes to {actual}"));
        }
        let parsed = match manifest::parse(&body, media_type.as_deref()) {
            // Only OCI documents may omit their type, and no body is valid as both.
            Err(manifest::Error::NoType) => {
                manifest::parse(&body, Some(OCI_INDEX)).or_else(|_| manifest::parse(&body, Some(OCI_MANIFEST)))
            }
            parsed => parsed,
        };
        let manifest::Manifest { mut media_type, children, subject, .. } = parsed.map_err(|error| error.to_string())?;
        if media_type == DOCKER_SCHEMA_1 {
            body = registry::schema1::sign(&body).map_err(|error| error.to_string())?;
            media_type = DOCKER_SCHEMA_1_SIGNED.to_owned();
        }
        let Parts { manifests, blobs } = Parts::classify(children, &body);
        let subject = subject.map(|subject| subject.digest);
        Ok(Document { digest, body, media_type, modified_ms, subject, manifests, blobs })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn untyped(document: &Value) -> SourceManifest {
        let body = Bytes::from(document.to_string());
        let digest = manifest::digest_of(domain::Algorithm::Sha256, &body);
        SourceManifest { digest, body, media_type: None, modified_ms: None }
    }

    fn descriptor(media_type: &str, size: u8) -> Value {
        json!({"mediaType": media_type, "size": size, "digest": format!("sha256:{size:064x}")})
    }

    #[test]
    fn missing_media_type_is_inferred() {
        let image = json!({"schemaVersion": 2, "config": descriptor("a/b", 1), "layers": []});
        let index = json!({"schemaVersion": 2, "manifests": []});
        let types = [image, index].map(|document| Document::parse(untyped(&document)).unwrap().media_type);
        assert_eq!(types, [OCI_MANIFEST, OCI_INDEX]);
    }

    #[test]
    fn layers_in_an_index_are_blobs() {
        let entries = [descriptor("application/vnd.buildkit.cacheconfig.v0", 1), descriptor(OCI_MANIFEST, 2)];
        let document = Document::parse(untyped(&json!({"schemaVersion": 2, "manifests": entries}))).unwrap();
        assert_eq!((document.blobs[0].size, document.manifests[0].size), (1, 2));
    }

    #[test]
    fn body_that_does_not_match_its_digest_is_refused() {
        let other = untyped(&json!({"schemaVersion": 2, "manifests": []}));
        let given = SourceManifest { body: other.body, ..untyped(&json!({})) };
        assert!(Document::parse(given).unwrap_err().contains("corrupt"));
    }
}
