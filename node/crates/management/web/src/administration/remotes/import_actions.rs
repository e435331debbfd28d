//! Starts and edits imports, and takes them through verification and cutover.

use admin::types::change_import_request::Change as Action;
use admin::types::values::{RemoteKind, Resource};
use admin::types::{CutoverImport, FinishImport, ImportSettings, ImportStatus};
use api::resources::remotes::imports::{self, ImportName, PutImport};
use api::{Access, Error, Operation};
use domain::units::exact_duration;

use super::common::{self, IMPORTS, words_field};
use crate::administration::{input, parts};
use crate::{Field, Form, Nav, Outcome, PageRequest, Route, action};

pub(super) const IMPORT: &str = "/console/admin/import";
pub(super) const NEW: &str = "/console/admin/import/new";
pub(super) const EDIT: &str = "/console/admin/import/edit";
pub(super) const CUTOVER: &str = "/console/admin/import/cutover";
pub(super) const FINISH: &str = "/console/admin/import/finish";
pub(super) const PAUSE: &str = "/console/admin/import/pause";
pub(super) const REMOVE: &str = "/console/admin/import/remove";
pub(super) const RESUME: &str = "/console/admin/import/resume";
pub(super) const SYNC: &str = "/console/admin/import/sync";
pub(super) const VERIFY: &str = "/console/admin/import/verify";

pub(super) fn routes() -> Vec<Route> {
    let controls = [CUTOVER, FINISH, PAUSE, REMOVE, RESUME, SYNC, VERIFY];
    let controls =
        controls.map(|path| action::route(path, Access::Role(Operation::ChangeImport), control_form, control));
    [NEW, EDIT]
        .map(|path| action::route(path, Access::Role(Operation::StartImport), settings_form, save))
        .into_iter()
        .chain(controls)
        .collect()
}

pub(super) async fn find(request: &PageRequest) -> Result<ImportStatus, Error> {
    Ok(imports::get(&request.api, ImportName { import: request.get("name").to_owned() }).await?.status)
}

fn resource(request: &PageRequest) -> Resource {
    Resource::Remote(RemoteKind::Import, request.get("name").to_owned())
}

