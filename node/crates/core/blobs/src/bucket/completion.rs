//! Completes a multipart upload, although any request that the node has abandoned may still take effect.
//!
//! - A completion whose response is lost may be running. A second one beside it can destroy the object (minio/minio
//!   issue 17858), so the node watches for the object before it sends another.
//! - An abandoned part may replace its retry, with another ETag. The node then lists the parts, and uses those ETags.

use std::time::Duration;

use domain::injected::{Bug, is_active};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStoreExt as _};
use runtime::clock;
use runtime::threads::expect_long_step;

use super::driver::{COMPLETION_MAX, Driver, REQUEST_MAX};
use super::errors::{is_part_refused, is_unanswered};
use super::marker::Marker;
use super::{Bucket, xml};

/// How often the node looks for the object of a completion that has not been answered.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The least time for which a completion may continue after its connection has ended.
pub(super) const SETTLE_MIN: Duration = Duration::from_secs(if cfg!(test) { 4 } else { 30 });
const ATTEMPTS_MAX: usize = 3;

pub(super) struct Completion<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) objects: &'a dyn Driver,
    pub(super) key: &'a Path,
    pub(super) id: &'a MultipartId,
    pub(super) parts: Vec<PartId>,
    pub(super) size: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Completed {
    /// The server has accepted the list of parts.
    Answered,
    /// An object of the right size exists.
    Found,
}

impl Bucket {
    /// Whether an object of this size exists, or appears within `limit`.
    pub(super) async fn wait_for_object(&self, key: &Path, size: u64, limit: Duration) -> Result<bool, Error> {
        let started = clock::now();
        loop {
            expect_long_step(REQUEST_MAX + POLL_INTERVAL);
            match self.objects.head(key).await {
                Ok(object) if object.size == size => return Ok(true),
                Ok(_) | Err(Error::NotFound { .. }) if started.elapsed() >= limit => return Ok(false),
                Ok(_) | Err(Error::NotFound { .. }) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
    }
}

impl Completion<'_> {
    /// Calls `save` whenever `marker` has changes that a later attempt must know.
    pub(super) async fn run(
        mut self,
        marker: &mut Marker,
        save: impl Fn(&Marker) -> Result<(), Error>,
    ) -> Result<Completed, Error> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            marker.is_unconfirmed = true;
            save(marker)?;
            let started = clock::now();
            let error = match self.send().await {
                Ok(completed) => return Ok(completed),
                Err(error) => error,
            };
            let may_be_running = is_unanswered(&error) && !is_active(Bug::TrustAnswer);
            let settle = (started.elapsed() * 2).clamp(SETTLE_MIN, COMPLETION_MAX);
            // A refusal can also mean that an earlier attempt has succeeded.
            let limit = if may_be_running { settle } else { Duration::ZERO };
            let found = if is_active(Bug::TrustAnswer) {
                Ok(false)
            } else {
                self.bucket.wait_for_object(self.key, self.size, limit).await
            };
            marker.is_unconfirmed = *found.as_ref().unwrap_or(&may_be_running);
            save(marker)?;
            if found? {
                return Ok(Completed::Found);
            }
            let should_retry = attempts < ATTEMPTS_MAX
                && (may_be_running || (is_part_refused(&error) && self.adopt_listed_parts(marker).await?));
            if !should_retry {
                return Err(error);
            }
        }
    }

    /// Ends once the object exists, because the response may never come.
    async fn send(&self) -> Result<Completed, Error> {
        expect_long_step(COMPLETION_MAX + REQUEST_MAX);
        let appeared = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if self.bucket.objects.head(self.key).await.is_ok_and(|object| object.size == self.size) {
                    break;
                }
            }
        };
        let completion = self.objects.complete_multipart(self.key, self.id, self.parts.clone());
        tokio::select! {
            biased;
            result = completion => result.map(|_| Completed::Answered),
            () = appeared => Ok(Completed::Found),
        }
    }

    /// Takes over the server's ETags. Returns whether any differed.
    async fn adopt_listed_parts(&mut self, marker: &mut Marker) -> Result<bool, Error> {
        let mut has_changed = false;
        for (number, listed) in self.bucket.admin.list_parts(self.key, self.id).await? {
            if let Some(part) = self.parts.get_mut(number)
                && let Some(id) = with_etag(&part.content_id, &listed)
            {
                part.content_id = id;
                marker.replaced.insert(number);
                has_changed = true;
            }
        }
        Ok(has_changed)
    }
}

/// None if the part already has this ETag. The library's id of a part is its ETag, or XML that adds a checksum.
fn with_etag(id: &str, etag: &str) -> Option<String> {
    let current = xml::text(id, "e_tag").unwrap_or_else(|| id.to_owned());
    let [current, etag] = [current.as_str(), etag].map(|etag| etag.trim_matches('"'));
    (!current.is_empty() && current != etag).then(|| id.replacen(current, etag, 1))
}
