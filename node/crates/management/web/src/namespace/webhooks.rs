//! The webhooks of a namespace.

use api::Error;
use api::resources::namespaces::{self, NamespaceListing};

use super::frame;
use crate::administration::{input, parts, webhook_actions, webhooks};
use crate::{NamespaceTab, Page, PageRequest, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let listing = NamespaceListing { namespace: namespace.clone(), listing: input::listing(&request) };
    let hooks = namespaces::webhooks::list(&request.api, listing).await?;
    let new_url = ui::url(webhook_actions::NEW, &[("namespace", namespace.as_str())]);
    let create = parts::team_create_button(&request, &namespace, "New webhook", &new_url);
    Ok(frame::page(&namespace, NamespaceTab::WEBHOOKS, webhooks::panel(&request, &hooks))
        .subtitle("Signed requests that tell your systems about pushes and deletions in this namespace.")
        .actions(create))
}