async fn settings_form(request: PageRequest) -> Result<Form, Error> {
    let (form, import) = if request.path == NEW {
        let form = Form::new(Nav::Registries, "New import", "Start import", IMPORTS)
            .field(Field::text("name", "Name").required().help("Lowercase letters, digits and `. _ -`"));
        (form.guard(resource(&request)), ImportStatus::default())
    } else {
        let import = find(&request).await?;
        let (title, back_url) = (format!("Edit import {}", import.name), parts::named(IMPORT, &import.name));
        (Form::new(Nav::Registries, title, "Save import", back_url).edits(resource(&request)), import)
    };
    let settings = import.settings.unwrap_or_default();
    let address = Field::text("url", "Source").required().placeholder("https://old.example.com");
    let address = address.help(
        "A registry, or a directory, tar file or `s3://` URL that a node's configuration permits. To restore \
             images from this cluster's backup, use `backup:`, or `backup:3h` for one that is three hours old.",
    );
    let every = (settings.every_ms > 0).then(|| exact_duration(settings.every_ms));
    let via = common::via_field(&request, "Run in", &settings.via).await?;
    Ok(form.fields(common::connection_fields(address, &import.remote)).fields([
        Field::heading("Images"),
        Field::text("prefix", "Import into namespace").value(settings.prefix).placeholder("Keep the names").half(),
        words_field("map", "Rename", &settings.map, "such as library=base"),
        words_field("include", "Only repositories that match", &settings.include, "All repositories"),
        words_field("exclude", "Except those that match", &settings.exclude, "None"),
        words_field("tags", "Only tags that match", &settings.tags, "All tags"),
        Field::textarea("repositories", "Repository names")
            .value(settings.repositories.join("\n"))
            .help("Only for a registry that has no catalog.")
            .half(),
        Field::text("gitlab_api", "GitLab URL").value(settings.gitlab_api).help("Lists through GitLab's API.").half(),
        Field::text("gitlab_path", "GitLab project or group").value(settings.gitlab_path).half(),
        Field::heading("Passes"),
        Field::text("every", "Repeat every").values(every).placeholder("Run once").half(),
        via,
        Field::text("bandwidth", "Bandwidth").value(settings.bandwidth).placeholder("such as 2MB/s").half(),
        Field::text("bandwidth_hours", "Bandwidth by UTC time")
            .value(settings.bandwidth_hours)
            .help("Such as `mon-fri 08:00-18:00 0, sat-sun none`. The first match applies.")
            .half(),
        Field::checkbox("follow", "Follow the changes of another Longshore cluster, as an edge site", settings.follow),
        Field::text("site", "Site name").value(settings.site).placeholder("Choose automatically"),
        Field::checkbox(
            "prune",
            "Delete imported tags that the source no longer has, and their images",
            settings.prune,
        ),
        Field::checkbox("overwrite", "Also move tags that existed before the import", settings.overwrite),
        Field::checkbox("no_tags", "Copy no tags, as needed for Harbor's storage", settings.no_tags),
    ]))
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let before = common::existing(&request, NEW, find(&request).await)?;
    let settings = ImportSettings {
        prefix: input::prefix(&request).unwrap_or_default(),
        map: input::words(&request, "map"),
        include: input::words(&request, "include"),
        exclude: input::words(&request, "exclude"),
        tags: input::words(&request, "tags"),
        repositories: input::words(&request, "repositories"),
        gitlab_api: request.get("gitlab_api").to_owned(),
        gitlab_path: request.get("gitlab_path").to_owned(),
        every_ms: input::duration_ms(&request, "every", "Repeat every")?.unwrap_or(0),
        via: request.get("via").to_owned(),
        bandwidth: request.get("bandwidth").to_owned(),
        bandwidth_hours: request.get("bandwidth_hours").to_owned(),
        follow: request.is_checked("follow"),
        site: request.get("site").to_owned(),
        prune: request.is_checked("prune"),
        overwrite: request.is_checked("overwrite"),
        no_tags: request.is_checked("no_tags"),
        ..ImportSettings::default()
    };
    let name = request.get("name");
    let (connection, mut keep) = common::read_connection(&request, before.remote)?;
    // The form has no fields for these.
    keep.extend(["base", "restore", "prune-max", "link-existing", "concurrency"].map(String::from));
    let change = imports::put(&request.api, PutImport { import: name.to_owned(), connection, settings, keep }).await?;
    Ok(parts::outcome(&change).next("Show progress", parts::named(IMPORT, name)))
}

async fn control_form(request: PageRequest) -> Result<Form, Error> {
    let name = find(&request).await?.name;
    let form = |label: &str, intro: &str| Form::control(Nav::Registries, label, &name, IMPORT).intro(intro);
    Ok(match request.path.as_str() {
        CUTOVER => form("Cut over", "The imported repositories accept pushes, and reads fall back to the source.")
            .field(
                Field::text("source_url", "Second address of the source")
                    .placeholder("Keep the address")
                    .help("It must still reach the source after you switch DNS."),
            ),
        FINISH => form("Finish", "Runs a last pass, verifies it and detaches the source. Make it read-only first.")
            .field(Field::text("waive", "Items to waive").help("These may differ from the source, such as app:v1."))
            .field(Field::checkbox("force", "Finish even if the source is unreachable or differences remain", false))
            .destructive(&name),
        REMOVE => form("Remove import", "The copied images remain. Reads no longer fall back to the source.")
            .guard(resource(&request))
            .destructive(&name),
        PAUSE => form("Pause", "Nothing is copied until you resume the import."),
        RESUME => form("Resume", "The import continues where it stopped."),
        SYNC => form("Start pass", "Copies what has changed at the source, and retries failed images."),
        _ => form("Verify", "Compares tags, digests and referrers with the source."),
    })
}

async fn control(request: PageRequest) -> Result<Outcome, Error> {
    let action = match request.path.as_str() {
        CUTOVER => Action::Cutover(CutoverImport { source_url: request.get("source_url").to_owned() }),
        FINISH => {
            Action::Finish(FinishImport { force: request.is_checked("force"), waive: input::words(&request, "waive") })
        }
        REMOVE => Action::Cancel(true),
        SYNC => Action::Sync(true),
        VERIFY => Action::Verify(true),
        path => Action::Pause(path == PAUSE),
    };
    let outcome = parts::outcome(&imports::act(&request.api, request.get("name"), action).await?);
    Ok(if request.path == REMOVE { outcome.next("Continue", IMPORTS) } else { outcome })
}
