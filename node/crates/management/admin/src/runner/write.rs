//! The steps that all changes share: authorizing, catching up with the leader, preconditions, dry runs and retries.

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::Revision;
use state::{Command, Condition, Resource};
use tokio::time::timeout;

use super::batch::Turn;
use super::change::Change;
use super::context::{Backend, Context};
use super::plan::Plan;
use crate::revocation::Recipients;
use crate::{Error, ErrorKind};

/// Attempts of a change that keeps losing against concurrent changes of the same resource.
pub const ATTEMPTS_MAX: usize = 16;
/// How long a change waits for the leader. It covers an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Enough for a round trip between any two regions.
const OPTIONAL_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// A message and its hint.
const OUTDATED: (&str, &str) = ("the resource has changed since it was read", "read it again, and repeat the change");

/// The one definition of an operation that changes something. It is implemented for the operation's input.
///
/// `T` is what the operation returns beside its [`Change`]. The runner takes a trait object, so that it is not compiled
/// again for each operation.
#[boxed]
pub trait Mutation<T: Send = ()>: Sync {
    /// Who may make the change. The runner asks before and after it has caught up with the leader.
    fn authorize(&self, caller: &Context) -> Result<(), Error>;

    /// What ETags and preconditions refer to.
    fn resource(&self, _context: &Context) -> Option<Resource> {
        None
    }

    /// Validates the input and describes the change. It writes nothing.
    async fn plan(&self, context: &Context) -> Result<Plan<T>, Error>;

    /// Proposes the plan's commands, and returns the last revision. In a dry run, `Write::origin` makes `consensus`
    /// check each proposal and write nothing, so an implementation must use it for every write.
    async fn commit(&self, write: &Write, plan: &mut Plan<T>) -> Result<u64, Error> {
        write.propose(&plan.commands).await
    }
}

/// A change in progress. It dereferences to a context that includes every change acknowledged in any region.
#[derive(derive_more::Deref)]
pub struct Write {
    #[deref]
    context: Context,
    /// The resource, and its version in `context`.
    observed: Option<Condition>,
    /// The commands must fail if that version has changed.
    is_pinned: bool,
    /// Held until the plan is made, if the change is part of a batch.
    turn: Option<Turn>,
}

impl Context {
    /// Authorizes and plans a change, and commits it unless this is a dry run.
    #[boxed]
    pub async fn run<T: Send + 'static>(&self, input: &dyn Mutation<T>) -> Result<Change<T>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let mut write = Write { is_pinned: false, ..self.begin(input).await? };
            match write.run(input).await {
                Err(error) if write.is_pinned && self.should_retry(&error) => {}
                result => return result,
            }
        }
        Err(Error::precondition("other requests keep changing this resource", "retry"))
    }

    /// True if a concurrent change got in between, and the client does not want to be told.
    pub fn should_retry(&self, error: &Error) -> bool {
        error.kind == ErrorKind::PreconditionFailed && self.precondition.is_empty()
    }

    /// The first half of [`Context::run`], for a front end that completes its input from the resource's state.
    pub(crate) async fn begin<T: Send>(&self, input: &dyn Mutation<T>) -> Result<Write, Error> {
        // A failed precondition reveals whether the resource exists, so authorize first.
        input.authorize(self)?;
        let mut context = self.caught_up().await?;
        let mut turn = None;
        if let Some(ticket) = &self.ticket {
            turn = ticket.take_turn().await?;
            context = context.refreshed()?;
        }
        input.authorize(&context)?;
        Ok(Write { turn, ..Write::new(input.resource(&context), context)? })
    }

    /// The newest revision of this node, which includes the changes of this request.
    pub fn applied_revision(&self) -> u64 {
        self.services().metadata.local_view().map_or(0, |view| view.revision().0)
    }

    /// Counts against the limit of an account without a role. A costly plan calls this itself, before its work.
    pub(crate) fn count_change(&self) -> Result<(), Error> {
        if self.is_dry_run() { Ok(()) } else { Ok(self.backend().authorizer.count_change(self.viewer())?) }
    }

    /// Includes recent changes from other regions in the local state, if the leader answers soon.
    #[boxed]
    pub async fn try_catch_up(&self) {
        let metadata = &self.services().metadata;
        if metadata.quorum().has_quorum {
            drop(timeout(OPTIONAL_CATCH_UP_TIMEOUT, metadata.view(ReadConsistency::Linearizable, None)).await);
        }
    }

    #[boxed]
    pub(crate) async fn caught_up(&self) -> Result<Context, Error> {
        let metadata = &self.services().metadata;
        if self.viewer().is_operator() {
            // Without a quorum this returns the local state. The proposal then waits for a leader itself.
            metadata.view(ReadConsistency::Pull, None).await?;
        } else if self.is_dry_run() {
            self.try_catch_up().await;
        } else if self.backend().wait_for(true, None).await.is_err() {
            let message = format!("nothing was changed, because {}", self.describe_lost_quorum());
            let hint = if metadata.own_member().is_plain {
                "use another region, or retry once a majority of the regions is up"
            } else {
                "use another node, or retry once a majority of the voting nodes is up"
            };
            return Err(Error::new(ErrorKind::Unavailable, message, hint));
        }
        self.refreshed()
    }
}

