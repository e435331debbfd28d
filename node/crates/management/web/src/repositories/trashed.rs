//! The page of an image or tag that is in the trash.

use admin::types::values::Actions;
use api::resources::trash;
use domain::actor;
use maud::html;

use super::parts;
use crate::{Icon, Nav, Page, PageRequest, Tone, ui};

/// `None` unless the viewer can see the tag or digest in the trash.
pub(super) async fn page(request: &PageRequest, repository: &str, reference: &str) -> Result<Option<Page>, api::Error> {
    let Some(item) = trash::find(&request.api, repository, reference)? else { return Ok(None) };
    let digest = item.digest.unwrap_or_default();
    let is_image_stored = item.kind == "tag";
    let may_restore = parts::is_allowed(request, repository, Actions::PUSH);
    let (title, cause) = if is_image_stored {
        ("This tag is in the trash", "Its image can still be pulled by digest.")
    } else {
        ("This image is in the trash", "It cannot be pulled until it is restored.")
    };
    let next_step = if may_restore { "" } else { "Anyone who may push to the repository can restore it." };
    let facts = [
        ("Deleted by", ui::text(&actor::label(&item.deleted_by, &item.deleted_by_type))),
        ("Deleted", html! { (ui::ago(item.deleted_at_ms)) span.sub { (ui::timestamp(item.deleted_at_ms)) } }),
        match item.kept_while.as_str() {
            "" => ("Restorable until", ui::timestamp(item.expires_at_ms)),
            reason => ("Expires", html! { "Not while it is " (ui::text(reason)) }),
        },
        ("Image", if is_image_stored { parts::digest_link(repository, &digest) } else { ui::digest(&digest) }),
    ];
    let body = html! { (ui::notice(Tone::WARNING, title, cause, next_step)) (ui::card("Deletion", ui::facts(facts))) };
    let restore_url = ui::url("/console/trash/restore", &[("repository", repository), ("reference", reference)]);
    let actions = html! { @if may_restore { (ui::primary_button(Icon::ARROW, "Restore", &restore_url)) } };
    // The repository may be deleted too, so the breadcrumbs lead to the trash.
    let page = Page::new(Nav::Trash, ui::short_name(repository, reference), body).actions(actions);
    Ok(Some(page.crumb("Trash", &ui::url("/console/trash", &[("prefix", repository)]))))
}
