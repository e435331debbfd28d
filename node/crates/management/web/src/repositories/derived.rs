//! The images that were built on an image.

use admin::types::ListDerivedImagesRequest;
use api::resources::blocks;
use health::images::image_name;
use maud::html;

use super::parts::{self, PAGE_SIZE};
use super::{findings, found};
use crate::{Nav, Page, PageRequest, ui};

pub(super) const PATH: &str = "/console/image/derived";

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let repository = request.get("repository");
    let reference = request.get("reference");
    let query = ListDerivedImagesRequest {
        repository: repository.to_owned(),
        reference: reference.to_owned(),
        after: request.get("after").to_owned(),
        limit: PAGE_SIZE,
    };
    let derived = blocks::derived_images(&request.api, query).await?;
    let body = html! {
        (findings::warnings(&derived.warnings))
        (ui::panel(html! {
            (found::table("Images", &derived.items, "No stored image has its layers."))
            (ui::pager(&request, "after", derived.next.as_deref()))
        }))
    };
    let name = image_name(repository, &derived.digest);
    let actions = html! {
        @if request.can_operate() {
            @let form = ui::url("/console/admin/block/new", &[("image", name.as_str()), ("derived", "on")]);
            (ui::danger_button("Block", &form))
        }
    };
    let label = if reference.contains(':') { ui::short_digest(reference) } else { reference };
    let title = format!("Images built on {}", ui::short_name(repository, reference));
    let page = Page::new(Nav::Repositories, title, body).actions(actions).without_updates();
    let page = page.subtitle("The stored images whose layers begin with those of this image, including itself.");
    Ok(parts::within_repository(page, repository, "Built on it").crumb(label, &ui::image_url(repository, reference)))
}
