//! Changes webhooks. The admins of a namespace manage their team's, which are named `NAMESPACE/NAME`.

use boxed::boxed;
use domain::Revision;
use domain::event::{Kind, Kinds, Position};
use domain::role::team_name;
use domain::units::exact_duration;
use events::{DeliveryOutcome, NewWebhook};
use policy::webhooks::{default_kinds, is_repository_kind};
use state::Resource;
use state::command::WebhookChange;
use state::outcome::{InvalidCommand, Refusal};
use state::rows::Subscription;

use crate::Write;
use crate::activity::events::{from_events, invalid_argument, parse_all};
use crate::error::{Error, ErrorKind, Step};
use crate::parse::resolve_region;
use crate::phase::Services;
use crate::runner::{Action, CliCommand, Context, Detail, Mutation, Operation, Plan, Settings, WarningCode, non_empty};
use crate::types::change_webhook_request::Change;
use crate::types::{AddWebhook, ChangeWebhookRequest, ChangeWebhookResponse, RedeliverEvents, WebhookSettings};

/// With these, a team's failing receiver costs the cluster little.
const TEAM_BACKOFF_MS_MIN: u64 = 1_000;

const TEAM_THRESHOLD_MAX: u32 = 100;

/// True if the webhook exists and is not a team's, whatever its name.
pub(crate) fn belongs_to_operators(context: &Context, name: &str) -> Result<bool, Error> {
    Ok(context.view().webhook(name)?.is_some_and(|hook| !hook.subscription.belongs_to_team))
}

#[boxed]
impl Mutation<ChangeWebhookResponse> for ChangeWebhookRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        let name = &self.name;
        caller.authorize_team(name, Operation::ChangeWebhook)?;
        if caller.may(Operation::ChangeWebhook) {
            return Ok(());
        }
        // A test request does not pass `apply`, which checks this again.
        if belongs_to_operators(caller, name)? {
            let message = format!("the name `{name}` is taken by a webhook of the operators");
            return Err(caller.denied(message, "choose another name, or ask an operator"));
        }
        Ok(())
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Webhook(self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<ChangeWebhookResponse>, Error> {
        let plan = match self.change.as_ref().ok_or_else(|| invalid_argument("the request contains no change"))? {
            Change::Add(add) => describe_settings(context, &self.name, add)?,
            action => describe_action(context, &self.name, action)?,
        };
        Ok(plan.pinned().rate_limited().returning(ChangeWebhookResponse::default()))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<ChangeWebhookResponse>) -> Result<u64, Error> {
        let name = &self.name;
        let origin = write.origin();
        let services = write.services();
        let hooks = &services.events;
        let without_secret = |revision| (revision, None);
        let changed = match self.change.clone().ok_or_else(|| invalid_argument("the request contains no change"))? {
            Change::Ping(_) => {
                plan.change.changed = false;
                if !origin.is_dry_run {
                    plan.change.result = ping(services, name).await?;
                }
                return Ok(0);
            }
            Change::Add(add) => hooks.add(origin, name, new_webhook(services, complete(write, name, add)?.0)?).await,
            Change::FinishRotation(finish) => hooks.rotate(origin, name, finish).await,
            Change::Redeliver(selection) => {
                hooks.redeliver(origin, name, parse_all(&selection.events)?).await.map(without_secret)
            }
            Change::Remove(_) => hooks.change(origin, name, WebhookChange::Remove).await.map(without_secret),
            Change::Pause(paused) => hooks.change(origin, name, WebhookChange::Pause(paused)).await.map(without_secret),
            Change::ReplayFrom(from) => {
                hooks.change(origin, name, WebhookChange::Replay(Revision(from))).await.map(without_secret)
            }
            Change::Discard(_) => hooks.change(origin, name, WebhookChange::Discard).await.map(without_secret),
        };
        let (revision, secret) = changed.map_err(|error| from_events(services, error))?;
        plan.change.result.secret = secret.filter(|_| !write.is_dry_run()).unwrap_or_default();
        Ok(revision.0)
    }
}

fn command(action: &str, name: &str) -> CliCommand {
    CliCommand::new("webhook").flag(action).arg(name)
}

