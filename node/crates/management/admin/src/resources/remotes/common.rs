//! What the routes for upstreams, imports and mirrors share.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use state::Resource;
use state::rows::RemoteKind;

use crate::registries::remotes::stored::is_stored;
use crate::runner::Write;
use crate::syntax::REMOTE;
use crate::types::RemoteConnection;
use crate::{Context, Error, Operation};

/// A request pins pages of the state file, and load balancers time out after a minute.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(50);

#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "Versioned{T}")]
pub struct Versioned<T> {
    #[serde(flatten)]
    pub status: T,
    /// The version of the settings. Progress does not change it.
    pub etag: Option<String>,
}

/// An upstream, import or mirror, which need not exist.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a>(pub(super) RemoteKind, pub(super) &'a str);

impl Subject<'_> {
    fn resource(self) -> Resource {
        Resource::Remote(self.0, self.1.to_owned())
    }

    pub(super) fn authorize(self, context: &Context, operation: Operation) -> Result<(), Error> {
        context.authorize(operation)?;
        REMOTE.check(self.1)
    }

    pub(super) fn found<T>(self, context: &Context, status: Option<T>) -> Result<Versioned<T>, Error> {
        let Subject(kind, name) = self;
        let unknown =
            || Error::not_found(format!("there is no {kind} `{name}`"), format!("list the {kind}s to check the name"));
        Ok(Versioned { status: status.ok_or_else(unknown)?, etag: context.etag(&self.resource())? })
    }

    pub(super) async fn begin(self, context: &Context, operation: Operation) -> Result<Write, Error> {
        self.authorize(context, operation)?;
        Write::new(Some(self.resource()), context.caught_up().await?)
    }

    /// `None` if `connection` is what is already stored. A request that keeps settings is compared once it is complete.
    pub(super) fn new_connection(
        self,
        write: &Write,
        connection: Option<RemoteConnection>,
        keep: &[String],
    ) -> Option<RemoteConnection> {
        connection.filter(|given| !keep.is_empty() || !is_stored(write.services(), write.view(), self.0, self.1, given))
    }
}

/// Limits the time of an operation that reads much from another registry. `command` does the same without this limit.
pub(super) async fn transfer<T>(command: &str, operation: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let message = format!("this takes longer than the API's limit of {} s", TRANSFER_TIMEOUT.as_secs());
    let result = tokio::time::timeout(TRANSFER_TIMEOUT, operation).await;
    result.map_err(|_| Error::precondition(message, format!("run `{command}`")))?
}
