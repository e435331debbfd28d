//! Manifest operations: GET, PUT and DELETE.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use consensus::Origin;
use domain::reference::is_referrers_list;
use domain::{Algorithm, Digest, Reference, RepositoryName, Revision, Tag, manifest as document};
use ring::digest as hash;
use runtime::DurationHistogram;
use state::command::{ManifestChild, Precondition, PutManifest};
use state::outcome::{BlockDenial, GateDenial, InvalidCommand, LimitKind, Refusal, RemoteRefusal};
use state::scope::ReadTarget;
use state::{Command, View};

use crate::blocks::Blocks;
use crate::condition::{Condition, current_text};
use crate::deletion::Deletions;
use crate::fault::{AsOf, ReadFault, WriteFault};
use crate::gate::GateChecks;
use crate::overtime::ActivePush;
use crate::pulls::PullTracker;
use crate::read::{MetadataClient, ReadOptions, blocking};

mod gated;
mod get;
mod propose;
mod verify;

pub use get::{GetError, StoredManifest};
pub(crate) use propose::Attempt;

/// Bodies of at least this size are hashed and parsed on the blocking thread pool.
const BLOCKING_BYTES_MIN: usize = 32 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// HTTP 400, or 413 if the manifest is too large.
    #[error(transparent)]
    Invalid(#[from] document::Error),
    /// The repository's policy does not accept schema 1 manifests. HTTP 400.
    #[error("{}", RemoteRefusal::Schema1 { repository: repository.to_string() })]
    Schema1 { repository: RepositoryName },
    /// The body does not hash to the digest in the URL. HTTP 400.
    #[error("content hashes to `{actual}`, not to `{expected}`")]
    Digest { expected: Digest, actual: Digest },
    /// HTTP 400 MANIFEST_BLOB_UNKNOWN.
    #[error("the manifest references {} blobs or manifests that are not in `{repository}`", digests.len())]
    Missing { repository: RepositoryName, digests: Vec<Digest> },
    /// A descriptor declares the wrong size, so clients that verify sizes could not pull the manifest. HTTP 400.
    #[error("`{digest}` has {held} bytes, but the manifest declares {stated}")]
    Size { digest: Digest, stated: u64, held: u64 },
    /// `If-Match` or `If-None-Match` failed. HTTP 412.
    #[error("precondition failed: {}", current_text(*.current))]
    Precondition { current: Option<Digest> },
    /// HTTP 403.
    #[error("tag `{tag}` is immutable by the policy of `{prefix}`")]
    Immutable { tag: String, prefix: String },
    /// HTTP 403.
    #[error("{0}; an empty image cannot replace it")]
    Deployed(Refusal),
    /// HTTP 403.
    #[error("at most {allowed} tags may point to one manifest; delete some of them first")]
    TooManyTags { allowed: u64 },
    /// HTTP 403.
    #[error("{0}")]
    Gated(Box<GateDenial>),
    /// HTTP 403.
    #[error("{0}")]
    Blocked(Box<BlockDenial>),
    /// The blobs did not get enough replicas in time. The manifest was not stored. HTTP 503.
    #[error("{0}; retry later")]
    NotDurable(MissingReplicas),
    /// Replication is progressing, but the response deadline has passed. The manifest was not stored. HTTP 429, which
    /// containerd retries five times, whereas it retries 503 at most once.
    #[error("{0}; replication continues, push again in a moment")]
    Replicating(MissingReplicas),
    #[error(transparent)]
    Write(#[from] WriteFault),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

impl PutError {
    /// The message for a reader without a role, if the usual one names `cluster-cli`.
    pub fn without_cli(&self) -> Option<String> {
        match self {
            Self::Schema1 { repository } => {
                Refusal::Remote(RemoteRefusal::Schema1 { repository: repository.to_string() }).without_cli()
            }
            Self::Gated(denial) => denial.without_cli(),
            Self::Write(WriteFault::ReadOnly { without_cli, .. }) => without_cli.clone(),
            _ => None,
        }
    }
}

/// How far a manifest's blobs are from their durability.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{missing} blobs of the manifest are in {have} of the {need} {} that the durability policy requires{}{causes}",
    describe_domains(*.is_within_region),
    if .causes.is_empty() { "" } else { ", because " }
)]
pub struct MissingReplicas {
    /// The number of under-replicated blobs.
    pub missing: usize,
    /// The lowest replica count among them.
    pub have: u32,
    /// The required replica count.
    pub need: u32,
    /// The counts are those of the two-copy rule, and not of regions.
    pub is_within_region: bool,
    /// The members that could not take the blobs, each with the reason. Empty if none is known.
    pub causes: String,
}

