//! Gives an image another tag, in its own repository or in another one (a promotion).
//!
//! This proposes the mounts and manifest puts of a push, as the caller, so every rule of a push applies. All of them
//! are first tried on the local state. The tag moves last, on condition that it has not moved since then. An
//! interrupted promotion therefore leaves the tag unchanged, and its repetition skips what the target already has.

mod plan;
mod signatures;

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::{Digest, MemberId, Reference, RepositoryName, Revision, Tag};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use replication::handle::ResponseDeadline;
use runtime::clock::{self, Instant};
use state::View;
use state::command::{Command, Promotion, Proposal, ProposalSource, PutManifest};
use state::outcome::{GateDenial, Refusal};

use self::plan::Plan;
use crate::fault::{self, ReadFault, WriteFault};
use crate::manifest::{Attempt, Manifests, PutError, WaitPolicy};
use crate::read::blocking;

/// Proposals in flight for one promotion.
const CONCURRENCY: usize = 32;
/// Even under a very short response deadline, each attempt must make progress.
const COPY_TIME_MIN: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub source: RepositoryName,
    pub reference: Reference,
    pub target: RepositoryName,
    pub tag: Tag,
}

impl Request {
    /// The commands that the request would propose in this state.
    pub fn commands(&self, view: &View) -> Result<Vec<Command>, Error> {
        Ok(self.commands_of(&plan::make(view, self)?).collect())
    }

    fn commands_of(&self, plan: &Plan) -> impl Iterator<Item = Command> {
        let puts = plan.stages.iter().flatten().chain([&plan.last]);
        plan.blobs
            .iter()
            .map(|digest| self.mount(*digest))
            .chain(puts.map(|put| Command::PutManifest(Box::new(put.clone()))))
    }

    fn mount(&self, digest: Digest) -> Command {
        Command::MountBlob { from: Some(self.source.clone()), to: self.target.clone(), digest }
    }
}

/// What a retag did or, in a dry run, would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub digest: Digest,
    /// Where the tag pointed before.
    pub previous: Option<Digest>,
    /// The manifests that the target lacked.
    pub manifests: u64,
    /// The blobs that the target lacked.
    pub blobs: u64,
    /// Tags such as `sha256-….sig` that were copied.
    pub attached_tags: Vec<Tag>,
    /// Such tags that were not copied, because the target would have lost an entry.
    pub conflicts: Vec<Tag>,
    pub revision: Revision,
}

