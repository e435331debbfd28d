//! Lists, shows and changes mirrors.

use admin::types::change_mirror_request::Change as Action;
use admin::types::values::{RemoteKind, Resource};
use admin::types::{MirrorSettings, MirrorStatus};
use api::resources::remotes::mirrors::{self, MirrorName, PutMirror};
use api::{Access, Error, Operation};
use health::remotes::{mirror_settings, mirror_summary, seconds};
use maud::html;

use super::common::{self, MIRRORS, buttons};
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, Nav, Outcome, Page, PageRequest, Route, action, ui};

const MIRROR: &str = "/console/admin/mirror";
const NEW: &str = "/console/admin/mirror/new";
const EDIT: &str = "/console/admin/mirror/edit";
const PAUSE: &str = "/console/admin/mirror/pause";
const REMOVE: &str = "/console/admin/mirror/remove";
const RESUME: &str = "/console/admin/mirror/resume";
const SYNC: &str = "/console/admin/mirror/sync";

pub(super) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(MIRRORS, Access::Role(Operation::ShowMirrors), list),
        Route::page(MIRROR, Access::Role(Operation::ShowMirrors), page),
    ];
    routes.extend([NEW, EDIT].map(|path| action::route(path, Access::Role(Operation::AddMirror), settings_form, save)));
    routes.extend(
        [PAUSE, REMOVE, RESUME, SYNC]
            .map(|path| action::route(path, Access::Role(Operation::ChangeMirror), control_form, control)),
    );
    routes
}

async fn find(request: &PageRequest) -> Result<MirrorStatus, Error> {
    Ok(mirrors::get(&request.api, MirrorName { mirror: request.get("name").to_owned() }).await?.status)
}

fn resource(request: &PageRequest) -> Resource {
    Resource::Remote(RemoteKind::Mirror, request.get("name").to_owned())
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = mirrors::list(&request.api, input::listing(&request)).await?;
    let rows = html! {
        @for mirror in page.items.iter().map(|item| &item.status) {
            tr id={ "mirror-" (mirror.name) } {
                (common::name_cell(MIRROR, &mirror.name, &mirror.remote))
                td { (common::state(&mirror.state)) }
                td { (parts::namespace(mirror.settings.as_ref().map_or("", |settings| &settings.prefix))) }
                td { (mirror_summary(mirror)) }
                td { (ui::size(mirror.bytes_pushed)) }
            }
        }
    };
    let table = ui::table("Mirrors", &["Mirror", "State", "Namespace", "Progress", "~>Pushed"], rows);
    let explanation = "A mirror can keep your old registry up to date, so that you can switch back to it.";
    let empty = ui::empty(Icon::ARROW, "No mirrors yet", explanation, html! {});
    Ok(common::list_page(&request, "Mirrors", ui::panel(parts::paged(&request, &page, table, empty)))
        .subtitle("Other registries that receive every push to a namespace.")
        .actions(parts::create_button(&request, "New mirror", NEW)))
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let mirror = find(&request).await?;
    let next_step = "Repair the target or correct the connection. The mirror retries automatically.";
    let pending = ui::plural(mirror.pending_events, "event pending", "events pending");
    let deletions = ui::plural(mirror.deleted, "deletion", "deletions");
    let figures = ui::stats([
        ui::stat("Lag", seconds(mirror.lag_seconds), pending),
        ui::stat("Manifests pushed", ui::count(mirror.manifests_pushed), deletions),
        ui::stat("Uploaded", ui::size(mirror.bytes_pushed), ui::plural(mirror.blobs_pushed, "blob", "blobs")),
        ui::stat("Last full sync", ui::ago(mirror.last_full_sync_ms), "Compares every tag"),
    ]);
    let body = html! {
        (common::error_notice("The last attempt failed", &mirror.last_error, next_step))
        (figures)
        (common::problems_card("Failed images", &mirror.failed_images, mirror.failed_images.len() as u64))
        (common::settings_card(mirror_settings(&mirror), buttons(&request, &[("Edit", EDIT)])))
    };
    let toggle = if mirror.state == "paused" { ("Resume", RESUME) } else { ("Pause", PAUSE) };
    Ok(Page::new(Nav::Registries, &mirror.name, body)
        .crumb("Mirrors", MIRRORS)
        .subtitle(common::subtitle(&mirror.state, &mirror.remote))
        .actions(buttons(&request, &[("Full sync", SYNC), toggle, ("Remove", REMOVE)])))
}

async fn settings_form(request: PageRequest) -> Result<Form, Error> {
    let (form, mirror) = if request.path == NEW {
        let form = Form::new(Nav::Registries, "New mirror", "Create mirror", MIRRORS)
            .field(Field::text("name", "Name").required().help("Lowercase letters, digits and `. _ -`"));
        (form.guard(resource(&request)), MirrorStatus::default())
    } else {
        let mirror = find(&request).await?;
        let (title, back_url) = (format!("Edit mirror {}", mirror.name), parts::named(MIRROR, &mirror.name));
        (Form::new(Nav::Registries, title, "Save mirror", back_url).edits(resource(&request)), mirror)
    };
    let prefix = mirror.settings.as_ref().map(|settings| input::prefix_value(&settings.prefix));
    let settings = mirror.settings.clone().unwrap_or_default();
    let address = Field::text("url", "URL of the target").required().placeholder("https://backup.example.com");
    let form = form.fields([
        Field::text("prefix", "Namespace").values(prefix).required().help("`/` for all repositories.").half(),
        common::via_field(&request, "Push from", &settings.via).await?,
        Field::checkbox("strip_prefix", "Remove the namespace from the names at the target", settings.strip_prefix),
        Field::checkbox("deletes", "Also delete at the target what is deleted here", settings.deletes),
    ]);
    Ok(form.fields(common::connection_fields(address, &mirror.remote)))
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let before = common::existing(&request, NEW, find(&request).await)?;
    let settings = MirrorSettings {
        prefix: input::prefix(&request)?,
        strip_prefix: request.is_checked("strip_prefix"),
        deletes: request.is_checked("deletes"),
        via: request.get("via").to_owned(),
    };
    let name = request.get("name");
    let (connection, keep) = common::read_connection(&request, before.remote)?;
    let change = mirrors::put(&request.api, PutMirror { mirror: name.to_owned(), connection, settings, keep }).await?;
    Ok(parts::outcome(&change).next("Continue", parts::named(MIRROR, name)))
}

async fn control_form(request: PageRequest) -> Result<Form, Error> {
    let name = find(&request).await?.name;
    let form = |label: &str, intro: &str| Form::control(Nav::Registries, label, &name, MIRROR).intro(intro);
    Ok(match request.path.as_str() {
        REMOVE => form("Remove mirror", "The target keeps its images.").guard(resource(&request)).destructive(&name),
        PAUSE => form("Pause", "Nothing is pushed until you resume the mirror."),
        RESUME => form("Resume", "The mirror also pushes the changes that it missed."),
        _ => form("Start full sync", "Compares every tag with the target, and pushes what differs."),
    })
}

async fn control(request: PageRequest) -> Result<Outcome, Error> {
    let action = match request.path.as_str() {
        REMOVE => Action::Remove(true),
        SYNC => Action::Sync(true),
        path => Action::Pause(path == PAUSE),
    };
    let outcome = parts::outcome(&mirrors::act(&request.api, request.get("name"), action).await?);
    Ok(if request.path == REMOVE { outcome.next("Continue", MIRRORS) } else { outcome })
}
