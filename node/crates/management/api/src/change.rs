//! The steps that all changes share: catching up with the leader, preconditions, and the report of what was done.

use std::ops::Deref;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::Role;
use schemars::JsonSchema;
use serde::Serialize;
use state::level::MANAGEMENT_LEVEL;
use state::{Condition, Resource};
use tokio::time::timeout;

use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::{Code, Error};

/// How long a change waits for the leader. It covers an election.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a round trip between any two regions.
const OPTIONAL_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// A message and its hint.
const OUTDATED: (&str, &str) = ("the resource has changed since it was read", "read it again, and repeat the change");

/// What a request did or, in a dry run, would do.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Change_{T}")]
pub struct Change<T = ()> {
    pub dry_run: bool,
    /// False if everything already was as requested.
    pub changed: bool,
    /// True if the resource did not exist before.
    pub created: bool,
    /// The change in one sentence.
    pub summary: String,
    /// Its effects, one per line.
    pub details: Vec<String>,
    pub warnings: Vec<String>,
    /// The equivalent command, quoted for a POSIX shell. It contains no secrets. Empty without a role.
    pub command: String,
    /// The revision of the change. Null if nothing was written.
    pub revision: Option<u64>,
    /// The resource's version after the request. Null if it does not exist or has no versions.
    pub etag: Option<String>,
    pub result: T,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct Secret {
    /// The secret that this request generated, if any. It cannot be read again.
    pub secret: Option<String>,
}

impl<T> Change<T> {
    pub(crate) fn with_secret(self, secret: Option<String>) -> Change<Secret> {
        let secret = secret.filter(|_| !self.dry_run);
        self.with_result(Secret { secret })
    }

    pub fn with_result<U>(self, result: U) -> Change<U> {
        let Change { dry_run, changed, created, summary, details, warnings, command, revision, etag, result: _ } = self;
        Change { dry_run, changed, created, summary, details, warnings, command, revision, etag, result }
    }

    pub fn with_details(self, details: Vec<String>) -> Change<T> {
        Change { details, ..self }
    }

    pub fn with_warnings(self, warnings: Vec<String>) -> Change<T> {
        Change { warnings, ..self }
    }
}

/// A change in progress. It dereferences to a context that includes every change acknowledged in any region.
pub struct Write {
    context: Context,
    /// The resource, and its version in `context`.
    observed: Option<Condition>,
}

impl Context {
    /// Starts a change. Authorize first, because a failed precondition reveals whether `resource` exists.
    #[boxed]
    pub async fn begin(&self, resource: Option<Resource>) -> Result<Write, Error> {
        self.catch_up().await?;
        let context = self.refreshed()?;
        if context.viewer().role() < self.viewer().role() {
            context.require_role(Role::Operate)?;
        }
        let observed = match resource {
            Some(resource) => Some(Condition { version: context.view().resource_version(&resource)?, resource }),
            None => None,
        };
        let write = Write { context, observed };
        write.check_precondition()?;
        Ok(write)
    }

    /// Includes recent changes from other regions in the local state, if the leader answers soon.
    pub(crate) async fn try_catch_up(&self) {
        let metadata = &self.services().metadata;
        if metadata.quorum().has_quorum {
            drop(timeout(OPTIONAL_CATCH_UP_TIMEOUT, metadata.view(ReadConsistency::Linearizable, None)).await);
        }
    }

    async fn catch_up(&self) -> Result<(), Error> {
        let metadata = &self.services().metadata;
        if self.is_dry_run() {
            self.try_catch_up().await;
        } else if !matches!(
            timeout(CATCH_UP_TIMEOUT, metadata.view(ReadConsistency::Linearizable, None)).await,
            Ok(Ok(_))
        ) {
            let message = format!("nothing was changed, because {}", self.describe_lost_quorum());
            let hint = if metadata.own_member().is_plain {
                "use another region, or retry once a majority of the regions is up"
            } else {
                "use another node, or retry once a majority of the voting nodes is up"
            };
            return Err(Error::new(Code::Unavailable, message, hint));
        }
        Ok(())
    }
}

impl Write {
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
        Err(Error::new(Code::PreconditionFailed, message, hint))
    }

    /// The origin of the command. If the request has a precondition, `apply` checks it again.
    pub fn origin(&self) -> Origin {
        let condition = self.observed.clone().filter(|_| !self.precondition.is_empty());
        Origin { is_dry_run: self.is_dry_run(), condition, ..self.viewer().origin(self.address.clone()) }
    }

    /// The origin of a command that was derived from the resource's state, and so must fail if that has changed.
    pub fn pinned_origin(&self) -> Origin {
        let has_conditions = self.services().metadata.format_level() >= MANAGEMENT_LEVEL;
        if has_conditions { Origin { condition: self.observed.clone(), ..self.origin() } } else { self.origin() }
    }

    /// Converts the refusal of a well-formed request, which can only conflict with the cluster's state or rules.
    pub fn refused(&self, error: admin::error::Error) -> Error {
        let error = Error::from(error);
        if !matches!(error.code, Code::InvalidArgument | Code::Conflict) {
            return error;
        }
        // An operation's own checks may notice a concurrent change before `apply` does.
        if self.current_etag().is_ok_and(|etag| etag != self.observed_etag()) {
            return Error::new(Code::PreconditionFailed, OUTDATED.0, OUTDATED.1);
        }
        Error { code: Code::Conflict, ..error }
    }

    /// Counts a change of robots or grants against the limit of an account that is not an operator.
    pub(crate) fn count_access_change(&self) -> Result<(), Error> {
        if self.is_dry_run() {
            return Ok(());
        }
        Ok(self.backend().authorizer.count_change(self.viewer())?)
    }

    /// Reports that everything already is as requested.
    pub fn unchanged(&self, summary: impl Into<String>, command: CliCommand) -> Change {
        Change {
            dry_run: self.is_dry_run(),
            changed: false,
            created: false,
            summary: summary.into(),
            details: Vec::new(),
            warnings: Vec::new(),
            command: if self.viewer().may_be_operator() { command.to_string() } else { String::new() },
            revision: None,
            etag: self.observed_etag(),
            result: (),
        }
    }

    /// Reports a command that was applied at `revision`, or that passed its dry run.
    pub fn changed(&self, revision: u64, summary: impl Into<String>, command: CliCommand) -> Result<Change, Error> {
        let change = Change { changed: true, ..self.unchanged(summary, command) };
        Ok(if self.is_dry_run() {
            change
        } else {
            Change { revision: Some(revision), etag: self.current_etag()?, ..change }
        })
    }

    /// Like [`Write::changed`], for a PUT. `subject` is a phrase such as "the user ci".
    pub(crate) fn stored(&self, revision: u64, subject: &str, command: CliCommand) -> Result<Change, Error> {
        let created = self.observed_etag().is_none();
        let verb = if created { "Create" } else { "Update" };
        Ok(Change { created, ..self.changed(revision, format!("{verb} {subject}"), command)? })
    }

    /// Like [`Write::unchanged`], for a PUT.
    pub(crate) fn kept(&self, subject: &str, command: CliCommand) -> Change {
        self.unchanged(format!("Leave {subject} unchanged"), command)
    }
}

impl Deref for Write {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}
