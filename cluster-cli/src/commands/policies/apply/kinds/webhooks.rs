//! `[[webhook]]`: a receiver of events.

use std::str::FromStr;

use domain::event::{Format, Kind as EventKind};
use policy::parse_count;
use policy::webhooks::{BACKOFF_MS, THRESHOLD, TIMEOUT_MS, default_kinds, is_repository_kind};
use proto::admin::change_webhook_request::Change;
use proto::admin::{AddWebhook, ChangeWebhookRequest, WebhookSettings};

use super::context::{Merge, Transition};
use super::{Kind, Names, Objection, Settings, spell};
use crate::commands::policies::apply::values::{self, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};
use crate::options::require_ca;

#[rustfmt::skip]
const KEYS: &[&str] = &[
    "name", "url", "url_env", "headers_env", "ca_file", "format", "kinds", "prefix", "tags", "region", "skip_backfill",
    "timeout", "threshold", "backoff",
];
pub(crate) const SECTION: Section = Section { name: "webhook", label: "webhook", identity: "name", keys: KEYS };

#[derive(Clone)]
pub(crate) struct Webhook {
    /// The scheme, host and port of the URL, which are not secret. Empty if a file gives no URL.
    receiver: String,
    /// Empty in what a cluster reports, and in a file that keeps the stored values.
    destination: Destination,
    settings: WebhookSettings,
    belongs_to_team: bool,
    /// A file without `skip_backfill` keeps the stored value, because exports used to leave out `false`.
    keeps_backfill: bool,
}

/// Holds secrets, so it implements neither `Debug` nor `Serialize`.
#[derive(Clone, Default)]
struct Destination {
    url: String,
    /// Each as `Name: value`.
    headers: Vec<String>,
    ca_bundle: String,
}

impl Webhook {
    pub(crate) fn stored(hook: proto::admin::Webhook) -> Webhook {
        let settings = hook.settings.unwrap_or_default();
        let belongs_to_team = !hook.namespace.is_empty();
        Webhook {
            receiver: hook.receiver,
            destination: Destination::default(),
            settings,
            belongs_to_team,
            keeps_backfill: false,
        }
    }

    /// Leaves out the defaults. Only the diff shows `receiver`, which is not a key of the file.
    fn fields(&self) -> Fields {
        let settings = &self.settings;
        // A team's webhook may list kinds that never reach it.
        let delivered = |kinds: &[String]| {
            fields::list(
                kinds.iter().filter(|name| !self.belongs_to_team || name.parse().is_ok_and(is_repository_kind)),
            )
        };
        fields::present([
            ("receiver", fields::text(&self.receiver)),
            ("format", fields::text(&settings.format)),
            ("kinds", Some(delivered(&settings.kinds)).filter(|kinds| *kinds != delivered(&default_names(settings)))),
            ("prefix", fields::text(&settings.prefix)),
            ("tags", fields::items(&settings.tags)),
            ("region", fields::text(&settings.region)),
            ("skip_backfill", Some(settings.skip_backfill.into())),
            ("timeout", fields::duration(settings.timeout_ms, TIMEOUT_MS)),
            ("threshold", (settings.threshold != THRESHOLD).then(|| settings.threshold.into())),
            ("backoff", fields::duration(settings.backoff_ms, BACKOFF_MS)),
        ])
    }

    fn request(&self, id: &ResourceId) -> Request {
        let Destination { url, headers, ca_bundle: authorities } = self.destination.clone();
        let settings = Some(self.settings.clone());
        let add = AddWebhook {
            url,
            headers,
            authorities,
            settings,
            replace: true,
            for_team: self.belongs_to_team,
            keep: Vec::new(),
        };
        Request::Webhook(ChangeWebhookRequest { name: id.name.clone(), change: Some(Change::Add(add)) })
    }
}

fn default_names(settings: &WebhookSettings) -> Vec<String> {
    let defaults = settings.format.parse().map(|format| default_kinds(format, !settings.region.is_empty()));
    defaults.iter().flatten().map(|kind| kind.name().to_owned()).collect()
}

pub(crate) struct WebhookKind;

