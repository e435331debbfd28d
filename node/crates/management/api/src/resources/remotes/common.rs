//! What the routes for upstreams, imports and mirrors share.

use std::time::Duration;

use admin::operation::Operation;
use admin::remotes::stored::is_stored;
use admin::types::{ChangeRemoteResponse, RemoteConnection};
use schemars::JsonSchema;
use serde::Serialize;
use state::Resource;
use state::rows::RemoteKind;

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::settings::Settings;
use crate::syntax::REMOTE;

/// Registry accounts cannot have the role `own`.
pub(super) const IS_OWNER: bool = false;
/// A request pins pages of the state file, and load balancers give up after a minute.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(50);

type Stored = Result<ChangeRemoteResponse, admin::error::Error>;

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

    pub(super) fn phrase(self) -> String {
        format!("the {} {}", self.0, self.1)
    }

    pub(super) fn command(self, verb: &str) -> CliCommand {
        CliCommand::new(&format!("{} {verb}", self.0)).arg(self.1)
    }

    pub(super) fn authorize(self, context: &Context, operation: Operation) -> Result<(), Error> {
        context.authorize(operation)?;
        REMOTE.check(self.1)
    }

    pub(super) fn found<T>(self, context: &Context, status: Option<T>) -> Result<Versioned<T>, Error> {
        let Subject(kind, name) = self;
        let unknown =
            || Error::not_found(format!("there is no {kind} `{name}`"), &format!("list the {kind}s to check the name"));
        Ok(Versioned { status: status.ok_or_else(unknown)?, etag: context.etag(&self.resource())? })
    }

    pub(super) async fn begin(self, context: &Context, operation: Operation) -> Result<Write, Error> {
        self.authorize(context, operation)?;
        context.begin(Some(self.resource())).await
    }

    /// `None` if `connection` is what is already stored.
    pub(super) fn new_connection(
        self,
        write: &Write,
        connection: Option<RemoteConnection>,
    ) -> Option<RemoteConnection> {
        connection.filter(|given| !is_stored(write.services(), write.view(), self.0, self.1, given))
    }

    /// Reports an action. `verb` is the summary up to the subject.
    pub(super) fn changed(
        self,
        write: &Write,
        result: Stored,
        verb: &str,
        command: CliCommand,
    ) -> Result<Change, Error> {
        let ChangeRemoteResponse { revision, warnings } = result.map_err(|error| write.refused(error))?;
        Ok(write.changed(revision, format!("{verb} {}", self.phrase()), command)?.with_warnings(warnings))
    }

    /// Reports a PUT.
    pub(super) fn stored(self, write: &Write, result: Stored, put: Put) -> Result<Change, Error> {
        let ChangeRemoteResponse { revision, warnings } = result.map_err(|error| write.refused(error))?;
        Ok(write.stored(revision, &self.phrase(), put.command)?.with_details(put.details).with_warnings(warnings))
    }
}

/// What a PUT would change, and the equivalent command.
pub(super) struct Put {
    pub(super) command: CliCommand,
    details: Vec<String>,
    pub(super) replaces: bool,
    pub(super) is_redundant: bool,
}

impl Put {
    pub(super) fn new(
        command: CliCommand,
        connection: &Option<RemoteConnection>,
        settings: &Settings,
        before: Option<Settings>,
    ) -> Put {
        let access = connection.as_ref().map(connection_options).unwrap_or_default();
        let mut details = Vec::from_iter(url(connection).map(|url| format!("address: {url}")));
        details.extend(settings.diff(before.as_ref()));
        let replaces = before.is_some();
        let command = access.append_to(settings.append_to(command)).flag_if(replaces, "--replace");
        Put { command, replaces, is_redundant: replaces && connection.is_none() && details.is_empty(), details }
    }
}

fn connection_options(connection: &RemoteConnection) -> Settings {
    Settings::default()
        .with("username", non_empty(&connection.username))
        .with("password-file", non_empty(&connection.password).map(|_| "password.txt"))
        .with("credential-helper", non_empty(&connection.credential_helper))
        .with("ca-file", non_empty(&connection.ca_bundle).map(|_| "ca.pem"))
        .with("realm", non_empty(&connection.realm))
        .with("allow-network", &connection.allow_networks)
        .with("allow-port", &connection.allow_ports)
        .with_flag("allow-http", connection.plain)
        .with_flag("skip-check", connection.skip_check)
}

pub(super) fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

pub(super) fn url(connection: &Option<RemoteConnection>) -> Option<&str> {
    non_empty(&connection.as_ref()?.url)
}

/// Limits the time of an operation that reads much from another registry. `command` does the same without this limit.
pub(super) async fn transfer<T>(
    write: &Write,
    command: &CliCommand,
    operation: impl Future<Output = Result<T, admin::error::Error>>,
) -> Result<T, Error> {
    let message = format!("this takes longer than the API's limit of {} s", TRANSFER_TIMEOUT.as_secs());
    let result = tokio::time::timeout(TRANSFER_TIMEOUT, operation).await;
    result.map_err(|_| Error::conflict(message, &format!("run `{command}`")))?.map_err(|error| write.refused(error))
}
