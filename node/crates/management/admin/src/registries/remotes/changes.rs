//! What the changes of upstreams, imports and mirrors share.

use domain::Role;
use domain::text::secret_warning;
use remotes::OperationError;
use state::rows::RemoteKind;

use super::{allowlist, stored};
use crate::runner::{RiskKind, WarningCode, non_empty};
use crate::types::{ChangeRemoteResponse, PreviewChangeRequest, RemoteConnection};
use crate::{CliCommand, Context, Detail, Error, ErrorKind, Plan, Services, Settings};

type Outcome = Result<ChangeRemoteResponse, OperationError>;

/// `command` is the CLI's command group: upstream, import or mirror.
pub(super) fn explain(services: &Services, command: &str, error: OperationError) -> Error {
    let list_hint = format!("see `cluster-cli {command} list`");
    match error {
        OperationError::Invalid { message, hint } => Error::invalid(message, hint),
        OperationError::UnknownImport(_) => Error::not_found(error, ""),
        OperationError::NotFound(message) => Error::not_found(message, &list_hint),
        OperationError::Conflict(message) => Error::precondition(message, ""),
        // Not `Unavailable`, which would make the CLI repeat a wrong password on every node.
        OperationError::Remote(error) => {
            let hint =
                if error.is_retryable() { "check that the nodes can reach the registry, then retry" } else { "" };
            Error::new(ErrorKind::Aborted, error, hint)
        }
        OperationError::Propose(error) => services.explain(error),
        OperationError::Read(error) => error.into(),
    }
}

pub(super) fn unknown(kind: RemoteKind, name: &str) -> Error {
    Error::not_found(format!("{kind} `{name:.200}` not found"), format!("see `cluster-cli {kind} list`"))
}

/// Only an owner may connect to an address outside the allowlist.
pub(super) fn check_address(context: &Context, connection: &Option<RemoteConnection>) -> Result<(), Error> {
    match connection {
        Some(connection) if !context.has_role(Role::Own) => allowlist::check(&context.view().egress()?, connection),
        _ => Ok(()),
    }
}

/// Describes new settings. `before` are those that they replace, in the row of this kind and name.
pub(super) fn put(
    context: &Context,
    (kind, name): (RemoteKind, &str),
    command: CliCommand,
    connection: &Option<RemoteConnection>,
    settings: &Settings,
    before: Option<Settings>,
) -> Plan {
    let mut details = Vec::from_iter(url(connection).map(|url| Detail::Value("address", url.to_owned())));
    details.extend(settings.diff(before.as_ref()));
    if connection.is_some() && details.is_empty() {
        details.push(Detail::Value("connection", "changed".to_owned()));
    }
    let stored = before.as_ref().and_then(|_| stored::read(context.services(), context.view(), kind, name));
    let dropped = dropped_options(connection, stored);
    let mut cleared = settings.cleared(before.as_ref());
    cleared.extend(dropped.iter().filter_map(Detail::setting));
    details.extend(dropped);
    let access = connection.as_ref().map(connection_options).unwrap_or_default();
    let command = access.append_to(settings.append_to(command)).flag_if(before.is_some(), "--replace");
    let command = command.clearing(&cleared);
    let unchecked = connection.as_ref().filter(|_| !context.intent.skip_password_warning);
    let doubt = unchecked.and_then(|given| secret_warning(&given.password));
    Plan::put(before.is_some(), &format!("the {kind} {name}"), details, command)
        .warn(WarningCode::Remote, doubt.map(|problem| format!("the password for the other registry {problem}")))
}

/// A failed preview is no error, because the change itself explains an invalid request best.
pub(super) async fn with_preview(plan: Plan, context: &Context, change: PreviewChangeRequest) -> Plan {
    match crate::policies::preview::local(context.services(), change).await {
        Ok(preview) => plan.deleting(&preview),
        Err(error) => plan.risk(RiskKind::DeletesImages, [format!("cannot preview what this deletes: {error}")]),
    }
}

/// Adds the warnings from the contact with the other registry, and returns the revision.
pub(super) fn report(plan: &mut Plan, context: &Context, command: &str, result: Outcome) -> Result<u64, Error> {
    let response = result.map_err(|error| explain(context.services(), command, error))?;
    plan.change.warn(WarningCode::Remote, response.warnings);
    Ok(response.revision)
}

/// A new connection replaces the whole stored one, also the options that it omits.
fn dropped_options(connection: &Option<RemoteConnection>, stored: Option<RemoteConnection>) -> Vec<Detail> {
    let (Some(connection), Some(stored)) = (connection, stored) else { return Vec::new() };
    // The check of a new connection records the realm again.
    let realm = if connection.skip_check { stored.realm } else { String::new() };
    let before = RemoteConnection { realm, password: String::new(), ..stored };
    connection_options(connection).dropped(&connection_options(&before))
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
        .with_flag("skip-checks", connection.skip_check)
}

pub(super) fn url(connection: &Option<RemoteConnection>) -> Option<&str> {
    non_empty(&connection.as_ref()?.url)
}

/// Adds what a resumed import or mirror would move and delete. The other registry may be down, and must not block it.
/// Only a job that prunes can delete, so for any other the comparison is made only in a dry run.
pub(super) async fn with_next_pass(
    mut plan: Plan,
    context: &Context,
    prunes: bool,
    preview: impl Future<Output = Outcome>,
) -> Plan {
    const WAIT: std::time::Duration = std::time::Duration::from_secs(10);
    if !context.is_dry_run() && !(prunes && context.consent.is_some()) {
        return plan;
    }
    let Ok(Ok(found)) = tokio::time::timeout(WAIT, preview).await else {
        let warning = "cannot preview what the next pass moves or deletes";
        return plan.warn(WarningCode::Remote, [warning]).risk(RiskKind::DeletesImages, prunes.then_some(warning));
    };
    let deletions = Vec::from_iter(found.warnings.iter().filter(|line| prunes && may_announce_deletion(line)));
    if !deletions.is_empty() {
        plan.change.risks.push(RiskKind::DeletesImages.of_each("the next pass deletes tags or images", deletions));
    }
    plan.effects(found.warnings)
}

/// True for a line of such a preview that names or counts a deletion, or says that the preview is incomplete.
fn may_announce_deletion(line: &str) -> bool {
    let names_one = line.contains(" deletes ") && !line.ends_with(" deletes nothing");
    let counts_some = line.ends_with(" to delete") && !line.ends_with(" 0 to delete");
    names_one || counts_some || line.starts_with("more may change")
}
