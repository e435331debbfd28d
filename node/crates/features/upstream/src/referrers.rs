//! Lists referrers, and maintains the tag that replaces the referrers API on older registries.
//!
//! Source: OCI distribution-spec, "Listing Referrers" and "Referrers Tag Schema".

use std::collections::HashSet;

use boxed::boxed;
use bytes::Bytes;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::media_type::OCI_INDEX;
use domain::reference::is_referrers_list;
use domain::reference::referrers_tag;
use domain::{Digest, Reference, RepositoryName};
use http::Method;
use runtime::clock;
use serde_json::{Value, json};
use tls::Url;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Responder};
use crate::manifest::Manifest;
use crate::parse::{self, Descriptor};
use crate::response::Response;
use crate::throttle::Class;
use crate::transport::Request;

const PAGES_MAX: usize = 1000;
const LIST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The time for all pages, in timeouts.
const TIMEOUTS_MAX: u32 = 4;
/// The repositories that are remembered to have the API.
const REPOSITORIES_MAX: usize = 100_000;

impl Client {
    /// Uses the referrers API, or else the referrers tag.
    #[boxed]
    pub async fn referrers(&self, name: &RepositoryName, subject: &Digest) -> Result<Vec<Descriptor>, Error> {
        if let Some(descriptors) = self.referrers_api(name, subject).await? {
            return Ok(descriptors);
        }
        let index = self.referrers_index(name, subject).await?;
        Ok(index.and_then(|index| parse::referrers(&index)).unwrap_or_default())
    }

    /// Like [`Client::referrers`], but an existing referrers tag also replaces an API that answers 5xx and has never
    /// worked. The list may then be incomplete, so the API's error comes with it.
    #[boxed]
    pub async fn referrers_best_effort(
        &self,
        name: &RepositoryName,
        subject: &Digest,
    ) -> Result<(Vec<Descriptor>, Option<Error>), Error> {
        let (index, failure) = match self.referrers_api(name, subject).await {
            Ok(Some(descriptors)) => return Ok((descriptors, None)),
            Ok(None) => (self.referrers_index(name, subject).await?, None),
            Err(error) if self.may_lack_referrers_api(&error) => {
                (self.referrers_index(name, subject).await.unwrap_or_default(), Some(error))
            }
            Err(error) => return Err(error),
        };
        match (index.and_then(|index| parse::referrers(&index)), failure) {
            (None, Some(error)) => Err(error),
            (descriptors, failure) => Ok((descriptors.unwrap_or_default(), failure)),
        }
    }

    fn may_lack_referrers_api(&self, error: &Error) -> bool {
        let is_server_error = error.status.is_some_and(|status| status >= 500);
        is_server_error && error.permits_fallback() && self.0.with_referrers_api.lock().is_empty()
    }

