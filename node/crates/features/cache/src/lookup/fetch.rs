//! Asks the source from this node, and stores the manifests that it returns.

use std::sync::Arc;
use std::time::Duration;

use consensus::Origin;
use domain::{Digest, Reference, Tag};
use futures_util::future::BoxFuture;
use registry::{Condition, ReadOptions, ingest};
use runtime::clock;
use signatures::{is_signature_type, signature_tag};
use state::command::{Command, RemoteChange};
use state::outcome::{Refusal, RemoteRefusal};
use state::rows::Referrer;
use state::view::{is_immutable, tag_subject};
use tokio::time::timeout;
use upstream::{ErrorKind, ManifestHead};

use super::{Lookups, lists, parse};
use crate::answer::{Answer, Content, Found, Mode, Query, failure_lifetime};
use crate::health::{Failure, FailureKind, increment};
use crate::source::Source;

/// Deadline of a whole lookup, including all pages of a list.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_mins(1);
/// Includes the GET that replaces a failed HEAD.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
const GET_TIMEOUT: Duration = Duration::from_secs(20);
/// A manifest whose write takes longer is served without waiting for it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a manifest that could not be stored is served from memory.
const BODY_LIFETIME: Duration = Duration::from_hours(1);
/// For the signatures that a pull copies during a cut-over.
const SIGNATURES_TIMEOUT: Duration = Duration::from_secs(5);
/// Referrers of one image. Attestations have the same artifact type as signatures.
const SIGNATURES_MAX: usize = 64;
const EMPTY_CONFIG: &str = "application/vnd.oci.empty.v1+json";

