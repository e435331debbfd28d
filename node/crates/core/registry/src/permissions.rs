//! Self-service permission changes: users manage their own robots, and the grants under prefixes that they administer.

use boxed::boxed;
use consensus::Origin;
use domain::Revision;
use state::command::{AuthChange, Command};
use state::outcome::{InvalidCommand, LimitKind, Refusal};

use crate::fault::{self, WriteFault};
use crate::read::MetadataClient;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The change is malformed or refers to something that does not exist. HTTP 400.
    #[error("{0}")]
    Invalid(InvalidCommand),
    /// HTTP 403.
    #[error("limit reached: at most {allowed} {what}")]
    LimitReached { what: LimitKind, allowed: u64 },
    #[error(transparent)]
    Fault(#[from] WriteFault),
}

impl MetadataClient {
    /// Proposes a change. The state machine checks that `origin` is authorized to make it.
    #[boxed]
    pub async fn change_permissions(&self, origin: Origin, change: AuthChange) -> Result<Revision, Error> {
        let refusal = match self.writes.propose(origin, Command::Auth(change)).await {
            Ok(applied) => return Ok(applied.revision),
            Err(error) => fault::extract_refusal(error, &self.unavailable(""))?,
        };
        Err(match refusal {
            Refusal::Invalid(InvalidCommand::TooMany { kind, allowed, .. }) => {
                Error::LimitReached { what: kind, allowed }
            }
            Refusal::Invalid(reason) => Error::Invalid(reason),
            other => WriteFault::from_refusal(&other, &self.unavailable("")).into(),
        })
    }
}
