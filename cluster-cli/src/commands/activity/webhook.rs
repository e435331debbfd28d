//! `webhook`: manages webhooks, their deliveries, and the destinations they are allowed to reach.

pub(crate) mod args;

use domain::event::Format;
use domain::text::escape;
use health::cluster::describe_member;
use proto::admin::change_webhook_request::Change;
use proto::admin::{
    AddWebhook, ChangeWebhookRequest, RedeliverEvents, SetEventsRequest, ShowWebhooksRequest, Webhook, WebhookAttempt,
    WebhookEgress, WebhookSettings,
};

use self::args::{Preset, WebhookAdd, WebhookAllow, WebhookCommand, WebhookSelector};
use crate::client::omitted;
use crate::commands::activity::events::{kind_names, settings_json};
use crate::options::{read_ca, read_text, warn_about_secret};
use crate::output::{self, Cell, Json, Style, out, outln, print_json, table, units};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

/// Maximum number of dead-lettered events that `webhook history` lists.
const DEAD_LETTERS_LISTED_MAX: usize = 20;

pub(crate) async fn run(command: WebhookCommand) -> Result<(), Failure> {
    let (WebhookSelector { name, common }, change, outcome) = match command {
        WebhookCommand::List(common) => return list(common).await,
        WebhookCommand::History(hook) => return history(hook).await,
        WebhookCommand::Allow(options) => return update_allowlist(options, false).await,
        WebhookCommand::Forbid(options) => return update_allowlist(options, true).await,
        WebhookCommand::Create(options) => (options.hook.clone(), build_add_request(*options)?, "is configured"),
        WebhookCommand::Ping(hook) => (hook, Change::Ping(true), ""),
        WebhookCommand::Redeliver { hook, events } => {
            let events = events.iter().map(ToString::to_string).collect();
            (hook, Change::Redeliver(RedeliverEvents { events }), "has events queued for redelivery")
        }
        WebhookCommand::Discard(hook) => (hook, Change::Discard(true), "has no dead-lettered events or gaps"),
        WebhookCommand::Replay { hook, from } => {
            (hook, Change::ReplayFrom(from), "replays events from the given position")
        }
        WebhookCommand::Pause(hook) => (hook, Change::Pause(true), "is paused"),
        WebhookCommand::Resume(hook) => (hook, Change::Pause(false), "is resumed"),
        WebhookCommand::RotateSecret { hook, finish } => {
            let outcome = if finish {
                "signs with only the new secret"
            } else {
                "signs with both secrets (until you pass --finish)"
            };
            (hook, Change::FinishRotation(finish), outcome)
        }
        WebhookCommand::Remove(hook) => (hook, Change::Remove(true), "is removed"),
    };
    let request = ChangeWebhookRequest { name: name.clone(), change: Some(change) };
    let response = common.endpoints.call(WRITE, &request, Client::change_webhook).await?;
    if common.output.json {
        return print_json(&Json::of(&response).omit_if_default(&["secret", "pinged"]));
    }
    match response.pinged.as_str() {
        "" => outln!("webhook {name} {outcome} as of revision {}", units::thousands(response.revision)),
        ping_result => outln!("{}", escape(ping_result)),
    }
    if !response.secret.is_empty() {
        outln!("signing secret (shown only once): {}", response.secret);
    }
    Ok(())
}

fn build_add_request(options: WebhookAdd) -> Result<Change, Failure> {
    let format = options.preset.map_or(options.format, |preset| match preset {
        Preset::Gitlab => Format::DockerV1,
        Preset::Acr => Format::Acr,
    });
    let mut headers = Vec::new();
    for header in options.headers {
        match header.strip_prefix('@') {
            Some(file) => {
                let text = read_text(file.as_ref())?;
                if text.trim().is_empty() {
                    return Err(Failure::usage(format!("{file} is empty"), "write one `Name: value` header per line"));
                }
                headers.extend(text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned));
            }
            None => headers.push(header),
        }
    }
    headers.iter().for_each(|header| warn_about_secret("a header", header.trim_ascii()));
    let settings = Some(WebhookSettings {
        format: format.name().to_owned(),
        kinds: kind_names(&options.kinds),
        prefix: options.prefix.unwrap_or_default(),
        tags: options.tags,
        region: options.region.map(|region| region.to_string()).unwrap_or_default(),
        timeout_ms: options.timeout,
        threshold: options.threshold,
        backoff_ms: options.backoff,
        skip_backfill: options.skip_backfill,
    });
    let authorities = options.ca_file.as_deref().map(read_ca).transpose()?.unwrap_or_default();
    let url = options.url.unwrap_or_default();
    Ok(Change::Add(AddWebhook {
        url,
        headers,
        authorities,
        settings,
        replace: options.replace,
        for_team: false,
        keep: omitted::settings(),
    }))
}

