//! Lists, shows and changes the upstreams of the pull-through cache.

use admin::types::values::{RemoteKind, Resource};
use admin::types::{UpstreamSettings, UpstreamStatus};
use api::resources::remotes::upstreams::{self, DeleteUpstream, PutUpstream, UpstreamName, Warm};
use api::{Access, Error, Operation};
use domain::image_name;
use domain::units::{exact_duration, exact_size};
use health::remotes::{hit_ratio, upstream_settings};
use maud::html;

use super::common::{self, UPSTREAMS, buttons, words_field};
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, Nav, Outcome, Page, PageRequest, Route, action, ui};

const UPSTREAM: &str = "/console/admin/upstream";
const NEW: &str = "/console/admin/upstream/new";
const EDIT: &str = "/console/admin/upstream/edit";
const REMOVE: &str = "/console/admin/upstream/remove";
const WARM: &str = "/console/admin/upstream/warm";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(UPSTREAMS, Access::Role(Operation::ShowUpstreams), list),
        Route::page(UPSTREAM, Access::Role(Operation::ShowUpstreams), page),
        action::route(NEW, Access::Role(Operation::AddUpstream), settings_form, save),
        action::route(EDIT, Access::Role(Operation::AddUpstream), settings_form, save),
        action::route(REMOVE, Access::Role(Operation::RemoveUpstream), control_form, control),
        action::route(WARM, Access::Role(Operation::RemoveUpstream), control_form, control),
    ]
}

async fn find(request: &PageRequest) -> Result<UpstreamStatus, Error> {
    Ok(upstreams::get(&request.api, UpstreamName { upstream: request.get("name").to_owned() }).await?.status)
}

fn resource(request: &PageRequest) -> Resource {
    Resource::Remote(RemoteKind::Upstream, request.get("name").to_owned())
}

fn prefix(upstream: &UpstreamStatus) -> &str {
    upstream.settings.as_ref().map_or("", |settings| &settings.prefix)
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = upstreams::list(&request.api, input::listing(&request)).await?;
    let rows = html! {
        @for upstream in page.items.iter().map(|item| &item.status) {
            tr id={ "upstream-" (upstream.name) } {
                (common::name_cell(UPSTREAM, &upstream.name, &upstream.remote))
                td { (common::state(&upstream.state)) }
                td { (parts::namespace(prefix(upstream))) }
                td { (ui::count(upstream.repositories)) }
                td { (ui::size(upstream.cached_bytes)) }
                td { (hit_ratio(upstream)) }
            }
        }
    };
    let table = ui::table("Upstreams", &["Upstream", "State", "Namespace", "~>Repositories", ">Cached", ">Hits"], rows);
    let explanation = "Add Docker Hub or another registry. Its cached images stay available when it is down.";
    let empty = ui::empty(Icon::LAYERS, "No upstreams yet", explanation, html! {});
    Ok(common::list_page(&request, "Pull-through cache", ui::panel(parts::paged(&request, &page, table, empty)))
        .subtitle("Images of other registries, downloaded once for all regions.")
        .actions(parts::create_button(&request, "New upstream", NEW)))
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let upstream = find(&request).await?;
    let activity = upstream.activity.clone().unwrap_or_default();
    let image = format!("{}/{}/IMAGE", request.host(), prefix(&upstream));
    let pulls = html! {
        (ui::count(activity.hits)) " hit, " (ui::count(activity.misses)) " missed, "
        (ui::count(activity.stale)) " stale"
    };
    let body = html! {
        @if upstream.state != "ok" {
            @let effect = "Cached images are still served. Other images cannot be pulled until it recovers.";
            @let error = if activity.login_rejected { "It rejects the login." } else { &activity.last_error };
            (common::error_notice("The last request to the upstream failed", error, effect))
        }
        (ui::stats([
            ui::stat(
                "Cached",
                ui::size(upstream.cached_bytes),
                ui::plural(upstream.repositories, "repository", "repositories"),
            ),
            ui::stat("Hit ratio", hit_ratio(&upstream), pulls),
            ui::stat("Downloaded", ui::size(activity.downloaded_bytes), "Since the nodes started"),
            match activity.rate_limit_remaining {
                Some(left) => ui::stat("Rate limit", ui::count(left), "Pulls left"),
                None => ui::stat("Rate limit", ui::none(), "The upstream reports none"),
            },
        ]))
        (ui::card("Pull through the cache", ui::command(&ui::shell(["docker", "pull", &image]))))
        (common::settings_card(upstream_settings(&upstream), buttons(&request, &[("Edit", EDIT)])))
    };
    Ok(Page::new(Nav::Registries, &upstream.name, body)
        .crumb("Pull-through cache", UPSTREAMS)
        .subtitle(common::subtitle(&upstream.state, &upstream.remote))
        .actions(buttons(&request, &[("Cache an image", WARM), ("Remove", REMOVE)])))
}

