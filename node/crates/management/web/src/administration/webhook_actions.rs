//! Creates and edits webhooks, and controls their deliveries.

use api::resources::status;
use api::resources::webhooks::{self, PutWebhook, Redeliver, Replay, Rotate, Webhook, WebhookName, WebhookSettings};
use api::{Access, Change, Error, NoInput, Operation, Resource, Secret};
use domain::event::{Format, Kind};
use domain::role::{TEAM_NAME_RULE, team_name};
use domain::units::exact_duration;

use super::{input, parts};
use crate::{Field, Form, NamespaceTab, Nav, Outcome, PageRequest, Route, action, ui};

pub(crate) const NEW: &str = "/console/admin/webhook/new";
pub(super) const EDIT: &str = "/console/admin/webhook/edit";
pub(super) const DELETE: &str = "/console/admin/webhook/delete";
pub(super) const DISCARD: &str = "/console/admin/webhook/discard";
pub(super) const PAUSE: &str = "/console/admin/webhook/pause";
pub(super) const REDELIVER: &str = "/console/admin/webhook/redeliver";
pub(super) const REPLAY: &str = "/console/admin/webhook/replay";
pub(super) const RESUME: &str = "/console/admin/webhook/resume";
pub(super) const ROTATE: &str = "/console/admin/webhook/rotate";
pub(super) const TEST: &str = "/console/admin/webhook/test";

pub(super) fn actions() -> impl Iterator<Item = Route> {
    let controls = [DELETE, DISCARD, PAUSE, REDELIVER, REPLAY, RESUME, ROTATE, TEST];
    let controls = controls.map(|path| action::route(path, Access::Account, control_form, control));
    [NEW, EDIT].map(|path| action::route(path, Access::Account, settings_form, save)).into_iter().chain(controls)
}

/// The form for a team's new webhook has the namespace as a parameter, and asks only for the rest of the name.
pub(super) fn name(request: &PageRequest) -> WebhookName {
    WebhookName { webhook: input::name_in_namespace(request, request.get("name")) }
}

/// The menu entry and the list that a webhook belongs to.
pub(super) fn home(namespace: Option<&str>) -> (Nav, String) {
    match namespace {
        Some(namespace) => (Nav::Namespaces, NamespaceTab::WEBHOOKS.url(namespace)),
        None => (Nav::Webhooks, parts::WEBHOOKS.to_owned()),
    }
}

fn new_form(request: &PageRequest, namespace: Option<&str>) -> Result<Form, Error> {
    let mut help = "Lowercase letters, digits and `. _ -`".to_owned();
    if let Some(namespace) = namespace {
        request.api.authorize_namespace(namespace, Operation::ChangeWebhook)?;
        help = format!("{help}. The full name is `{namespace}/NAME`.");
    } else {
        request.api.authorize(Operation::ChangeWebhook)?;
    }
    let (nav, back_url) = home(namespace);
    let url = Field::text("url", "URL").required().placeholder("https://ci.example.com/hook");
    Ok(Form::new(nav, "New webhook", "Create webhook", back_url)
        .field(Field::text("name", "Name").required().help(&help))
        .field(url.help("The URL and the headers are stored encrypted. Only the host is shown again."))
        .guard(Resource::Webhook(name(request).webhook)))
}

fn edit_form(hook: &Webhook) -> Form {
    let help = "An empty URL, header list or CA bundle keeps the stored one. A new URL drops the other two.";
    let (nav, _) = home(hook.namespace.as_deref());
    Form::new(nav, format!("Edit webhook {}", hook.name), "Save webhook", parts::named(parts::WEBHOOK, &hook.name))
        .edits(Resource::Webhook(hook.name.clone()))
        .field(Field::text("url", "URL").placeholder(&format!("{}/…", hook.receiver)).help(help))
        .field(Field::checkbox("clear_headers", "Remove the stored headers", false).half())
        .field(Field::checkbox("clear_ca", "Remove the stored CA bundle", false).half())
}

