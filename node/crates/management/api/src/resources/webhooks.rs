//! Webhooks: their settings, their deliveries, and the actions that repair them. The admins of a namespace manage
//! their team's, which are named `NAMESPACE/NAME`.

mod model;

use std::collections::BTreeMap;

use admin::error::ErrorKind;
use admin::operation::Operation;
use admin::types::change_webhook_request::Change as Action;
use admin::types::{AddWebhook, ChangeWebhookRequest, RedeliverEvents};
use boxed::boxed;
use domain::event::Position;
use domain::role::team_name;
use domain::text::without_cli_steps;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;

pub use self::model::{Delivery, Webhook, WebhookSettings, is_repository_kind};
use crate::change::Change;
use crate::change::{Secret, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::{Access, Route};
use crate::syntax::{EVENT, REPOSITORY};

/// With these, a team's failing receiver costs the cluster little.
const TEAM_BACKOFF_MS_MIN: u64 = 1_000;
const TEAM_THRESHOLD_MAX: u32 = 100;

pub(crate) fn routes() -> Vec<Route> {
    let listing = Route::get("/webhooks", "listWebhooks", "List webhooks", list).needs(Operation::ShowWebhooks);
    let reads = [
        Route::get("/webhooks/{webhook}", "getWebhook", "Show a webhook", get),
        Route::get("/webhooks/{webhook}/deliveries", "listDeliveries", "List the last 100 attempts", deliveries),
    ];
    let changes = [
        Route::put("/webhooks/{webhook}", "putWebhook", "Create or replace a webhook", put),
        Route::delete("/webhooks/{webhook}", "deleteWebhook", "Delete a webhook", delete),
        Route::post("/webhooks/{webhook}/test", "testWebhook", "Send a test request", test),
        Route::post("/webhooks/{webhook}/redeliver", "redeliverEvents", "Send events again", redeliver),
        Route::post("/webhooks/{webhook}/replay", "replayEvents", "Restart delivery at a revision", replay),
        Route::post("/webhooks/{webhook}/discard", "discardEvents", "Clear dead-lettered events and gaps", discard),
        Route::post("/webhooks/{webhook}/pause", "pauseWebhook", "Pause delivery", pause),
        Route::post("/webhooks/{webhook}/resume", "resumeWebhook", "Resume delivery", resume),
        Route::post("/webhooks/{webhook}/rotate-secret", "rotateWebhookSecret", "Replace the signing secret", rotate),
    ];
    let of_one = reads.into_iter().chain(changes).map(|route| route.needs(Access::Account));
    std::iter::once(listing).chain(of_one).collect()
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct WebhookName {
    pub webhook: String,
}

/// Replaces all settings. The webhook keeps its signing secret and its position in the feed.
#[derive(Clone, Default, Deserialize, JsonSchema)]
pub struct PutWebhook {
    pub webhook: String,
    /// Required for a new webhook. Absent keeps the URL, the headers and the CA bundle.
    pub url: Option<String>,
    /// Extra request headers, by name.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// PEM certificates that verify the receiver. Empty uses the system's trust store.
    #[serde(default)]
    pub ca_bundle: String,
    #[serde(flatten)]
    pub settings: WebhookSettings,
    /// Set by a namespace's page in the console, where operators also create webhooks for the team.
    #[serde(skip)]
    pub for_team: bool,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct Redeliver {
    pub webhook: String,
    /// Event ids, or their ends such as 128/2. Empty means all dead-lettered events.
    #[serde(default)]
    #[schemars(length(max = 1000), inner(pattern(EVENT.pattern)))]
    pub events: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct Replay {
    pub webhook: String,
    /// The first revision to deliver. An earlier one sends events again, and a later one skips events.
    pub from: u64,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct Rotate {
    pub webhook: String,
    /// Stop signing with the old secret, instead of creating a new one.
    #[serde(default)]
    pub finish: bool,
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct TestResult {
    /// False in a dry run, which sends nothing.
    pub delivered: bool,
    /// The receiver's answer, or why there was none.
    pub message: String,
}

/// Passes for a role that permits the operation, and for an admin of the namespace in the webhook's name.
pub fn authorize(context: &Context, name: &str, operation: Operation) -> Result<(), Error> {
    match team_name(name) {
        Some((namespace, _)) => context.authorize_namespace(namespace, operation),
        None => context.authorize(operation),
    }
}

/// True if the webhook exists and is not a team's, whatever its name.
fn belongs_to_operators(context: &Context, name: &str) -> Result<bool, Error> {
    Ok(context.view().webhook(name)?.is_some_and(|hook| !hook.subscription.belongs_to_team))
}

fn find(context: &Context, name: &str) -> Result<admin::types::Webhook, Error> {
    REPOSITORY.check(name)?;
    let unknown = || Error::not_found(format!("there is no webhook `{name}`"), "list the webhooks to check the name");
    // Security control: operator-webhook-hidden
    if !context.may(Operation::ShowWebhooks) && belongs_to_operators(context, name)? {
        return Err(unknown());
    }
    admin::events::webhook(context.view(), name)?.ok_or_else(unknown)
}

pub(super) fn describe(context: &Context, name: &str) -> Result<Webhook, Error> {
    Ok(Webhook::new(find(context, name)?, context.etag(&Resource::Webhook(name.to_owned()))?))
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Webhook>, Error> {
    context.authorize(Operation::ShowWebhooks)?;
    let scan = move |context: &Context| {
        input.page(context.view().webhooks()?, |(name, _)| name.clone()).try_map(|(name, _)| describe(context, &name))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Webhook, Error> {
    authorize(context, &webhook, Operation::ShowWebhooks)?;
    describe(context, &webhook)
}

/// Newest first. The state keeps so few attempts that they always fit on one page.
#[boxed]
pub async fn deliveries(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Page<Delivery>, Error> {
    authorize(context, &webhook, Operation::ShowWebhooks)?;
    Ok(Page { items: find(context, &webhook)?.attempts.into_iter().rev().collect(), next: None })
}

fn require_teams(write: &Write) -> Result<(), Error> {
    if write.services().metadata.format_level() < state::TEAMS_LEVEL {
        let message = "teams can manage webhooks only after all nodes have been upgraded";
        return Err(Error::conflict(message, "ask an operator to finish the upgrade"));
    }
    Ok(())
}

async fn begin(context: &Context, name: &str) -> Result<Write, Error> {
    authorize(context, name, Operation::ChangeWebhook)?;
    REPOSITORY.check(name)?;
    let write = context.begin(Some(Resource::Webhook(name.to_owned()))).await?;
    if write.may(Operation::ChangeWebhook) {
        return Ok(write);
    }
    // A test request does not pass `apply`, which checks these again.
    authorize(&write, name, Operation::ChangeWebhook)?;
    require_teams(&write)?;
    if belongs_to_operators(&write, name)? {
        let message = format!("the name `{name}` is taken by a webhook of the operators");
        return Err(write.denied(message, "choose another name, or ask an operator"));
    }
    write.count_access_change()?;
    Ok(write)
}

/// Returns the revision, and the signing secret if there is a new one.
async fn store(write: &Write, name: &str, action: Action) -> Result<(u64, Option<String>), Error> {
    let request = ChangeWebhookRequest { name: name.to_owned(), change: Some(action) };
    let stored = admin::events::change(write.services(), write.pinned_origin(), request).await;
    let stored = stored.map_err(|error| write.refused(error))?;
    Ok((stored.revision, Some(stored.secret).filter(|secret| !secret.is_empty())))
}

fn command(verb: &str, name: &str) -> CliCommand {
    CliCommand::new("webhook").flag(verb).arg(name)
}

/// Completes and checks the settings of a team's webhook.
fn confine(
    write: &Write,
    namespace: &str,
    before: Option<&Webhook>,
    mut settings: WebhookSettings,
) -> Result<WebhookSettings, Error> {
    require_teams(write)?;
    let is_operator = write.may(Operation::ChangeWebhook);
    if settings.prefix.is_empty() {
        namespace.clone_into(&mut settings.prefix);
    }
    if settings.kinds.is_empty() {
        settings = settings.with_default_kinds();
        settings.kinds.retain(|kind| kind.parse().is_ok_and(is_repository_kind));
    }
    let retries = |settings: &WebhookSettings| (settings.backoff_ms, settings.threshold);
    let is_eager = settings.backoff_ms < TEAM_BACKOFF_MS_MIN || settings.threshold > TEAM_THRESHOLD_MAX;
    if is_eager && !is_operator && before.is_none_or(|hook| retries(&hook.settings) != retries(&settings)) {
        let hint = format!("choose a first retry delay of 1s or more, and at most {TEAM_THRESHOLD_MAX} failures");
        return Err(Error::conflict("a team's webhook cannot retry this often", &hint));
    }
    Ok(settings)
}

#[boxed]
pub async fn put(context: &Context, input: PutWebhook) -> Result<Change<Secret>, Error> {
    let PutWebhook { webhook, url, headers, ca_bundle, settings, for_team } = input;
    let (write, url) = (begin(context, &webhook).await?, url.unwrap_or_default());
    let before = write.view().webhook(&webhook)?.map(|_| describe(&write, &webhook)).transpose()?;
    if url.is_empty() && (before.is_none() || !headers.is_empty() || !ca_bundle.is_empty()) {
        return Err(Error::conflict("a new webhook, new headers and a new CA bundle need the URL", "set `url`"));
    }
    let is_new_for_team = before.is_none() && (for_team || !write.may(Operation::ChangeWebhook));
    let for_team = is_new_for_team || before.as_ref().is_some_and(|hook| hook.namespace.is_some());
    let settings = match team_name(&webhook).filter(|_| for_team) {
        Some((namespace, _)) => confine(&write, namespace, before.as_ref(), settings)?,
        None => settings,
    };
    let headers: Vec<_> = headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
    let command = settings
        .to_options()
        .append_to(command("add", &webhook).flag_if(!url.is_empty(), "\"$WEBHOOK_URL\""))
        .flag_if(settings.skip_backfill, "--skip-backfill")
        .flag_if(!headers.is_empty(), "--header @headers.txt")
        .flag_if(!ca_bundle.is_empty(), "--ca-file ca.pem")
        .flag_if(before.is_some(), "--replace");
    let (settings, subject) = (settings.with_default_kinds(), format!("the webhook {webhook}"));
    let all = |settings: &WebhookSettings| settings.to_options().with("skip-backfill", [settings.skip_backfill]);
    let mut details = all(&settings).diff(before.map(|before| all(&before.settings)).as_ref());
    let encrypted = write.services().events.compare_destination(&webhook, &url, &headers, &ca_bundle)?;
    details.extend(encrypted.iter().map(|part| format!("{part}: changed")));
    if details.is_empty() {
        return Ok(write.kept(&subject, command).with_secret(None));
    }
    let settings = Some(settings.into());
    let add = AddWebhook { url, headers, authorities: ca_bundle, settings, replace: true, for_team };
    let (revision, secret) = store(&write, &webhook, Action::Add(add)).await?;
    let mut change = write.stored(revision, &subject, command)?;
    if is_new_for_team {
        // The command would create a webhook of the operators.
        change.command.clear();
    }
    Ok(change.with_details(details).with_secret(secret))
}

/// Acts on an existing webhook. `verb` is the summary up to "the webhook".
async fn act(context: &Context, name: &str, action: Action, verb: &str, command: CliCommand) -> Result<Change, Error> {
    let (write, subject) = (begin(context, name).await?, format!("the webhook {name}"));
    let before = find(&write, name)?;
    let is_redundant = match &action {
        Action::Pause(is_paused) => *is_paused == (before.state == "paused"),
        Action::Redeliver(selection) => selection.events.is_empty() && before.parked.is_empty(),
        _ => false,
    };
    if is_redundant {
        return Ok(write.kept(&subject, command));
    }
    write.changed(store(&write, name, action).await?.0, format!("{verb} {subject}"), command)
}

#[boxed]
pub async fn delete(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Change, Error> {
    act(context, &webhook, Action::Remove(true), "Delete", command("remove", &webhook)).await
}

#[boxed]
pub async fn pause(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Change, Error> {
    act(context, &webhook, Action::Pause(true), "Pause", command("pause", &webhook)).await
}

#[boxed]
pub async fn resume(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Change, Error> {
    act(context, &webhook, Action::Pause(false), "Resume", command("resume", &webhook)).await
}

#[boxed]
pub async fn discard(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Change, Error> {
    let verb = "Clear the dead-lettered events and gaps of";
    act(context, &webhook, Action::Discard(true), verb, command("discard", &webhook)).await
}

#[boxed]
pub async fn replay(context: &Context, Replay { webhook, from }: Replay) -> Result<Change, Error> {
    let verb = format!("Send the events since revision {from} to");
    act(context, &webhook, Action::ReplayFrom(from), &verb, command("replay", &webhook).option("--from", from)).await
}

#[boxed]
pub async fn redeliver(context: &Context, Redeliver { webhook, events }: Redeliver) -> Result<Change, Error> {
    let verb = match events.as_slice() {
        [] => "Redeliver all dead-lettered events to".to_owned(),
        [event] => format!("Redeliver the event {event} to"),
        events => format!("Redeliver {} events to", events.len()),
    };
    let command =
        events.iter().flat_map(|id| id.parse::<Position>()).fold(command("redeliver", &webhook), CliCommand::arg);
    act(context, &webhook, Action::Redeliver(RedeliverEvents { events }), &verb, command).await
}

#[boxed]
pub async fn rotate(context: &Context, Rotate { webhook, finish }: Rotate) -> Result<Change<Secret>, Error> {
    let write = begin(context, &webhook).await?;
    find(&write, &webhook)?;
    let (revision, secret) = store(&write, &webhook, Action::FinishRotation(finish)).await?;
    let verb = if finish { "Retire the old signing secret of" } else { "Add a new signing secret to" };
    let command = command("rotate-secret", &webhook).flag_if(finish, "--finish");
    Ok(write.changed(revision, format!("{verb} the webhook {webhook}"), command)?.with_secret(secret))
}

/// A receiver that fails is a result of the test, not an error.
#[boxed]
pub async fn test(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Change<TestResult>, Error> {
    let write = begin(context, &webhook).await?;
    let summary = format!("Send a test request to {}", find(&write, &webhook)?.receiver);
    let change = write.unchanged(summary, command("ping", &webhook));
    if write.is_dry_run() {
        return Ok(change.with_result(TestResult::default()));
    }
    match admin::events::ping(write.services(), &webhook).await {
        Ok(response) => Ok(change.with_result(TestResult { delivered: true, message: response.pinged })),
        Err(error) if error.kind == ErrorKind::Aborted => {
            let has_role = write.may(Operation::ShowWebhooks);
            let message = if has_role { error.message } else { without_cli_steps(&error.message) };
            Ok(change.with_result(TestResult { delivered: false, message }))
        }
        Err(error) => Err(write.refused(error)),
    }
}