async fn settings_form(request: PageRequest) -> Result<Form, Error> {
    let (form, upstream) = if request.path == NEW {
        let name = Field::text("name", "Name").required().help("The registry's host name, such as `docker.io`.");
        let form = Form::new(Nav::Registries, "New upstream", "Add upstream", UPSTREAMS)
            .fields([name.half(), Field::text("prefix", "Namespace").placeholder("Same as the name").half()]);
        (form.guard(resource(&request)), UpstreamStatus::default())
    } else {
        let upstream = find(&request).await?;
        let (title, back_url) = (format!("Edit upstream {}", upstream.name), parts::named(UPSTREAM, &upstream.name));
        (Form::new(Nav::Registries, title, "Save upstream", back_url).edits(resource(&request)), upstream)
    };
    let settings = upstream.settings.unwrap_or_default();
    let address = Field::text("url", "URL").placeholder("The well-known address of the name");
    let period = |name, label, ms: Option<u64>| Field::text(name, label).values(ms.map(exact_duration)).half();
    let via = common::via_field(&request, "Download through", &settings.via).await?;
    Ok(form.fields(common::connection_fields(address, &upstream.remote)).fields([
        Field::heading("Cache"),
        words_field("allow", "Only repositories that match", &settings.allow, "such as library/*")
            .help("Required with a login. `*` serves all that the login can read."),
        words_field("deny", "Except those that match", &settings.deny, "None"),
        Field::text("size", "Size limit")
            .values(settings.size_bytes.map(exact_size))
            .placeholder("such as 500GB")
            .half(),
        period("unused", "Evict images not pulled for", settings.unused_ms).placeholder("30d"),
        period("ttl", "Check tags again after", settings.ttl_ms).placeholder("5m"),
        via,
        Field::checkbox("follow", "Delete cached tags that the upstream has deleted", settings.gone == "follow"),
    ]))
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let before = common::existing(&request, NEW, find(&request).await)?;
    let settings = UpstreamSettings {
        prefix: input::prefix(&request).unwrap_or_default(),
        via: request.get("via").to_owned(),
        allow: input::words(&request, "allow"),
        deny: input::words(&request, "deny"),
        ttl_ms: input::duration_ms(&request, "ttl", "Check tags again after")?,
        gone: if request.is_checked("follow") { "follow" } else { "keep" }.to_owned(),
        size_bytes: input::size(&request, "size", "Size limit")?,
        unused_ms: input::duration_ms(&request, "unused", "Evict images not pulled for")?,
        ..UpstreamSettings::default()
    };
    let name = request.get("name");
    let (connection, mut keep) = common::read_connection(&request, before.remote)?;
    // The form has no fields for these.
    keep.extend(["negative-ttl", "timeout", "unverified-ranges", "reserve"].map(String::from));
    let change =
        upstreams::put(&request.api, PutUpstream { upstream: name.to_owned(), connection, settings, keep }).await?;
    Ok(parts::outcome(&change).next("Continue", parts::named(UPSTREAM, name)))
}

async fn control_form(request: PageRequest) -> Result<Form, Error> {
    let name = find(&request).await?.name;
    let form = |label: &str| Form::control(Nav::Registries, label, &name, UPSTREAM);
    if request.path == REMOVE {
        let form = form("Remove upstream").intro("Its cached images are deleted, unless you keep them.");
        let keep_images = Field::checkbox("keep_images", "Keep the cached images as ordinary repositories", false);
        return Ok(form.field(keep_images).guard(resource(&request)).destructive(&name));
    }
    Ok(form("Cache image").intro("Downloads an image before a client asks for it.").fields([
        Field::text("repository", "Repository at the upstream").required().placeholder("library/nginx").half(),
        Field::text("reference", "Tag or digest").required().value("latest").half(),
        Field::text("platforms", "Platforms").placeholder("All platforms").help("Such as `linux/amd64 linux/arm64`."),
    ]))
}

async fn control(request: PageRequest) -> Result<Outcome, Error> {
    let upstream = request.get("name").to_owned();
    if request.path == REMOVE {
        let input = DeleteUpstream { upstream, keep_images: request.is_checked("keep_images") };
        return Ok(parts::outcome(&upstreams::delete(&request.api, input).await?).next("Continue", UPSTREAMS));
    }
    // The name may have been pasted with this registry's address, the upstream's, or both.
    let text = image_name::strip_scheme(request.local_name("repository").unwrap_or(request.get("repository")));
    let (repository, tag, digest) = image_name::split(text.strip_prefix(&format!("{upstream}/")).unwrap_or(text));
    let repository = repository.to_owned();
    let reference = digest.or(tag).unwrap_or(request.get("reference")).to_owned();
    let input = Warm { upstream, repository, reference, platforms: input::words(&request, "platforms") };
    Ok(parts::outcome(&upstreams::warm(&request.api, input).await?))
}
