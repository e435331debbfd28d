//! The Trash tab: what was deleted in a namespace, and can still be restored.

use api::Error;
use maud::html;

use super::frame;
use crate::administration::trash;
use crate::{Icon, NamespaceTab, Page, PageRequest, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let found = trash::list(&request, &namespace).await?;
    let policy = ui::button("Show the policy", &NamespaceTab::POLICY.url(&namespace));
    let empty = ui::empty(Icon::TRASH, "The trash is empty", trash::EMPTY_EXPLANATION, policy);
    let body = html! { (trash::summary(&found)) (trash::panel(&request, &found, empty)) };
    Ok(frame::page(&namespace, NamespaceTab::TRASH, body).subtitle(trash::SUBTITLE))
}