/// Only with [`Error::Put`] can the tag have moved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the image does not exist")]
    UnknownImage,
    #[error("a tag of that form attaches signatures to an image")]
    ReservedTag,
    #[error("with its attachments, it has more than {allowed} {what}")]
    TooLarge { what: &'static str, allowed: usize },
    #[error("strict residency keeps its layers out of regions that may store the target")]
    Confined,
    #[error("the manifest `{0}` is corrupt on this node")]
    Corrupt(Digest),
    #[error("the copy did not finish in time")]
    Unfinished,
    /// `tag` is the one that the refused command would have set.
    #[error("{refusal}")]
    Refused { refusal: Refusal, tag: Option<Tag> },
    #[error(transparent)]
    Put(#[from] PutError),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

impl From<state::view::Error> for Error {
    fn from(error: state::view::Error) -> Self {
        Error::Read(error.into())
    }
}

impl Manifests {
    /// The caller must be allowed to pull from the source: `apply` checks that for blobs, but not for manifests.
    #[boxed]
    pub async fn retag(&self, request: &Request, origin: &Origin) -> Result<Report, Error> {
        let started = clock::now();
        let (Plan { blobs, stages, last, report }, denial) = Box::pin(self.prepare(request, origin, started)).await?;
        if let Some(denial) = Box::pin(self.gate_denial(request, origin, report.digest, denial)).await? {
            if !origin.is_dry_run && denial.as_block().is_none() {
                self.gates.count_refused_promotion();
            }
            let tag = denial.tag.clone();
            return Err(Error::Refused { refusal: Refusal::from(denial), tag });
        }
        if origin.is_dry_run {
            return Ok(report);
        }
        // If the tag stays, the last put has no audit record that could stand for the others.
        let of_parts = Self::with_source(request, origin, report.previous != Some(report.digest));
        let time_left = self.metadata.wait_max().saturating_sub(started.elapsed()).max(COPY_TIME_MIN);
        match tokio::time::timeout(time_left, self.copy(request, &of_parts, blobs, stages, started)).await {
            // These faults would suggest that the tag may have moved.
            Err(_)
            | Ok(Err(Error::Put(PutError::Write(WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. })))) => {
                return Err(Error::Unfinished);
            }
            Ok(result) => result?,
        }
        let revision = self.put_copy(&Self::with_source(request, origin, false), last, started).await?;
        Ok(Report { revision, ..report })
    }

    async fn prepare(
        &self,
        request: &Request,
        origin: &Origin,
        started: Instant,
    ) -> Result<(Plan, Option<GateDenial>), Error> {
        let deadline = ResponseDeadline::from(started + self.metadata.wait_max());
        loop {
            let view = if origin.is_dry_run {
                self.metadata.reads.local_view()?
            } else {
                self.metadata.view(ReadConsistency::Linearizable, None).await?
            };
            let member = self.metadata.reads.identity().member;
            let work = {
                let request = request.clone();
                let origin = origin.clone();
                move || prepare(view, &request, &origin, member)
            };
            let prepared = blocking(work).await?;
            let Err(Error::Refused { refusal, .. }) = &prepared else { return prepared };
            if !self.restore_missing(&request.source, refusal, &deadline).await.map_err(|_| Error::Unfinished)? {
                return prepared;
            }
        }
    }

    fn with_source(request: &Request, origin: &Origin, is_part: bool) -> Origin {
        let from = match &request.reference {
            Reference::Tag(tag) => format!("{}:{tag}", request.source),
            Reference::Digest(digest) => format!("{}@{digest}", request.source),
        };
        Origin { promotion: Some(Promotion { from, is_part }), ..origin.clone() }
    }

    /// Why the retag is certain to fail at a gate. `trial` is the refusal that it gets without evidence.
    async fn gate_denial(
        &self,
        request: &Request,
        origin: &Origin,
        digest: Digest,
        trial: Option<GateDenial>,
    ) -> Result<Option<GateDenial>, ReadFault> {
        // A copy in another repository could be pulled there.
        if request.source != request.target
            && let Some(name) = state::access::client_name(&origin.actor)
            && self.metadata.security.access()?.permissions(Some(name), &request.source).actions.reserved().is_empty()
            && let Some(denial) = self.gates.pull_denial(&request.source, digest).await?
        {
            return Ok(Some(denial));
        }
        let Some(denial) = trial else { return Ok(None) };
        let may_pass = self.gates.may_pass(&denial, &request.source).await?;
        Ok((!may_pass).then_some(denial))
    }

    async fn copy(
        &self,
        request: &Request,
        origin: &Origin,
        blobs: Vec<Digest>,
        stages: Vec<Vec<PutManifest>>,
        started: Instant,
    ) -> Result<(), Error> {
        let mounts = stream::iter(blobs).map(|digest| self.mount(request, origin, digest));
        mounts.buffer_unordered(CONCURRENCY).try_collect::<Vec<()>>().await?;
        for stage in stages {
            let puts = stream::iter(stage).map(|put| self.put_copy(origin, put, started));
            puts.buffer_unordered(CONCURRENCY).try_collect::<Vec<Revision>>().await?;
        }
        Ok(())
    }

    async fn mount(&self, request: &Request, origin: &Origin, digest: Digest) -> Result<(), Error> {
        if self.replication.is_last_replica_corrupt(digest).await {
            return Err(Error::Refused { refusal: Refusal::UnknownDigests { digests: vec![digest] }, tag: None });
        }
        let Err(error) = self.metadata.writes.propose(origin.clone(), request.mount(digest)).await else {
            return Ok(());
        };
        let refusal = fault::extract_refusal(error, &self.metadata.unavailable("")).map_err(PutError::Write)?;
        Err(Error::Refused { refusal, tag: None })
    }

    async fn put_copy(&self, origin: &Origin, put: PutManifest, started: Instant) -> Result<Revision, Error> {
        let digest = put.digest;
        let tag = put.tags.first().cloned();
        let wait_policy = WaitPolicy::after(started.elapsed());
        let attempt =
            Attempt { origin: origin.clone(), command: put, matches_any: false, wait_policy, submitted: None };
        match self.propose_gated(attempt).await? {
            Ok(revision) => Ok(revision),
            // A concurrent request has made the same change.
            Err(Refusal::Precondition { current }) if current == Some(digest) => Ok(self.metadata.revisions().applied),
            Err(refusal) => Err(Error::Refused { refusal, tag }),
        }
    }
}

/// Makes the plan and tries it, so that a promotion that must fail copies nothing. The trial has no evidence, so a
/// gate's refusal is not final, and is returned with the plan.
fn prepare(
    view: View,
    request: &Request,
    origin: &Origin,
    member: MemberId,
) -> Result<(Plan, Option<GateDenial>), Error> {
    let plan = plan::make(&view, request)?;
    let as_of = view.revision();
    let to_proposal = |command| Proposal {
        request: runtime::random::request_id(),
        as_of,
        wall_ms: clock::wall_ms(),
        actor: origin.actor.clone(),
        member,
        source: ProposalSource {
            condition: origin.condition.clone(),
            uses_role: origin.uses_role,
            ..ProposalSource::default()
        },
        command,
    };
    let puts: Vec<&PutManifest> = plan.stages.iter().flatten().chain([&plan.last]).collect();
    let first = view.first_refusal(request.commands_of(&plan).map(to_proposal))?;
    let denial = match first {
        None => None,
        Some((_, Refusal::Gated(denial))) => Some(*denial),
        Some((position, refusal)) => {
            let put = position.checked_sub(plan.blobs.len()).and_then(|position| puts.get(position));
            return Err(Error::Refused { refusal, tag: put.and_then(|put| put.tags.first().cloned()) });
        }
    };
    Ok((plan, denial))
}