impl Backend {
    /// Waits until this node has applied `revision` and, if `is_strict`, every acknowledged change.
    #[boxed]
    pub async fn wait_for(&self, is_strict: bool, revision: Option<Revision>) -> Result<(), Error> {
        let consistency = if is_strict { ReadConsistency::Linearizable } else { ReadConsistency::Local };
        let read = timeout(CATCH_UP_TIMEOUT, self.services.metadata.view(consistency, revision)).await;
        read.map_err(|_| Error::unavailable("this region has not caught up", "retry, or use another region"))??;
        Ok(())
    }
}

impl Write {
    pub(crate) fn new(resource: Option<Resource>, context: Context) -> Result<Write, Error> {
        let observed = match resource {
            Some(resource) => Some(Condition { version: context.view().resource_version(&resource)?, resource }),
            None => None,
        };
        let write = Write { context, observed, is_pinned: true, turn: None };
        write.check_precondition()?;
        Ok(write)
    }

    /// The second half of [`Context::run`]. `input` must name the resource that was passed to [`Context::begin`].
    pub(crate) async fn run<T: Send>(&mut self, input: &dyn Mutation<T>) -> Result<Change<T>, Error> {
        input.authorize(self)?;
        let mut plan = input.plan(self).await.map_err(|error| self.refused(error))?;
        drop(self.turn.take());
        if let Some(consent) = &self.consent {
            consent.check(&plan.change.risks, self.is_dry_run())?;
        }
        self.is_pinned |= plan.is_pinned;
        plan.change.dry_run = self.is_dry_run();
        plan.change.etag = self.observed_etag();
        if plan.change.changed || self.intent.always_commit {
            if plan.is_rate_limited {
                self.count_change()?;
            }
            let recipients = Recipients::of(&plan.commands, self.view())?;
            let revision = input.commit(self, &mut plan).await.map_err(|error| self.refused(error))?;
            if self.intent.always_commit || (plan.change.changed && !self.is_dry_run()) {
                plan.change.revision = (revision > 0).then_some(revision);
                plan.change.etag = self.current_etag()?;
            }
            if !self.is_dry_run() && revision > 0 {
                match &self.ticket {
                    Some(ticket) => ticket.confirm_later(recipients, revision),
                    None => plan.change.unapplied = recipients.confirm(&self.services().metadata, revision).await,
                }
                self.record_unapplied(plan.change.unapplied.as_ref());
            }
        }
        if !self.viewer().may_be_operator() {
            plan.change.command.clear();
        }
        let Change { command, risks, .. } = &mut plan.change;
        if !risks.is_empty() && !command.is_empty() && !command.split(' ').any(|word| word == "--yes") {
            command.push_str(" --yes");
        }
        Ok(plan.change)
    }

    fn observed_etag(&self) -> Option<String> {
        self.observed.as_ref()?.version.map(|version| version.to_string())
    }

    fn current_etag(&self) -> Result<Option<String>, Error> {
        let Some(observed) = &self.observed else { return Ok(None) };
        let version = self.services().metadata.local_view()?.resource_version(&observed.resource)?;
        Ok(version.map(|version| version.to_string()))
    }

    fn check_precondition(&self) -> Result<(), Error> {
        let etag = self.observed_etag();
        let is_match = self.precondition.passes_if_match(etag.as_deref());
        let (message, hint) = match &etag {
            _ if is_match && self.precondition.passes_if_none_match(etag.as_deref()) => return Ok(()),
            _ if self.observed.is_none() => ("this operation has no ETag to match", "send it without If-Match"),
            None => ("the resource does not exist", "check the name, or create it"),
            Some(_) if is_match => ("the resource already exists", "choose another name, or change the existing one"),
            Some(_) => OUTDATED,
        };
        Err(Error::new(ErrorKind::PreconditionFailed, message, hint))
    }

    fn is_conditional(&self) -> bool {
        !self.precondition.is_empty() || self.is_pinned
    }

    /// The origin of the commands, with which `apply` checks the caller and the resource's version again.
    pub(crate) fn origin(&self) -> Origin {
        let condition = self.observed.clone().filter(|_| self.is_conditional());
        Origin { is_dry_run: self.is_dry_run(), condition, ..self.viewer().origin(self.address.clone()) }
    }

    /// Proposes the commands in order, and returns the last revision.
    pub(crate) async fn propose(&self, commands: &[Command]) -> Result<u64, Error> {
        let mut revision = 0;
        for command in commands {
            revision = self.services().execute(self.origin(), command.clone()).await?;
        }
        Ok(revision)
    }

    /// Converts the refusal of a well-formed request, which can only conflict with the cluster's state or rules.
    pub(crate) fn refused(&self, error: Error) -> Error {
        let kind = if error.kind == ErrorKind::InvalidArgument { ErrorKind::Rejected } else { error.kind };
        // An operation's own checks may notice a concurrent change before `apply` does.
        if matches!(kind, ErrorKind::Rejected | ErrorKind::FailedPrecondition | ErrorKind::Aborted)
            && self.is_conditional()
            && self.current_etag().is_ok_and(|etag| etag != self.observed_etag())
        {
            return Error::new(ErrorKind::PreconditionFailed, OUTDATED.0, OUTDATED.1);
        }
        Error { kind, ..error }
    }
}