impl Lookups {
    pub(super) fn fetch(self: Arc<Self>, source: Source, query: Query, mode: Mode) -> BoxFuture<'static, Answer> {
        Box::pin(async move {
            let (started, settings) = (clock::now(), &source.remote.settings);
            let can_serve_stale = mode == Mode::Cached && !source.is_fallback() && self.has_copy(&source, &query);
            let backoff = source.backing_off();
            let result = match backoff.filter(|failure| can_serve_stale || failure.kind == FailureKind::LoginRejected) {
                Some(failure) => Err(failure),
                None => {
                    let result = timeout(LOOKUP_TIMEOUT, self.find(&source, &query, mode)).await;
                    result.unwrap_or_else(|_| Err(source.record_timeout()))
                }
            };
            let (found, failure) = match result {
                Ok(found) => found,
                Err(failure) if can_serve_stale => {
                    let expires = clock::now() + failure_lifetime(&failure, settings);
                    return Answer { expires, ..Answer::failed(failure) };
                }
                Err(failure) => return Answer::failed(failure),
            };
            let lifetime = match (&query, &found) {
                (Query::Body(_), Found::Unstored(_)) => BODY_LIFETIME,
                (Query::Body(_), _) => Duration::ZERO,
                _ => found.lifetime(settings, self.has_copy(&source, &query)),
            };
            match self.reads.local_view() {
                Ok(view) => Answer { revision: view.revision(), failure, ..Answer::new(found, started + lifetime) },
                Err(error) => Answer::failed(error.into()),
            }
        })
    }

    /// True if a client can be served although the lookup fails.
    fn has_copy(&self, source: &Source, query: &Query) -> bool {
        match query {
            Query::Manifest(Reference::Tag(tag)) => {
                matches!(self.reads.local_view().and_then(|view| view.tag(&source.repository, tag)), Ok(Some(_)))
            }
            Query::Manifest(Reference::Digest(_)) | Query::Body(_) => false,
            Query::Tags | Query::Referrers(_) => {
                let earlier = self.memo.get(source, query);
                earlier.is_some_and(|answer| matches!(answer.found, Found::Tags(_) | Found::Referrers(_)))
            }
        }
    }

    /// A failure beside the result means that the source could not confirm it.
    async fn find(
        self: &Arc<Self>,
        source: &Source,
        query: &Query,
        mode: Mode,
    ) -> Result<(Found, Option<Failure>), Failure> {
        let found = match query {
            Query::Manifest(Reference::Tag(tag)) => self.find_tag(source, tag, mode).await,
            Query::Manifest(Reference::Digest(digest)) if self.is_stored(source, digest)? => Ok(Found::Stored(*digest)),
            Query::Manifest(Reference::Digest(digest)) => match self.body(source, *digest, mode).await? {
                Some(content) => self.keep(source, content, None).await,
                None => Ok(Found::Missing),
            },
            Query::Body(digest) => {
                Ok(self.read_or_download(source, *digest).await?.map_or(Found::Missing, Found::Unstored))
            }
            Query::Tags => lists::tags(source).await,
            Query::Referrers(subject) => {
                let listed = timeout(GET_TIMEOUT, lists::referrers(source, subject)).await;
                return listed.map_err(|_| source.record_timeout())?;
            }
        };
        found.map(|found| (found, None))
    }

    async fn find_tag(self: &Arc<Self>, source: &Source, tag: &Tag, mode: Mode) -> Result<Found, Failure> {
        // The write is conditional on a read that precedes the source's answer, so tags never move back.
        let view = self.registry.manifests().view(&source.repository, ReadOptions::default()).await;
        let before = view.map_err(Failure::other)?.tag(&source.repository, tag)?.map(|row| row.digest);
        // Signature tags may grow even if they are immutable.
        let (_, policy) = self.reads.local_view()?.policy(&source.repository)?;
        if let Some(digest) = before.filter(|_| is_immutable(&policy, tag) && tag_subject(tag).is_none()) {
            return Ok(Found::Stored(digest));
        }
        let reference = Reference::Tag(tag.clone());
        let content = match head(source, &reference).await? {
            None => None,
            Some(ManifestHead { digest, .. }) if Some(digest) == before => return Ok(Found::Stored(digest)),
            Some(ManifestHead { digest, media_type, body: Some(body), .. }) => {
                Some(validate(source, upstream::Manifest { digest, media_type, body }).await?)
            }
            Some(ManifestHead { digest, .. }) => match self.body(source, digest, mode).await? {
                Some(content) => Some(content),
                // The tag has moved again, or the source serves this manifest only by tag.
                None => download(source, &reference).await?,
            },
        };
        let Some(content) = content else {
            if let Some(digest) = before.filter(|_| !source.is_fallback() && self.reads.quorum().has_quorum) {
                let _timed_out = timeout(WRITE_TIMEOUT, self.handle_gone(source, tag, digest)).await;
            }
            return Ok(Found::Missing);
        };
        let condition = before.map_or(Condition::Absent, |digest| Condition::Matches(vec![digest]));
        self.keep(source, content, Some((tag.clone(), condition))).await
    }

    /// Deletes or reports a cached tag that the upstream no longer has.
    async fn handle_gone(&self, source: &Source, tag: &Tag, digest: Digest) {
        let (repository, reference) = (source.repository.clone(), Reference::Tag(tag.clone()));
        let error = if source.remote.settings.follows_deletions {
            let condition = Some(Condition::Matches(vec![digest]));
            let deleted = self.registry.ingest().delete(source.origin(), &repository, &reference, condition).await;
            deleted.err().map(|error| error.to_string())
        } else if self.memo.get(source, &Query::Manifest(reference)).is_none_or(|last| last.found != Found::Missing) {
            let report = Command::Remote(RemoteChange::ReportGone { repository, tag: tag.clone() });
            self.writes.propose(Origin::system(), report).await.err().map(|error| error.to_string())
        } else {
            None
        };
        if let Some(error) = error {
            tracing::debug!(repository = %source.repository, %tag, error, "could not record an upstream deletion");
        }
    }

    fn is_stored(&self, source: &Source, digest: &Digest) -> Result<bool, Failure> {
        Ok(self.reads.local_view()?.manifest(&source.repository, digest)?.is_some())
    }

    /// Returns a manifest without storing it. Concurrent callers share one download.
    pub(super) async fn body(
        self: &Arc<Self>,
        source: &Source,
        digest: Digest,
        mode: Mode,
    ) -> Result<Option<Content>, Failure> {
        let is_warming = mode == Mode::Warm && !self.is_stored(source, &digest)?;
        let _pull = if is_warming { Some(claim_pull(source, digest).await?) } else { None };
        let query = Query::Body(digest);
        // A push during a cut-over arrives at any node, not only at the coordinator.
        let answer = if source.is_fallback() {
            self.ask(source, &query, Mode::Cached, None).await
        } else {
            self.ask_directly(source, &query, Mode::Cached).await
        };
        match answer {
            Answer { found: Found::Unstored(content), .. } => Ok(Some(content)),
            Answer { failure, .. } => failure.map_or(Ok(None), Err),
        }
    }

    /// Reads only this repository. The same digest in another one may be private.
    async fn read_or_download(&self, source: &Source, digest: Digest) -> Result<Option<Content>, Failure> {
        let reference = Reference::Digest(digest);
        if self.is_stored(source, &digest)?
            && let Ok(stored) =
                self.registry.manifests().get(&source.repository, &reference, ReadOptions::default(), false).await
        {
            return Ok(Some(Content { digest, media_type: stored.media_type, body: stored.body }));
        }
        download(source, &reference).await
    }

    /// Stores a manifest if possible. Without a quorum or beyond a quota it is only served.
    async fn keep(
        self: &Arc<Self>,
        source: &Source,
        content: Content,
        tag: Option<(Tag, Condition)>,
    ) -> Result<Found, Failure> {
        let is_stored = if !self.reads.quorum().has_quorum {
            false
        } else if source.is_fallback() {
            let is_image = tag.as_ref().is_none_or(|(tag, _)| tag_subject(tag).is_none());
            if is_image && self.registry.gates().covers(&source.repository) {
                self.fetch_signatures(source, content.digest).await;
            }
            self.copy_in_background(source, &content, tag).await
        } else {
            match timeout(WRITE_TIMEOUT, self.put(source, &content, tag)).await {
                Ok(Ok(())) => true,
                // A concurrent lookup moved the tag. Readers use the stored tag, whatever its digest.
                Ok(Err(ingest::Error::Refused(Refusal::Precondition { current: Some(current) }))) => {
                    return Ok(Found::Stored(current));
                }
                Ok(Err(ingest::Error::Refused(Refusal::Remote(refusal @ RemoteRefusal::Schema1 { .. })))) => {
                    return Err(Failure::new(FailureKind::Permanent, refusal));
                }
                Ok(Err(error)) => {
                    tracing::info!(repository = %source.repository, %error, "serving a manifest without caching it");
                    false
                }
                Err(_) => false,
            }
        };
        if is_stored {
            return Ok(Found::Stored(content.digest));
        }
        increment(&source.remote.stats.not_stored);
        Ok(Found::Unstored(content))
    }

    /// A gate needs an image's signatures before its tag. The import's next pass copies those that this misses.
    async fn fetch_signatures(self: &Arc<Self>, source: &Source, image: Digest) {
        let result = timeout(SIGNATURES_TIMEOUT, Box::pin(self.copy_signatures(source, image))).await;
        if let Ok(Err(error)) = result {
            tracing::debug!(repository = %source.repository, %image, %error, "could not copy an image's signatures");
        }
    }

    async fn copy_signatures(self: &Arc<Self>, source: &Source, image: Digest) -> Result<(), Failure> {
        if let Some(tag) = signature_tag(&image)
            && self.reads.local_view()?.tag(&source.repository, &tag)?.is_none()
            && let Some(content) = download(source, &Reference::Tag(tag.clone())).await?
        {
            self.copy_image(source, &content, Some((tag, Condition::Absent))).await?;
        }
        let (Found::Referrers(referrers), _) = lists::referrers(source, &image).await? else { return Ok(()) };
        for digest in signature_digests(&referrers) {
            if !self.is_stored(source, &digest)?
                && let Some(content) = self.body(source, digest, Mode::Cached).await?
            {
                self.copy_image(source, &content, None).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn put(
        &self,
        source: &Source,
        content: &Content,
        tag: Option<(Tag, Condition)>,
    ) -> Result<(), ingest::Error> {
        let (tag, condition) = tag.unzip();
        let manifest = ingest::Manifest {
            repository: source.repository.clone(),
            digest: content.digest,
            body: content.body.clone(),
            content_type: Some(content.media_type.clone()),
            tags: tag.into_iter().collect(),
            condition,
        };
        Box::pin(self.registry.ingest().put_manifest(source.origin(), manifest)).await?;
        self.memo.forget(source, &Query::Body(content.digest));
        Ok(())
    }
}

/// The referrers that may be signatures. A list may omit the artifact type, or have the config's type in its place.
pub(crate) fn signature_digests(referrers: &[Referrer]) -> Vec<Digest> {
    let typed = referrers.iter().filter(|row| row.artifact_type.as_deref().is_some_and(is_signature_type));
    let untyped = referrers.iter().filter(|row| matches!(row.artifact_type.as_deref(), None | Some("" | EMPTY_CONFIG)));
    typed.chain(untyped).map(|row| row.digest).take(SIGNATURES_MAX).collect()
}

/// Waits for a request about a manifest, and records its result. `None` if the source does not have the manifest.
async fn observe<T>(
    source: &Source,
    limit: Duration,
    request: BoxFuture<'_, Result<T, upstream::Error>>,
) -> Result<Option<T>, Failure> {
    let result = match timeout(limit, request).await {
        Ok(Err(error)) if error.is_refusal() && !source.is_fallback() => Err(examine_refusal(source, &error).await),
        Ok(result) => source.observe(result),
        Err(_) => Err(source.record_timeout()),
    };
    result.inspect_err(|failure| source.back_off(failure))
}

/// An upstream that refuses `/v2/` too has rejected the login, or is behind a firewall. Its cached images then stay.
async fn examine_refusal(source: &Source, refusal: &upstream::Error) -> Failure {
    let check = async { source.remote.client()?.check_login().await };
    match timeout(GET_TIMEOUT, Box::pin(check)).await {
        Ok(Err(error)) if error.is_login_rejected() => source.record_failure(&error),
        Ok(Err(error)) if error.kind == ErrorKind::Denied && error.status == refusal.status => {
            source.record_failure(refusal)
        }
        _ => Failure { is_refusal: true, ..source.record_failure(refusal) },
    }
}

async fn head(source: &Source, reference: &Reference) -> Result<Option<ManifestHead>, Failure> {
    let client = source.client()?;
    observe(source, HEAD_TIMEOUT, Box::pin(client.head_manifest(&source.remote_name, reference))).await
}

async fn download(source: &Source, reference: &Reference) -> Result<Option<Content>, Failure> {
    let client = source.client()?;
    match observe(source, GET_TIMEOUT, Box::pin(client.get_manifest(&source.remote_name, reference))).await? {
        Some(manifest) => validate(source, manifest).await.map(Some),
        None => Ok(None),
    }
}

async fn validate(source: &Source, manifest: upstream::Manifest) -> Result<Content, Failure> {
    let parsed = parse(manifest.body.clone(), manifest.media_type).await;
    let parsed = parsed
        .map_err(|error| source.record_failure(&upstream::Error::new(ErrorKind::Invalid, error).into_permanent()))?;
    Ok(Content { digest: manifest.digest, media_type: parsed.media_type, body: manifest.body })
}

/// Fails if a download would use the part of the rate limit that is reserved for clients. The download counts
/// against the limit while the result is held.
async fn claim_pull(source: &Source, digest: Digest) -> Result<Arc<()>, Failure> {
    let client = source.client()?;
    let reference = Reference::Digest(digest);
    Box::pin(client.refresh_budget(&source.remote_name, &reference)).await;
    let pull = source.remote.warming.clone();
    // Neither the remote's own reference nor this one is another pull.
    let others = Arc::strong_count(&pull) as u64 - 2;
    if !source.is_below_reserve_after(others) {
        return Ok(pull);
    }
    let message = format!(
        "the rest of the rate limit of {} is reserved for pulls; retry later, or lower its --reserve",
        source.remote
    );
    Err(Failure::new(FailureKind::RateLimited, message))
}
