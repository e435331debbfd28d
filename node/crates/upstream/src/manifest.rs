//! Looks up and downloads manifests.

use bytes::Bytes;
use domain::limits::{MANIFEST_BYTES_MAX, MEDIA_TYPE_BYTES_MAX};
use domain::manifest::{digest_of, essence};
use domain::{Algorithm, Digest, Reference, RepositoryName, media_type};
use http::Method;

use crate::client::Client;
use crate::error::Error;
use crate::response::Response;
use crate::transport::Request;

/// Always sent in full. A registry converts a manifest whose type is missing, which changes its digest.
const ACCEPTED_TYPES: [&str; 7] = [
    media_type::OCI_INDEX,
    media_type::OCI_MANIFEST,
    media_type::DOCKER_LIST,
    media_type::DOCKER_MANIFEST,
    media_type::DOCKER_SCHEMA_1_SIGNED,
    media_type::DOCKER_SCHEMA_1,
    "*/*",
];
/// Types that file servers and object stores send for any manifest.
const GENERIC_TYPES: [&str; 5] =
    ["", "application/json", "application/octet-stream", "binary/octet-stream", "text/plain"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestHead {
    pub digest: Digest,
    pub media_type: Option<String>,
    pub size: Option<u64>,
}

/// A manifest that matches its digest. It has not been parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub digest: Digest,
    /// `None` if the registry sent a generic type.
    pub media_type: Option<String>,
    pub body: Bytes,
}

impl Client {
    /// Downloads the manifest only if the registry does not report its digest.
    pub async fn head_manifest(&self, name: &RepositoryName, reference: &Reference) -> Result<ManifestHead, Error> {
        self.count(|counters| counters.manifest_heads += 1);
        match self.request_manifest(Method::HEAD, name, reference).await {
            Ok(response) => {
                if let Some(digest) = expected_digest(reference, &response) {
                    return Ok(ManifestHead {
                        digest,
                        media_type: media_type(&response),
                        size: response.content_length(),
                    });
                }
            }
            Err(error) if matches!(error.status, Some(405 | 501)) => {}
            Err(error) => return Err(error),
        }
        let Manifest { digest, media_type, body } = self.get_manifest(name, reference).await?;
        Ok(ManifestHead { digest, media_type, size: Some(body.len() as u64) })
    }

    pub async fn get_manifest(&self, name: &RepositoryName, reference: &Reference) -> Result<Manifest, Error> {
        self.count(|counters| counters.manifest_gets += 1);
        let response = self.request_manifest(Method::GET, name, reference).await?;
        read_verified(response, reference).await.map_err(|error| self.record_failure(error, true))
    }

    async fn request_manifest(
        &self,
        method: Method,
        name: &RepositoryName,
        reference: &Reference,
    ) -> Result<Response, Error> {
        let url = self.repository_url(name, &format!("manifests/{reference}"));
        let request = Request { is_pull: method == Method::GET, ..Request::new(method, url) };
        self.send(request.header("accept", ACCEPTED_TYPES.join(", ")), &self.scope(name, "pull")).await
    }
}

async fn read_verified(mut response: Response, reference: &Reference) -> Result<Manifest, Error> {
    let body = response.read("a manifest", MANIFEST_BYTES_MAX).await?;
    let expected = expected_digest(reference, &response);
    let digest = digest_of(expected.map_or(Algorithm::Sha256, |digest| digest.algorithm()), &body);
    if let Some(expected) = expected.filter(|expected| *expected != digest) {
        return Err(response.invalid(format!("wrong bytes for manifest {expected}: their digest is {digest}")));
    }
    Ok(Manifest { digest, media_type: media_type(&response), body })
}

fn expected_digest(reference: &Reference, response: &Response) -> Option<Digest> {
    match reference {
        Reference::Digest(digest) => Some(*digest),
        Reference::Tag(_) => response.header("docker-content-digest")?.parse().ok(),
    }
}

fn media_type(response: &Response) -> Option<String> {
    let media_type = essence(response.header("content-type")?);
    (media_type.len() <= MEDIA_TYPE_BYTES_MAX && !GENERIC_TYPES.contains(&media_type.as_str())).then_some(media_type)
}