fn describe_domains(is_within_region: bool) -> &'static str {
    if is_within_region { "members or zones" } else { "regions" }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    /// HTTP 403 DENIED.
    #[error("{0}; to delete it anyway, use `cluster-cli image delete --force`")]
    Deployed(Refusal),
    /// No such repository. HTTP 404 NAME_UNKNOWN.
    #[error("repository `{repository}` is not known")]
    UnknownRepository { repository: RepositoryName },
    /// No such manifest or tag. HTTP 404 MANIFEST_UNKNOWN.
    #[error("`{reference}` is not known in `{repository}`")]
    Unknown { repository: RepositoryName, reference: Reference },
    /// HTTP 403.
    #[error("tag `{tag}` is immutable by the policy of `{prefix}`")]
    Immutable { tag: String, prefix: String },
    /// `If-Match` or `If-None-Match` failed. HTTP 412.
    #[error("precondition failed: {}", current_text(Some(*.current)))]
    Precondition { current: Digest },
    #[error(transparent)]
    Write(#[from] WriteFault),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

/// Decides whether a put may wait for a scan, or for its blobs to replicate, which can take minutes.
#[derive(Clone, derive_more::Debug)]
#[debug("WaitPolicy")]
pub struct WaitPolicy {
    may_wait: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The client's request, which may outlast the response deadline.
    push: Option<Arc<ActivePush>>,
    /// The part of the response deadline that passed before the put began.
    waited: Duration,
}

impl WaitPolicy {
    /// `may_wait` is called before each wait.
    pub fn new(push: Arc<ActivePush>, waited: Duration, may_wait: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        WaitPolicy { may_wait: Arc::new(may_wait), push: Some(push), waited }
    }

    /// Waits until the response deadline.
    pub fn always() -> Self {
        WaitPolicy::after(Duration::ZERO)
    }

    /// Waits until the response deadline, of which `waited` has already passed.
    pub(crate) fn after(waited: Duration) -> Self {
        WaitPolicy { may_wait: Arc::new(|| true), push: None, waited }
    }

    fn may_wait(&self) -> bool {
        (self.may_wait)()
    }
}

/// A manifest to store.
#[derive(Clone, Debug)]
pub struct PutRequest {
    pub repository: RepositoryName,
    /// The tag or digest in the URL.
    pub reference: Reference,
    /// Distinct tags from `?tag=`, for a put by digest.
    pub tags: Vec<Tag>,
    /// Stored verbatim.
    pub body: Bytes,
    pub content_type: Option<String>,
    /// `If-Match`, `If-None-Match`.
    pub condition: Option<Condition>,
    /// The client, for authorization and the audit log.
    pub origin: Origin,
    pub wait_policy: WaitPolicy,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutOutcome {
    /// Uses the algorithm of the digest in the URL, or SHA-256 for a put by tag.
    pub digest: Digest,
    /// The revision of the latest change to the manifest or its tags.
    pub revision: Revision,
    /// Returned in the `OCI-Subject` header.
    pub subject: Option<Digest>,
    /// The tags from `?tag=`, returned in the `OCI-Tag` header.
    pub tags: Vec<Tag>,
}

pub struct Manifests {
    pub(crate) metadata: MetadataClient,
    deletions: Deletions,
    blocks: Blocks,
    pub(crate) replication: replication::Handle,
    durability_wait_max: Duration,
    serve_stale_head: bool,
    verifier: verify::BodyVerifier,
    pub(crate) durability_waits: DurationHistogram,
    pub(crate) pulls: PullTracker,
    pub(crate) gates: Arc<dyn GateChecks>,
}

impl Manifests {
    /// False if a manifest HEAD, with which most pulls begin, needs a quorum.
    pub fn serves_stale_head(&self) -> bool {
        self.serve_stale_head
    }

    pub(crate) fn new(
        metadata: MetadataClient,
        replication: replication::Handle,
        durability_wait_max: Duration,
        serve_stale_head: bool,
        pulls: PullTracker,
        gates: Arc<dyn GateChecks>,
    ) -> Self {
        Manifests {
            deletions: Deletions::new(metadata.clone()),
            blocks: Blocks::new(metadata.clone()),
            metadata,
            replication,
            durability_wait_max,
            serve_stale_head,
            verifier: verify::BodyVerifier::default(),
            durability_waits: DurationHistogram::default(),
            pulls,
            gates,
        }
    }

    /// Stores a manifest and moves its tags.
    #[boxed]
    pub async fn put(&self, put: PutRequest) -> Result<PutOutcome, PutError> {
        let PutRequest { repository, reference, tags, body, content_type, condition, origin, wait_policy } = put;
        if origin.ingest.is_none() {
            self.metadata.check_writable(&repository).await?;
        }
        let algorithm = match &reference {
            Reference::Digest(digest) => digest.algorithm(),
            Reference::Tag(_) => Algorithm::Sha256,
        };
        let (parsed, actual, body) = parse_and_hash(body, content_type, algorithm).await?;
        let (tags_to_set, echoed_tags) = match reference {
            Reference::Digest(expected) if expected != actual => return Err(PutError::Digest { expected, actual }),
            Reference::Digest(_) => (tags.clone(), tags),
            Reference::Tag(tag) => (vec![tag], Vec::new()),
        };
        let matches_any = condition == Some(Condition::Present);
        let precondition = match condition {
            Some(Condition::Present) => Some(self.resolve_match_any(&repository, actual, &tags_to_set).await?),
            other => other.and_then(Condition::into_precondition),
        };
        let subject = parsed.subject.map(|subject| subject.digest);
        let command = build_command(repository.clone(), parsed, actual, body, tags_to_set, precondition);
        let revision = if origin.is_dry_run {
            self.dry_run_put(origin, command, &repository).await?
        } else {
            let attempt = Attempt { origin, command, matches_any, wait_policy, submitted: None };
            let outcome = self.propose_gated(attempt).await?;
            outcome.map_err(|refusal| put_error(refusal, &repository, &self.metadata))?
        };
        Ok(PutOutcome { digest: actual, revision, subject, tags: echoed_tags })
    }

    /// Turns `If-Match: *` into a precondition that the state machine can check: the current digests, from a
    /// linearizable read.
    async fn resolve_match_any(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        tags: &[Tag],
    ) -> Result<Precondition, PutError> {
        let target = ReadTarget::Manifests(repository);
        let (repository, tags) = (repository.clone(), tags.to_vec());
        let find = move |view: &View| -> Result<Option<Vec<Digest>>, state::view::Error> {
            if tags.is_empty() {
                return Ok(view.manifest(&repository, &digest)?.map(|_| vec![digest]));
            }
            let mut current = Vec::with_capacity(tags.len());
            for tag in &tags {
                let Some(row) = view.tag(&repository, tag)? else { return Ok(None) };
                current.push(row.digest);
            }
            Ok(Some(current))
        };
        let (current, _) = self.metadata.query_of(target, ReadOptions::default().strict(), find).await?;
        current.map(Precondition::Matches).ok_or(PutError::Precondition { current: None })
    }

    /// Deletes a tag, or a manifest with all its tags, if the condition holds.
    #[boxed]
    pub async fn delete(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        condition: Option<Condition>,
        origin: Origin,
    ) -> Result<AsOf, DeleteError> {
        let command = match reference {
            Reference::Digest(digest) if condition.as_ref().is_some_and(|condition| !condition.holds(digest)) => {
                return Err(self.failed_condition_error(repository, *digest).await?);
            }
            Reference::Digest(digest) => Command::DeleteManifest { repository: repository.clone(), digest: *digest },
            Reference::Tag(tag) => Command::DeleteTag {
                repository: repository.clone(),
                tag: tag.clone(),
                precondition: condition.and_then(Condition::into_precondition),
            },
        };
        let refusal = match self.deletions.propose(origin, command, repository, reference).await? {
            Ok(as_of) => return Ok(as_of),
            Err(refusal) => refusal,
        };
        let repository = repository.clone();
        match refusal {
            Refusal::UnknownRepository => Err(DeleteError::UnknownRepository { repository }),
            Refusal::UnknownManifest | Refusal::UnknownDigests { .. } => {
                Err(DeleteError::Unknown { repository, reference: reference.clone() })
            }
            Refusal::Immutable { tag, prefix } => Err(DeleteError::Immutable { tag, prefix }),
            Refusal::Deployed { .. } => Err(DeleteError::Deployed(refusal)),
            Refusal::Precondition { current: Some(current) } => Err(DeleteError::Precondition { current }),
            other => Err(WriteFault::from_refusal(&other, &self.metadata.unavailable("")).into()),
        }
    }

    /// The error for a delete whose digest fails the condition. A missing manifest returns 404 regardless of the
    /// condition.
    async fn failed_condition_error(
        &self,
        repository: &RepositoryName,
        digest: Digest,
    ) -> Result<DeleteError, ReadFault> {
        let reference = Reference::Digest(digest);
        match self.get(repository, &reference, ReadOptions::default().strict(), true).await {
            Ok(_) => Ok(DeleteError::Precondition { current: digest }),
            Err(GetError::UnknownRepository { repository, .. }) => Ok(DeleteError::UnknownRepository { repository }),
            Err(GetError::Unknown { repository, reference, .. }) => Ok(DeleteError::Unknown { repository, reference }),
            Err(GetError::Read(fault)) => Err(fault),
        }
    }
}

fn put_error(refusal: Refusal, repository: &RepositoryName, metadata: &MetadataClient) -> PutError {
    match refusal {
        Refusal::UnknownDigests { digests } => PutError::Missing { repository: repository.clone(), digests },
        Refusal::SizeMismatch { digest, declared, actual } => PutError::Size { digest, stated: declared, held: actual },
        Refusal::Remote(RemoteRefusal::Schema1 { .. }) => PutError::Schema1 { repository: repository.clone() },
        Refusal::Precondition { current } => PutError::Precondition { current },
        Refusal::Immutable { tag, prefix } => PutError::Immutable { tag, prefix },
        Refusal::Deployed { .. } => PutError::Deployed(refusal),
        Refusal::Gated(denial) => PutError::Gated(denial),
        Refusal::Blocked(denial) => PutError::Blocked(denial),
        Refusal::Invalid(InvalidCommand::TooMany { kind: LimitKind::TagsPerManifest, allowed, .. }) => {
            PutError::TooManyTags { allowed }
        }
        other => metadata.explain(&other).into(),
    }
}

pub(crate) fn build_command(
    repository: RepositoryName,
    parsed: document::Manifest,
    digest: Digest,
    body: Bytes,
    tags: Vec<Tag>,
    precondition: Option<Precondition>,
) -> PutManifest {
    let document::Manifest { media_type, children, subject, artifact_type, annotations } = parsed;
    // A client that adds to such a list keeps the entries that have been deleted since.
    let is_list = children.iter().any(|child| child.may_be_manifest) && is_referrers_list(&body, &digest, &tags);
    let child = |child: document::Child| {
        let document::Child { digest, size, is_external, may_be_manifest } = child;
        ManifestChild { digest, size, exempt: is_external || is_list, may_be_manifest }
    };
    PutManifest {
        repository,
        digest,
        media_type,
        body,
        children: children.into_iter().map(child).collect(),
        subject,
        artifact_type,
        annotations: subject.and(annotations),
        tags,
        precondition,
    }
}

pub(crate) async fn parse_and_hash(
    body: Bytes,
    content_type: Option<String>,
    algorithm: Algorithm,
) -> Result<(document::Manifest, Digest, Bytes), PutError> {
    let large = body.len() >= BLOCKING_BYTES_MIN;
    let work = move || {
        let parsed = document::parse(&body, content_type.as_deref())?;
        Ok::<_, document::Error>((parsed, document::digest_of(algorithm, &body), body))
    };
    Ok(if large { blocking(work).await?? } else { work()? })
}

/// A short hash of a response body, used as its `ETag`.
pub fn fingerprint(bytes: &[u8]) -> String {
    domain::digest::encode_hex(&hash::digest(&hash::SHA256, bytes).as_ref()[..16])
}