impl Kind for WebhookKind {
    fn read(&self, table: &mut Table, environment: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["name"]);
        let format = table.value("format", Format::from_str).unwrap_or(Format::CloudEvents);
        let region = table.value("region", word);
        let kinds = table.list("kinds", EventKind::from_str).unwrap_or_else(|| default_kinds(format, region.is_some()));
        let skip_backfill = table.value("skip_backfill", values::boolean);
        let settings = WebhookSettings {
            format: format.name().to_owned(),
            kinds: kinds.iter().map(|kind| kind.name().to_owned()).collect(),
            prefix: table.value("prefix", values::prefix).unwrap_or_default(),
            tags: table.list("tags", word).unwrap_or_default(),
            region: region.unwrap_or_default(),
            timeout_ms: table.value("timeout", values::duration_ms).unwrap_or(TIMEOUT_MS),
            threshold: table.value("threshold", parse_count).unwrap_or(THRESHOLD),
            backoff_ms: table.value("backoff", values::duration_ms).unwrap_or(BACKOFF_MS),
            skip_backfill: skip_backfill.unwrap_or(true),
        };
        let destination = read_destination(table, environment);
        let receiver = receiver(&destination.url).unwrap_or_default();
        let id = SECTION.id(&table.value("name", word)?);
        let keeps_backfill = skip_backfill.is_none();
        file.webhooks
            .insert(id.clone(), Webhook { receiver, destination, settings, belongs_to_team: false, keeps_backfill });
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.webhooks, Webhook::fields)
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.webhooks = merge.complete(
            |all| &all.webhooks,
            |mut declared, stored, _| {
                let Some(stored) = stored else { return declared };
                if declared.receiver.is_empty() {
                    declared.receiver.clone_from(&stored.receiver);
                }
                if declared.keeps_backfill {
                    declared.settings.skip_backfill = stored.settings.skip_backfill;
                }
                declared
            },
        );
        // A node completes a team's webhook in the same way, so the next run finds no difference.
        for (id, Webhook { settings, belongs_to_team, .. }) in &mut target.webhooks {
            let is_declared = target.is_team && merge.file.webhooks.contains_key(id) && !merge.skipped.contains(id);
            let Some((namespace, _)) = domain::role::team_name(&id.name).filter(|_| is_declared) else { continue };
            if settings.prefix.is_empty() {
                namespace.clone_into(&mut settings.prefix);
            }
            *belongs_to_team = true;
        }
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, _, new) in transition.writes(|all| &all.webhooks) {
            steps.push(Step::new(id, Phase::SetWebhooks, new.request(id)));
        }
        for (id, _) in transition.removals(|all| &all.webhooks) {
            let request = ChangeWebhookRequest { name: id.name.clone(), change: Some(Change::Remove(true)) };
            steps.push(Step::new(id, Phase::RemoveWebhooks, Request::Webhook(request)));
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        let writes = transition.writes(|all| &all.webhooks).into_iter();
        let incomplete = writes.filter(|(_, _, new)| new.receiver.is_empty());
        let reason = "it does not exist yet, so it needs `url` or `url_env`";
        objections.extend(incomplete.map(|(id, ..)| Objection::new(id, "url", reason)));
        // The team could change or delete what the file declares.
        let taken = transition.file.webhooks.keys().filter(|id| self.is_self_service(id, transition.current()));
        let owner = if transition.current().is_team { "an operator" } else { "a team" };
        let reason = format!("{owner}'s webhook has this name; choose another name");
        objections.extend(taken.map(|id| Objection::new(id, "name", reason.as_str())));
    }

    fn comparisons(&self, file: &Settings, cluster: &Settings) -> Vec<(ResourceId, Request)> {
        let with_url = file.webhooks.iter().filter(|(_, hook)| !hook.destination.url.is_empty());
        let existing = with_url.filter(|(id, _)| cluster.webhooks.contains_key(*id));
        existing.map(|(id, hook)| (id.clone(), hook.request(id))).collect()
    }

    fn is_self_service(&self, id: &ResourceId, cluster: &Settings) -> bool {
        cluster.webhooks.get(id).is_some_and(|hook| hook.belongs_to_team != cluster.is_team)
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        let receiver = &cluster.webhooks.get(id)?.receiver;
        Some(format!("Sends to {receiver}. Another cluster needs `url` or `url_env`, and any headers and CA bundle."))
    }
}

fn read_destination(table: &mut Table, environment: &Environment) -> Destination {
    let variable = |name: &str| environment.require_variable(name).map(|value| value.trim().to_owned());
    let checked = |url: String| receiver(&url).map(|_| url);
    let literal = table.value("url", |url| match url.contains('?') {
        true => Err("a query often holds a token; name a variable with the URL in `url_env` instead".to_owned()),
        false => checked(url.to_owned()),
    });
    let from_variable = table.value("url_env", |name| variable(name).and_then(checked));
    match ["url", "url_env", "headers_env", "ca_file"].map(|key| table.has(key)) {
        [true, true, ..] => table.reject("url_env", "`url` is also set; remove one"),
        [false, false, true, _] | [false, false, _, true] => {
            table.reject("url", "`url` or `url_env` is required with `headers_env` or `ca_file`");
        }
        _ => {}
    }
    let mut headers = Names::new();
    for (header, node) in table.pairs("headers_env", "{ Authorization = \"VARIABLE_NAME\" }") {
        if !node.is_null() {
            let value = table.record("headers_env", node.scalar(variable));
            headers.extend(value.map(|value| format!("{header}: {value}")));
        }
    }
    Destination {
        url: literal.or(from_variable).unwrap_or_default(),
        headers: Vec::from_iter(headers),
        ca_bundle: table.value("ca_file", |name| require_ca((environment.read_file)(name)?)).unwrap_or_default(),
    }
}

fn receiver(url: &str) -> Result<String, String> {
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    match uri.scheme_str().zip(uri.authority()) {
        Some((scheme @ ("http" | "https"), host)) if !host.as_str().contains('@') => Ok(format!("{scheme}://{host}")),
        _ => Err("expected a URL such as https://ci.example.com/hook, without a user name or password".to_owned()),
    }
}