/// Fills in the defaults, and confines a team's webhook. Also returns the stored settings.
fn complete(
    context: &Context,
    name: &str,
    mut add: AddWebhook,
) -> Result<(AddWebhook, Option<WebhookSettings>), Error> {
    let is_operator = context.may(Operation::ChangeWebhook);
    let before = crate::activity::events::webhook(context.view(), name)?;
    add.for_team = before.as_ref().map_or(add.for_team || !is_operator, |hook| !hook.namespace.is_empty());
    let before = before.and_then(|hook| hook.settings);
    let settings = add.settings.get_or_insert_default();
    let defaults = default_kinds(settings.format.parse().map_err(invalid_argument)?, !settings.region.is_empty());
    // `apply` spells the defaults out.
    if settings.kinds.is_empty() || settings.kinds.iter().map(String::as_str).eq(defaults.iter().map(|it| it.name())) {
        let kinds = defaults.into_iter().filter(|kind| !add.for_team || is_repository_kind(*kind));
        settings.kinds = kinds.map(|kind| kind.name().to_owned()).collect();
    }
    let Some((namespace, _)) = team_name(name).filter(|_| add.for_team) else { return Ok((add, before)) };
    if settings.prefix.is_empty() {
        namespace.clone_into(&mut settings.prefix);
    }
    let retries = |settings: &WebhookSettings| (settings.backoff_ms, settings.threshold);
    let is_eager = settings.backoff_ms < TEAM_BACKOFF_MS_MIN || settings.threshold > TEAM_THRESHOLD_MAX;
    if is_eager && !is_operator && before.as_ref().map(retries) != Some(retries(settings)) {
        let hint = format!("choose a first retry delay of 1s or more, and at most {TEAM_THRESHOLD_MAX} failures");
        return Err(Error::precondition("a team's webhook cannot retry this often", hint));
    }
    Ok((add, before))
}

fn options(settings: &WebhookSettings) -> Settings {
    Settings::default()
        .with("format", [&settings.format])
        .with("kind", &settings.kinds)
        .with("prefix", non_empty(&settings.prefix))
        .with("tags", &settings.tags)
        .with("region", non_empty(&settings.region))
        .with("timeout", [exact_duration(settings.timeout_ms)])
        .with("threshold", [settings.threshold])
        .with("backoff", [exact_duration(settings.backoff_ms)])
        .with("skip-backfill", (!settings.skip_backfill).then_some("false"))
}

/// A warning if a filter needs a field that none of the chosen kinds of events has.
fn describe_empty_filter(settings: &WebhookSettings) -> Option<&'static str> {
    let kinds = || settings.kinds.iter().filter_map(|name| name.parse::<Kind>().ok());
    let tagless = [
        Kind::ManifestPushed,
        Kind::ManifestDeleted,
        Kind::BlobMounted,
        Kind::BlobDeleted,
        Kind::RepositoryCreated,
        Kind::RepositoryDeleted,
    ];
    if !settings.prefix.is_empty() && !kinds().any(is_repository_kind) {
        return Some("the webhook has no effect, because these kinds of events have no repository; remove the prefix");
    }
    let has_tags = kinds().any(|kind| is_repository_kind(kind) && !tagless.contains(&kind));
    (!settings.tags.is_empty() && !has_tags).then_some(
        "the webhook has no effect, because these kinds of events have no tag; remove the tag filter, or add a kind \
         such as `tag-moved`",
    )
}

fn describe_settings(context: &Context, name: &str, given: &AddWebhook) -> Result<Plan, Error> {
    let (AddWebhook { url, headers, authorities, settings, replace, for_team, .. }, before) =
        complete(context, name, given.clone())?;
    let mut settings = settings.unwrap_or_default();
    let warning = describe_empty_filter(&settings);
    let mut details = options(&settings).diff(before.as_ref().map(options).as_ref());
    let encrypted = context.services().events.compare_destination(name, &url, &headers, &authorities)?;
    let mut cleared = Vec::new();
    cleared.extend((headers.is_empty() && encrypted.contains(&"headers")).then_some("header"));
    cleared.extend((authorities.is_empty() && encrypted.contains(&"ca_file")).then_some("ca-file"));
    details.extend(encrypted.into_iter().map(|part| {
        if (part == "headers" && headers.is_empty()) || (part == "ca_file" && authorities.is_empty()) {
            Detail::Difference { setting: part, before: "set".to_owned(), after: "not set".to_owned() }
        } else {
            Detail::Value(part, "changed".to_owned())
        }
    }));
    if !for_team {
        // The command has the same defaults.
        settings = given.settings.clone().unwrap_or_default();
    }
    cleared.extend(options(&settings).cleared(before.as_ref().map(options).as_ref()));
    let command = options(&settings)
        .append_to(command("create", name).flag_if(!url.is_empty(), "\"$WEBHOOK_URL\""))
        .flag_if(!headers.is_empty(), "--header @headers.txt")
        .flag_if(!authorities.is_empty(), "--ca-file ca.pem")
        .flag_if(before.is_some(), "--replace")
        .clearing(&cleared);
    if url.is_empty() && (before.is_none() || !headers.is_empty() || !authorities.is_empty()) {
        return Err(Error::invalid("a new webhook, new headers and a new CA bundle need the URL", "give the URL"));
    }
    // For a team's new webhook, the command would create one of the operators.
    let command = if for_team && before.is_none() { CliCommand::default() } else { command };
    let plan = Plan::put(replace && before.is_some(), &format!("the webhook {name}"), details, command);
    Ok(plan.warn(WarningCode::NoEffect, warning))
}