/// The webhook of the request, if the viewer may change it.
async fn changeable(request: &PageRequest) -> Result<Webhook, Error> {
    let name = name(request);
    request.api.authorize_team(&name.webhook, Operation::ChangeWebhook)?;
    webhooks::get(&request.api, name).await
}

async fn settings_form(request: PageRequest) -> Result<Form, Error> {
    let (form, namespace, settings) = if request.path == NEW {
        let namespace = request.optional("namespace");
        (new_form(&request, namespace.as_deref())?, namespace, WebhookSettings::default())
    } else {
        let hook = changeable(&request).await?;
        (edit_form(&hook), hook.namespace, hook.settings)
    };
    let regions = status::get(&request.api, NoInput {}).await?.regions;
    let regions = regions.iter().map(|region| (region.name.as_str(), region.name.as_str()));
    let kinds = Kind::ALL.iter().filter(|kind| namespace.is_none() || webhooks::is_repository_kind(**kind));
    let scope = namespace.as_deref().unwrap_or("All repositories");
    Ok(form.fields([
        Field::textarea("headers", "Headers").help("Optional. One `Name: value` per line.").half(),
        Field::textarea("ca_bundle", "CA bundle").help("Optional. PEM, for a private CA.").half(),
        Field::heading("Events"),
        Field::checkboxes("kinds", "Kinds", kinds.map(|kind| (kind.name(), kind.name())))
            .values(&settings.kinds)
            .help("Select none for the usual kinds of the format. `region-ready` means that an image has arrived."),
        Field::text("prefix", "Namespace").value(&settings.prefix).placeholder(scope).half(),
        Field::text("tags", "Tags that match").value(settings.tags.join(" ")).placeholder("All tags").half(),
        Field::checkbox("skip_backfill", "Skip existing tags that a new region backfills", settings.skip_backfill),
        Field::heading("Delivery"),
        Field::select("format", "Format", Format::ALL.iter().map(|format| (format.name(), format.name())))
            .value(&settings.format)
            .half(),
        Field::select("region", "Region", [("", "Any region")].into_iter().chain(regions))
            .values(&settings.region)
            .help("Sends from there, and reports only arrivals there.")
            .half(),
        Field::text("timeout", "Timeout").value(exact_duration(settings.timeout_ms)).half(),
        Field::text("backoff", "First retry delay").value(exact_duration(settings.backoff_ms)).half(),
        Field::number("threshold", "Failures until the receiver counts as down").value(settings.threshold).half(),
    ]))
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let (webhook, defaults) = (name(&request).webhook, WebhookSettings::default());
    if request.path == NEW {
        if request.is_checked("namespace") && team_name(&webhook).is_none() {
            return Err(Error::invalid("the name is invalid", format!("use {TEAM_NAME_RULE}")));
        }
        input::require_unused(&webhook, webhooks::get(&request.api, name(&request)).await)?;
    }
    let settings = WebhookSettings {
        format: request.optional("format").unwrap_or(defaults.format),
        kinds: request.all("kinds"),
        prefix: input::prefix(&request).unwrap_or_default(),
        tags: input::words(&request, "tags"),
        region: request.optional("region"),
        timeout_ms: input::duration_ms(&request, "timeout", "Timeout")?.unwrap_or(defaults.timeout_ms),
        threshold: input::number(&request, "threshold", "Failures")?.unwrap_or(defaults.threshold),
        backoff_ms: input::duration_ms(&request, "backoff", "First retry delay")?.unwrap_or(defaults.backoff_ms),
        skip_backfill: request.is_checked("skip_backfill"),
    };
    let (headers, ca_bundle) = (input::pairs(&request, "headers", ':')?, request.get("ca_bundle").to_owned());
    let next_url = parts::named(parts::WEBHOOK, &webhook);
    let for_team = request.is_checked("namespace");
    let mut keep = Vec::new();
    keep.extend((headers.is_empty() && !request.is_checked("clear_headers")).then(|| "header".to_owned()));
    keep.extend((ca_bundle.is_empty() && !request.is_checked("clear_ca")).then(|| "ca-file".to_owned()));
    let input = PutWebhook { webhook, url: request.optional("url"), headers, ca_bundle, settings, for_team, keep };
    let mut change = webhooks::put(&request.api, input).await?;
    let note =
        "To run the command, put the URL in WEBHOOK_URL, and any headers and CA bundle in the files that it names";
    let has_command = !change.command.is_empty();
    change
        .details
        .extend(request.optional("url").filter(|_| has_command).map(|_| api::Detail::Effect(note.to_owned())));
    Ok(with_secret(&change).next("Continue", next_url))
}

