//! Looks up and downloads manifests.

use boxed::boxed;
use bytes::Bytes;
use domain::limits::{MANIFEST_BYTES_MAX, MEDIA_TYPE_BYTES_MAX};
use domain::manifest::{digest_of, essence};
use domain::{Algorithm, Digest, Reference, RepositoryName, media_type};
use http::Method;

use crate::client::Client;
use crate::error::Error;
use crate::parse;
use crate::response::Response;
use crate::throttle::Class;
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestHead {
    pub digest: Digest,
    pub media_type: Option<String>,
    pub size: Option<u64>,
    /// Set if the manifest had to be downloaded. It matches the digest.
    pub body: Option<Bytes>,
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
    /// Downloads the manifest only if HEAD fails or does not report its digest.
    #[boxed]
    pub async fn head_manifest(&self, name: &RepositoryName, reference: &Reference) -> Result<ManifestHead, Error> {
        self.count(|counters| counters.manifest_heads += 1);
        let scope = self.scope(name, "pull");
        let failure = match self.send(self.manifest_request(Method::HEAD, name, reference), &scope).await {
            Ok(response) => match described_manifest(reference, &response) {
                Some(head) => return Ok(head),
                None => None,
            },
            Err(error) if !error.permits_fallback() => return Err(error),
            // Some proxies find a manifest only for a GET. Where pulls are rationed, none is spent on that doubt.
            Err(error) if error.is_not_found() && self.budget().is_some() => return Err(error),
            Err(error) => Some(error),
        };
        let waits_for_limit = !failure.as_ref().is_some_and(Error::is_not_found);
        let request = Request { waits_for_limit, ..self.manifest_request(Method::GET, name, reference) };
        match self.download_manifest(request, &scope, reference).await {
            Ok(Manifest { digest, media_type, body }) => {
                Ok(ManifestHead { digest, media_type, size: Some(body.len() as u64), body: Some(body) })
            }
            // A withheld manifest may exist, whatever the HEAD said.
            Err(error) => Err(failure.filter(|it| it.is_not_found() && !error.is_withheld()).unwrap_or(error)),
        }
    }

    #[boxed]
    pub async fn get_manifest(&self, name: &RepositoryName, reference: &Reference) -> Result<Manifest, Error> {
        let request = self.manifest_request(Method::GET, name, reference);
        self.download_manifest(request, &self.scope(name, "pull"), reference).await
    }

    /// Updates [`Client::budget`] with a HEAD, which costs no pull. A failure leaves the budget as it is.
    #[boxed]
    pub async fn refresh_budget(&self, name: &RepositoryName, reference: &Reference) {
        self.count(|counters| counters.manifest_heads += 1);
        let request = Request { waits_for_limit: false, ..self.manifest_request(Method::HEAD, name, reference) };
        let _only_the_headers_matter = self.send(request, &self.scope(name, "pull")).await;
    }

    async fn download_manifest(&self, request: Request, scope: &str, reference: &Reference) -> Result<Manifest, Error> {
        self.count(|counters| counters.manifest_gets += 1);
        let response = self.send(request, scope).await?;
        read_verified(response, reference).await.map_err(|error| self.record_failure(error))
    }

    fn manifest_request(&self, method: Method, name: &RepositoryName, reference: &Reference) -> Request {
        let url = self.repository_url(name, &format!("manifests/{reference}"));
        let class = if method == Method::GET { Class::Pull } else { Class::Head };
        Request { class, ..Request::new(method, url) }.header("accept", ACCEPTED_TYPES.join(", "))
    }
}

/// `None` unless the response to a HEAD identifies the requested manifest.
fn described_manifest(reference: &Reference, response: &Response) -> Option<ManifestHead> {
    let media_type = media_type(response);
    let digest = match (reference, response.content_digest()) {
        _ if response.is_web_page() => None,
        (Reference::Tag(_), stated) => stated,
        (Reference::Digest(digest), Some(stated)) => (stated == *digest).then_some(stated),
        (Reference::Digest(digest), None) => media_type.is_some().then_some(*digest),
    };
    // A server that runs its GET handler without a body states the digest of no bytes.
    let digest = digest.filter(|digest| digest.algorithm().digest(b"") != *digest)?;
    Some(ManifestHead { digest, media_type, size: response.content_length(), body: None })
}

async fn read_verified(mut response: Response, reference: &Reference) -> Result<Manifest, Error> {
    let body = response.read("a manifest", MANIFEST_BYTES_MAX).await?;
    let expected = expected_digest(reference, &response);
    let digest = digest_of(expected.map_or(Algorithm::Sha256, |digest| digest.algorithm()), &body);
    match expected {
        Some(expected) if expected != digest => {
            return Err(response.invalid(format!("wrong bytes for manifest {expected}: their digest is {digest}")));
        }
        None if !body.trim_ascii().starts_with(b"{") || parse::is_truncated(&body) => {
            return Err(response.malformed(&body, "a manifest that is not JSON"));
        }
        _ => {}
    }
    Ok(Manifest { digest, media_type: media_type(&response), body })
}

fn expected_digest(reference: &Reference, response: &Response) -> Option<Digest> {
    match reference {
        Reference::Digest(digest) => Some(*digest),
        Reference::Tag(_) => response.content_digest(),
    }
}

/// File servers, object stores and proxies send a generic type for any manifest.
fn media_type(response: &Response) -> Option<String> {
    let media_type = essence(response.header("content-type")?);
    (media_type.len() <= MEDIA_TYPE_BYTES_MAX && media_type.starts_with("application/vnd.")).then_some(media_type)
}