fn describe_action(context: &Context, name: &str, change: &Change) -> Result<Plan, Error> {
    let hook = crate::activity::events::webhook(context.view(), name)?
        .ok_or(Refusal::Invalid(InvalidCommand::UnknownWebhook))?;
    let subject = format!("the webhook {name}");
    let plan = |action, what: &str, command| Plan::new(action, format!("{what}{subject}"), command);
    let is_paused = hook.state == "paused";
    Ok(match change {
        Change::Add(add) => describe_settings(context, name, add)?,
        Change::Remove(_) => plan(Action::Delete, "", command("remove", name)),
        Change::Pause(true) => plan(Action::Pause, "", command("pause", name)).unchanged_if(is_paused, &subject),
        Change::Pause(false) => plan(Action::Resume, "", command("resume", name)).unchanged_if(!is_paused, &subject),
        Change::Discard(_) => plan(Action::Clear, "the dead-lettered events and gaps of ", command("discard", name)),
        Change::Ping(_) => {
            Plan::new(Action::Send, format!("a test request to {}", hook.receiver), command("ping", name))
        }
        Change::FinishRotation(false) => plan(Action::Add, "a new signing secret to ", command("rotate-secret", name)),
        Change::FinishRotation(true) => {
            plan(Action::Retire, "the old signing secret of ", command("rotate-secret", name).flag("--finish"))
        }
        Change::ReplayFrom(from) => {
            let command = command("replay", name).option("--since", from);
            plan(Action::Send, &format!("the events since revision {from} to "), command)
        }
        Change::Redeliver(RedeliverEvents { events }) => {
            let what = match events.as_slice() {
                [] => "all dead-lettered events to ".to_owned(),
                [event] => format!("the event {event} to "),
                events => format!("{} events to ", events.len()),
            };
            let command = parse_all::<Position>(events)?.iter().fold(command("redeliver", name), CliCommand::arg);
            plan(Action::Redeliver, &what, command).unchanged_if(events.is_empty() && hook.parked.is_empty(), &subject)
        }
    })
}

fn new_webhook(services: &Services, add: AddWebhook) -> Result<NewWebhook, Error> {
    let AddWebhook { url, headers, authorities: ca_bundle, settings, replace, for_team, .. } = add;
    let WebhookSettings { format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill } =
        settings.unwrap_or_default();
    let header = |line: &String| line.split_once(':').map(|(name, value)| (name.to_owned(), value.trim().to_owned()));
    let headers: Option<_> = headers.iter().map(header).collect();
    let headers = headers.ok_or_else(|| invalid_argument("a header must have the form `Name: value`"))?;
    let subscription = Subscription {
        receiver: String::new(),
        sealed: Vec::new(),
        format: format.parse().map_err(invalid_argument)?,
        kinds: Kinds::from_slice(&parse_all(&kinds)?),
        prefix,
        tags,
        region: (!region.is_empty()).then(|| resolve_region(services, &region)).transpose()?,
        timeout_ms,
        threshold,
        backoff_ms,
        skip_backfill,
        belongs_to_team: for_team,
    };
    Ok(NewWebhook { url, headers, ca_bundle, subscription, replace })
}

/// Fails with [`ErrorKind::Aborted`] if the receiver does not accept the ping.
async fn ping(services: &Services, name: &str) -> Result<ChangeWebhookResponse, Error> {
    let started = runtime::clock::now();
    let DeliveryOutcome { status: response, detail, without_cli, .. } =
        services.events.ping(name).await.map_err(|error| from_events(services, error))?;
    let took_ms = runtime::clock::elapsed_ms(started);
    let member = &services.metadata.identity().member_name;
    let pinged = format!("ping from {member}: {response} after {took_ms} ms");
    if response.is_success() {
        return Ok(ChangeWebhookResponse { pinged, ..ChangeWebhookResponse::default() });
    }
    let without_cli = without_cli.map(|detail| format!("{pinged}: {detail}"));
    let message = if detail.is_empty() { pinged } else { format!("{pinged}: {detail}") };
    let hint =
        Step::Receiver.by("fix the receiver, or correct the webhook with `cluster-cli webhook create --replace`");
    Err(Error::new(ErrorKind::Aborted, message, hint).or_without_cli(without_cli))
}