fn with_secret(change: &Change<Secret>) -> Outcome {
    let secret = change.result.secret.as_ref().map(|secret| parts::secret("Signing secret", secret));
    parts::outcome_with(change, secret.unwrap_or_default())
}

async fn control_form(request: PageRequest) -> Result<Form, Error> {
    let Webhook { name, namespace, .. } = changeable(&request).await?;
    let (nav, _) = home(namespace.as_deref());
    let form = |label: &str, intro: &str| Form::control(nav, label, &name, parts::WEBHOOK).intro(intro);
    Ok(match request.path.as_str() {
        DELETE => form("Delete webhook", "Its pending events are never delivered.")
            .guard(Resource::Webhook(name.clone()))
            .destructive(&name),
        DISCARD => form("Discard events", "The dead-lettered events are never delivered.").destructive(&name),
        PAUSE => form("Pause", "Events wait until you resume the webhook, or until they expire."),
        RESUME => form("Resume", "Delivery continues where it stopped."),
        REDELIVER => form("Redeliver", "The receiver gets the same event id again."),
        REPLAY => form("Replay", "An earlier revision sends events again. A later one skips events.")
            .field(Field::number("from", "First revision").required().help("The event `128/2` has revision 128."))
            .destructive(&name),
        ROTATE => {
            let steps = [("", "1. Add a new secret"), ("on", "2. Retire the old secret")];
            let form = form("Rotate secret", "Requests are signed with both secrets until you retire the old one.")
                .field(Field::radios("finish", "Step", steps).value(""));
            if request.is_checked("finish") { form.destructive(&name) } else { form }
        }
        _ => form("Send test", "This region sends one signed request to the receiver."),
    })
}

async fn control(request: PageRequest) -> Result<Outcome, Error> {
    let (api, name) = (&request.api, name(&request));
    let webhook = name.webhook.clone();
    Ok(match request.path.as_str() {
        DELETE => {
            let (_, list_url) = home(changeable(&request).await?.namespace.as_deref());
            parts::outcome(&webhooks::delete(api, name).await?).next("Continue", list_url)
        }
        DISCARD => parts::outcome(&webhooks::discard(api, name).await?),
        PAUSE => parts::outcome(&webhooks::pause(api, name).await?),
        RESUME => parts::outcome(&webhooks::resume(api, name).await?),
        REDELIVER => {
            parts::outcome(&webhooks::redeliver(api, Redeliver { webhook, events: request.all("event") }).await?)
        }
        REPLAY => {
            let from = input::number(&request, "from", "First revision")?;
            let from =
                from.ok_or_else(|| Error::invalid("the revision is missing", "enter the first one to deliver"))?;
            parts::outcome(&webhooks::replay(api, Replay { webhook, from }).await?)
        }
        ROTATE => with_secret(&webhooks::rotate(api, Rotate { webhook, finish: request.is_checked("finish") }).await?),
        _ => match webhooks::test(api, name).await? {
            test if test.dry_run => parts::outcome(&test),
            test if test.result.delivered => Outcome::new(ui::sentence(&test.result.message), test.command),
            test => return Err(Error::precondition(test.result.message, "repair the receiver, or correct the URL")),
        },
    })
}
