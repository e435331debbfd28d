//! Creates and edits webhooks, and controls their deliveries.

use admin::operation::Operation;
use api::resources::status;
use api::resources::webhooks::{self, PutWebhook, Redeliver, Replay, Rotate, WebhookName, WebhookSettings};
use api::{Change, Error, NoInput, Secret};
use domain::event::{Format, Kind};
use domain::units::exact_duration;
use state::Resource;

use super::{input, parts};
use crate::action::{self, Form, Outcome};
use crate::form::Field;
use crate::page::Nav;
use crate::request::PageRequest;
use crate::route::Route;
use crate::ui;

pub(super) const NEW: &str = "/console/admin/webhook/new";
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
    let controls = controls.map(|path| action::route(path, control_form, control));
    [NEW, EDIT].map(|path| action::route(path, settings_form, save)).into_iter().chain(controls)
}

pub(super) fn name(request: &PageRequest) -> WebhookName {
    WebhookName { webhook: request.get("name").to_owned() }
}

async fn settings_form(request: PageRequest) -> Result<Form, Error> {
    request.api.authorize(Operation::ChangeWebhook)?;
    let (resource, url) = (Resource::Webhook(name(&request).webhook), Field::text("url", "URL"));
    let (form, settings) = if request.path == NEW {
        let url = url.required().placeholder("https://ci.example.com/hook");
        let form = Form::new(Nav::Webhooks, "New webhook", "Create webhook", parts::WEBHOOKS)
            .field(Field::text("name", "Name").required().help("Lowercase letters, digits and `. _ -`"))
            .field(url.help("The URL and the headers are stored encrypted. Only the host is shown again."));
        (form.guard(resource), WebhookSettings::default())
    } else {
        let hook = webhooks::get(&request.api, name(&request)).await?;
        let help = "Leave this empty to keep the URL, the headers and the CA bundle. A new URL replaces all three.";
        let back_url = parts::named(parts::WEBHOOK, &hook.name);
        let form = Form::new(Nav::Webhooks, format!("Edit webhook {}", hook.name), "Save webhook", back_url);
        (form.edits(resource).field(url.placeholder(&format!("{}/…", hook.receiver)).help(help)), hook.settings)
    };
    let regions = status::get(&request.api, NoInput {}).await?.regions;
    let regions = regions.iter().map(|region| (region.name.as_str(), region.name.as_str()));
    Ok(form.fields([
        Field::textarea("headers", "Headers").help("Optional. One `Name: value` per line.").half(),
        Field::textarea("ca_bundle", "CA bundle").help("Optional. PEM, for a private CA.").half(),
        Field::heading("Events"),
        Field::checkboxes("kinds", "Kinds", Kind::ALL.iter().map(|kind| (kind.name(), kind.name())))
            .values(&settings.kinds)
            .help("Select none for the usual kinds of the format. `region-ready` means that an image has arrived."),
        Field::text("prefix", "Namespace").value(&settings.prefix).placeholder("All repositories").half(),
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
    let input = PutWebhook { webhook, url: request.optional("url"), headers, ca_bundle, settings };
    let mut change = webhooks::put(&request.api, input).await?;
    let note =
        "To run the command, put the URL in WEBHOOK_URL, and any headers and CA bundle in the files that it names";
    change.details.extend(request.optional("url").map(|_| note.to_owned()));
    Ok(with_secret(&change).next("Continue", next_url))
}

fn with_secret(change: &Change<Secret>) -> Outcome {
    let secret = change.result.secret.as_ref().map(|secret| parts::secret("Signing secret", secret));
    parts::outcome_with(change, secret.unwrap_or_default())
}

async fn control_form(request: PageRequest) -> Result<Form, Error> {
    request.api.authorize(Operation::ChangeWebhook)?;
    let name = webhooks::get(&request.api, name(&request)).await?.name;
    let form = |label: &str, intro: &str| {
        Form::new(Nav::Webhooks, format!("{label}: {name}"), label, parts::named(parts::WEBHOOK, &name)).intro(intro)
    };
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
    let (api, name, webhook) = (&request.api, name(&request), request.get("name").to_owned());
    Ok(match request.path.as_str() {
        DELETE => parts::outcome(&webhooks::delete(api, name).await?).next("Continue", parts::WEBHOOKS),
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
            test => return Err(Error::conflict(test.result.message, "repair the receiver, or correct the URL")),
        },
    })
}
