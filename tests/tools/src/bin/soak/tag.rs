//! Reads and writes a tag, and compares each response with the tag's model.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::{Method, StatusCode};
use tests::client::{HttpRequest, HttpResponse};
use tests::content::sha256;
use tests::image::{Image, MANIFEST};
use tests::registry::{Registry, RegistryError, check_status};
use tokio::time::Instant;

use crate::model::{Outcome, TagModel};
use crate::plan::{CACHE_LAG, STEP_TIMEOUT, TAG_LIFETIME};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Retention keeps it.
    Kept,
    /// Retention deletes it.
    Expiring,
    /// It follows the upstream.
    Cached,
}

pub(crate) struct Reading {
    /// `None` for a 404.
    pub(crate) digest: Option<String>,
    pub(crate) is_stale: bool,
}

pub(crate) struct Tag {
    pub(crate) repository: &'static str,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    model: Mutex<TagModel>,
}

impl Tag {
    pub(crate) fn new(repository: &'static str, name: String, kind: Kind) -> Tag {
        let lifetime = (kind == Kind::Expiring).then_some(TAG_LIFETIME);
        let lag = if kind == Kind::Cached { CACHE_LAG } else { Duration::ZERO };
        Tag { repository, name, kind, model: Mutex::new(TagModel::new(lifetime, lag, Instant::now())) }
    }

    pub(crate) fn model(&self) -> MutexGuard<'_, TagModel> {
        self.model.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails with [`RegistryError::Unexpected`] if the model does not allow the response.
    pub(crate) async fn read(&self, node: &Registry, method: Method) -> Result<Reading, RegistryError> {
        let began = Instant::now();
        let path = manifest_path(self.repository, &self.name);
        let request = HttpRequest::new(method.clone(), path.clone()).header("accept", MANIFEST);
        let mut response = node.send(request.with_timeout(STEP_TIMEOUT)).await?;
        let mut digest = None;
        if response.status != StatusCode::NOT_FOUND {
            response = check_status(&path, StatusCode::OK, response)?;
            digest = Some(response.header("docker-content-digest").to_owned());
        }
        let reading = Reading { digest, is_stale: response.is_marked_stale() };
        let body = (method == Method::GET).then_some(&response.body[..]);
        match self.unmet_expectation(&reading, body, began) {
            None => Ok(reading),
            Some(expected) => Err(RegistryError::Unexpected(format!(
                "{method} {path} returned {} with {:?}; expected {expected}",
                response.status, response.headers
            ))),
        }
    }

    fn unmet_expectation(&self, reading: &Reading, body: Option<&[u8]>, began: Instant) -> Option<String> {
        let digest = reading.digest.as_deref();
        if let Some((digest, body)) = digest.zip(body)
            && sha256(body) != digest
        {
            return Some(format!("a body with that digest, not {:?}", String::from_utf8_lossy(body)));
        }
        let model = self.model();
        if reading.is_stale {
            let was_written = digest.is_some_and(|digest| model.written.contains(digest));
            return (!was_written).then(|| "an image that the tag once pointed to".to_owned());
        }
        (!model.allows(digest, began, Instant::now())).then(|| model.describe(began))
    }

    pub(crate) async fn push(&self, node: &Registry, image: &Image) -> Result<(), RegistryError> {
        for blob in &image.blobs {
            with_timeout(node.push_blob(self.repository, blob)).await?;
        }
        self.write(Some(image), node.put_manifest(self.repository, &self.name, &image.manifest)).await
    }

    /// Sends `request`, which points the tag to `image` or deletes it.
    pub(crate) async fn write(
        &self,
        image: Option<&Image>,
        request: impl Future<Output = Result<HttpResponse, RegistryError>>,
    ) -> Result<(), RegistryError> {
        self.model().begin(image, Instant::now());
        let result = with_timeout(request).await;
        let outcome = match &result {
            Ok(_) => Outcome::Applied,
            Err(RegistryError::Unavailable(_)) => Outcome::NotApplied,
            Err(_) => Outcome::Unknown,
        };
        self.model().finish(outcome, Instant::now());
        result.map(drop)
    }
}

pub(crate) fn manifest_path(repository: &str, reference: &str) -> String {
    format!("/v2/{repository}/manifests/{reference}")
}

pub(crate) async fn with_timeout<T>(step: impl Future<Output = Result<T, RegistryError>>) -> Result<T, RegistryError> {
    let result = tokio::time::timeout(STEP_TIMEOUT, step).await;
    result.unwrap_or_else(|_| Err(RegistryError::Unknown(format!("no response within {STEP_TIMEOUT:?}"))))
}