async fn update_allowlist(options: WebhookAllow, forbid: bool) -> Result<(), Failure> {
    let networks = options.networks.iter().map(ToString::to_string).collect();
    let ports = options.ports.into_iter().map(u32::from).collect();
    let egress = Some(WebhookEgress { networks, ports, plain: options.plain });
    let request = SetEventsRequest { egress, forbid, ..Default::default() };
    let rules = options.common.endpoints.call(WRITE, &request, Client::set_events).await?;
    let allowed = rules.egress.clone().unwrap_or_default();
    let networks: String = allowed.networks.iter().map(|network| format!(", {network}")).collect();
    let ports: String = allowed.ports.iter().map(|port| format!(", {port}")).collect();
    let (schemes, http_port) = if allowed.plain { ("https:// and http://", "80, ") } else { ("https://", "") };
    let text = format!(
        "allowed webhook destinations:\n  schemes: {schemes}\n  networks: public addresses{networks}\n  ports: \
         {http_port}443, 8443{ports}\n"
    );
    options.common.output.print(&settings_json(&rules), |_| text)
}

async fn fetch_webhooks(endpoints: &Endpoints) -> Result<Vec<Webhook>, Failure> {
    Ok(endpoints.call(READ, &ShowWebhooksRequest {}, Client::show_webhooks).await?.webhooks)
}

fn webhook_json(hook: &Webhook) -> Json {
    Json::of(hook).omit(&["settings", "attempts", "namespace"]).flatten(&hook.settings.clone().unwrap_or_default())
}

async fn list(common: CommonArgs) -> Result<(), Failure> {
    let hooks = fetch_webhooks(&common.endpoints).await?;
    let row = |hook: &Webhook| {
        let state = match hook.attempts.last().filter(|last| !last.delivered) {
            Some(last) => Cell::styled(format!("{} ({})", hook.state, last.result), Style::Bad),
            None => Cell::styled(&hook.state, if hook.state == "active" { Style::Good } else { Style::Warn }),
        };
        let owner = describe_member(&hook.owner, &hook.owner_member);
        let format = hook.settings.clone().unwrap_or_default().format;
        let labels = [&hook.name, &hook.receiver, &format, &owner].map(Cell::from);
        let numbers =
            [hook.behind, hook.delivered, hook.parked.len() as u64, hook.gaps].map(units::thousands).map(Cell::number);
        labels.into_iter().chain([state]).chain(numbers).collect()
    };
    let heading = ["NAME", "RECEIVER", "FORMAT", "SENT FROM", "STATE", "PENDING", "DELIVERED", "DEAD-LETTERED", "GAPS"];
    let empty = "no webhooks are configured; add one with `cluster-cli webhook create NAME URL`";
    let render = |colour| table::render_or(empty, &heading, hooks.iter().map(row), colour);
    common.output.print_each(hooks.iter().map(webhook_json), render)
}

async fn history(WebhookSelector { name, common }: WebhookSelector) -> Result<(), Failure> {
    let hook = fetch_webhooks(&common.endpoints).await?.into_iter().find(|hook| hook.name == name);
    let not_found = || Failure::usage(format!("webhook `{name}` not found"), "see `cluster-cli webhook list`");
    let Webhook { attempts, parked: dead_letters, .. } = hook.ok_or_else(not_found)?;
    if common.output.json {
        return attempts.iter().try_for_each(print_json);
    }
    let row = |WebhookAttempt { event, at_ms, took_ms, delivered, result }| {
        vec![
            Cell::styled(event, Style::Plain),
            Cell::styled(units::timestamp(at_ms), Style::Plain),
            Cell::number(format!("{took_ms} ms")),
            Cell::styled(result, if delivered { Style::Good } else { Style::Bad }),
        ]
    };
    let heading = ["EVENT", "TIME", "DURATION", "RESULT"];
    out!("{}", table::render(&heading, attempts.into_iter().map(row), output::should_use_colour()));
    if !dead_letters.is_empty() {
        let more = if dead_letters.len() > DEAD_LETTERS_LISTED_MAX { " …" } else { "" };
        outln!("dead-lettered: {}{more}", dead_letters[..dead_letters.len().min(DEAD_LETTERS_LISTED_MAX)].join(" "));
        outln!("run `cluster-cli webhook redeliver {name}` to retry them");
    }
    Ok(())
}