    /// The body of the referrers tag.
    #[boxed]
    pub async fn referrers_index(&self, name: &RepositoryName, subject: &Digest) -> Result<Option<Bytes>, Error> {
        match self.get_manifest(name, &Reference::Tag(referrers_tag(subject))).await {
            // The tag may name an image. GitLab also reads a missing tag as a digest, and answers with the subject.
            Ok(Manifest { digest, body, .. }) => {
                Ok((digest != *subject && is_referrers_list(&body, &digest, &[referrers_tag(subject)])).then_some(body))
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads all pages. Returns `None` if the registry has no referrers API for this repository. A failure that may
    /// pass is an error, so that it is not mistaken for an unsigned image.
    #[boxed]
    pub async fn referrers_api(
        &self,
        name: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, Error> {
        let mut url = self.repository_url(name, &format!("referrers/{subject}"));
        let (mut all, mut seen, mut bytes) = (Vec::new(), HashSet::new(), 0);
        let deadline = clock::now() + self.0.transport.timeout * TIMEOUTS_MAX;
        for page in 0..PAGES_MAX {
            let (response, body) = match self.referrers_page(name, url).await {
                Ok(fetched) => fetched,
                Err(error) if suggests_missing_api(&error) => return self.confirm_missing_api(name, page, error),
                Err(error) => return Err(error),
            };
            let Some(entries) = parse::referrers(&body) else {
                let error = response.malformed(&body, "a referrers list that is not an image index");
                return if error.is_retryable() { Err(error) } else { self.confirm_missing_api(name, page, error) };
            };
            self.remember_referrers_api(name);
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

    async fn referrers_page(&self, name: &RepositoryName, url: Url) -> Result<(Response, Bytes), Error> {
        let request = Request { class: Class::Referrers, ..Request::new(Method::GET, url) };
        let mut response = self.send(request.header("accept", OCI_INDEX), &self.scope(name, "pull")).await?;
        match response.read("a referrers page", MANIFEST_BYTES_MAX).await {
            Ok(body) => Ok((response, body)),
            // An oversized list shows that the API exists.
            Err(error) if error.kind == ErrorKind::Invalid && !response.is_web_page() => {
                Err(Error { responder: Responder::Local, ..error })
            }
            Err(error) => Err(error),
        }
    }

    /// An API that has answered before is failing, not missing. Only a 404 for the first page overrides that.
    fn confirm_missing_api(
        &self,
        name: &RepositoryName,
        page: usize,
        error: Error,
    ) -> Result<Option<Vec<Descriptor>>, Error> {
        let has_answered = self.0.with_referrers_api.lock().contains(name);
        if page == 0 && (error.is_not_found() || !has_answered) {
            return Ok(None);
        }
        Err(Error::new(ErrorKind::Unavailable, error).with_advice("its referrers API has worked before; retry later"))
    }

    fn remember_referrers_api(&self, name: &RepositoryName) {
        let mut repositories = self.0.with_referrers_api.lock();
        if repositories.len() >= REPOSITORIES_MAX {
            repositories.clear();
        }
        repositories.insert(name.clone());
    }

    /// Reads and rewrites the tag, so the caller must not change one subject concurrently.
    #[boxed]
    pub async fn add_to_referrers_tag(
        &self,
        name: &RepositoryName,
        subject: &Digest,
        referrer: Descriptor,
    ) -> Result<(), Error> {
        self.update_referrers_tag(name, subject, &referrer.digest, Some(referrer.to_json())).await
    }

    #[boxed]
    pub async fn remove_from_referrers_tag(
        &self,
        name: &RepositoryName,
        subject: &Digest,
        referrer: &Digest,
    ) -> Result<(), Error> {
        self.update_referrers_tag(name, subject, referrer, None).await
    }

    async fn has_tag(&self, name: &RepositoryName, tag: &Reference) -> Result<bool, Error> {
        match self.head_manifest(name, tag).await {
            Err(error) if error.is_not_found() => Ok(false),
            // Only the listing tells GitLab's answer from a real tag.
            _ => Ok(self.tags(name).allow_empty(true).collect().await?.contains(&tag.to_string())),
        }
    }

    async fn update_referrers_tag(
        &self,
        name: &RepositoryName,
        subject: &Digest,
        referrer: &Digest,
        entry: Option<Value>,
    ) -> Result<(), Error> {
        let tag = Reference::Tag(referrers_tag(subject));
        let taken = || {
            let message = format!("cannot list a referrer at {}, because its tag {name}:{tag} is an image", self.url());
            Err(Error::new(ErrorKind::Rejected, message).with_advice("use a registry that has the referrers API"))
        };
        let mut index: Value = match self.referrers_index(name, subject).await? {
            Some(index) => serde_json::from_slice(&index).unwrap_or_default(),
            None if entry.is_none() => return Ok(()),
            None if self.has_tag(name, &tag).await? => return taken(),
            None => json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [] }),
        };
        let Some(entries) = index.get_mut("manifests").and_then(Value::as_array_mut) else { return taken() };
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

/// Registries and their proxies refuse a route that they do not know in many ways. Harbor before 2.8 answers 401.
fn suggests_missing_api(error: &Error) -> bool {
    match error.responder {
        Responder::Login | Responder::Local => false,
        Responder::Website => error.kind != ErrorKind::Unavailable,
        Responder::Registry | Responder::Redirected => {
            error.status == Some(501) || (!error.is_retryable() && error.permits_fallback())
        }
    }
}
