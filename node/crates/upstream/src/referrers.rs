//! Lists referrers, and maintains the tag that replaces the referrers API on older registries.
//!
//! Source: OCI distribution-spec, "Listing Referrers" and "Referrers Tag Schema".

use std::collections::HashSet;

use domain::limits::MANIFEST_BYTES_MAX;
use domain::media_type::OCI_INDEX;
use domain::{Digest, Reference, RepositoryName, Tag};
use http::Method;
use runtime::clock;
use serde_json::{Value, json};

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::parse::{self, Descriptor};
use crate::transport::Request;

const PAGES_MAX: usize = 1000;
const LIST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The time for all pages, in timeouts.
const TIMEOUTS_MAX: u32 = 4;

/// The tag `sha256-<hex>`. The specification truncates the digest, so a SHA-512 subject also gets 64 hex digits.
pub fn referrers_tag(subject: &Digest) -> Tag {
    Tag::parse(&format!("{}-{:.64}", subject.algorithm().name(), subject.hex()))
        .expect("a short tag of valid characters")
}

impl Client {
    /// Uses the referrers API, or else the referrers tag.
    pub async fn referrers(&self, name: &RepositoryName, subject: &Digest) -> Result<Vec<Descriptor>, Error> {
        if let Some(descriptors) = self.referrers_api(name, subject).await? {
            return Ok(descriptors);
        }
        match self.get_manifest(name, &Reference::Tag(referrers_tag(subject))).await {
            Ok(index) => Ok(parse::descriptors(&index.body).unwrap_or_default()),
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Reads all pages. Returns `None` if the registry has no referrers API.
    pub async fn referrers_api(
        &self,
        name: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, Error> {
        let (mut url, scope) = (self.repository_url(name, &format!("referrers/{subject}")), self.scope(name, "pull"));
        let (mut all, mut seen, mut bytes) = (Vec::new(), HashSet::new(), 0);
        let deadline = clock::now() + self.0.transport.timeout * TIMEOUTS_MAX;
        for page in 0..PAGES_MAX {
            let mut response = match self.send(Request::new(Method::GET, url).header("accept", OCI_INDEX), &scope).await
            {
                Err(error) if page == 0 && matches!(error.status, Some(400 | 404..=406 | 501)) => return Ok(None),
                Err(error) if error.is_not_found() => return Err(Error { kind: ErrorKind::Unavailable, ..error }),
                result => result?,
            };
            let body = response.read("a referrers page", MANIFEST_BYTES_MAX).await?;
            let entries = parse::descriptors(&body).ok_or_else(|| response.invalid("a malformed referrers list"))?;
            all.extend(entries.into_iter().filter(|entry| seen.insert(entry.digest)));
            bytes += body.len();
            match response.next_page()? {
                _ if bytes > LIST_BYTES_MAX => break,
                None => return Ok(Some(all)),
                Some(next) if next == response.url || clock::now() > deadline => break,
                Some(next) => url = next,
            }
        }
        let limits = "1,000 pages, 16 MiB and 2 minutes";
        Err(Error::new(
            ErrorKind::Invalid,
            format!("the referrers of {subject} at {} do not end within {limits}", self.url()),
        ))
    }

    /// Reads and rewrites the tag, so the caller must not change one subject concurrently.
    pub async fn add_to_referrers_tag(
        &self,
        name: &RepositoryName,
        subject: &Digest,
        referrer: Descriptor,
    ) -> Result<(), Error> {
        self.update_referrers_tag(name, subject, &referrer.digest, Some(referrer.to_json())).await
    }

    pub async fn remove_from_referrers_tag(
        &self,
        name: &RepositoryName,
        subject: &Digest,
        referrer: &Digest,
    ) -> Result<(), Error> {
        self.update_referrers_tag(name, subject, referrer, None).await
    }

    async fn update_referrers_tag(
        &self,
        name: &RepositoryName,
        subject: &Digest,
        referrer: &Digest,
        entry: Option<Value>,
    ) -> Result<(), Error> {
        let tag = Reference::Tag(referrers_tag(subject));
        let mut index: Value = match self.get_manifest(name, &tag).await {
            Ok(index) => serde_json::from_slice(&index.body).unwrap_or_default(),
            Err(error) if error.is_not_found() => {
                json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [] })
            }
            Err(error) => return Err(error),
        };
        let Some(entries) = index.get_mut("manifests").and_then(Value::as_array_mut) else {
            let message = format!("the tag {name}:{tag} at {} is not a referrers index; delete it there", self.url());
            return Err(Error::new(ErrorKind::Rejected, message));
        };
        let referrer = referrer.to_string();
        if entries.iter().any(|listed| listed["digest"] == referrer) == entry.is_some() {
            return Ok(());
        }
        entries.retain(|listed| listed["digest"] != referrer);
        entries.extend(entry);
        // The same referrers give the same index, in whatever order they are removed and added again.
        entries.sort_by(|first, second| first["digest"].as_str().cmp(&second["digest"].as_str()));
        self.put_manifest(name, &tag, OCI_INDEX, index.to_string().into()).await
    }
}
