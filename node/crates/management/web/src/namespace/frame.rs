//! The heading and the tabs that all pages of a namespace share.

use api::{Error, Operation};
use maud::{Html, html};

use crate::{NamespaceTab, Nav, Page, PageRequest, ui};

pub(super) const NAMESPACES: &str = "/console/namespaces";

/// The namespace of the page. Fails unless the viewer may read it.
pub(super) fn namespace(request: &PageRequest) -> Result<String, Error> {
    let namespace = request.get("name");
    request.api.authorize_namespace(namespace, Operation::ShowAccess)?;
    Ok(namespace.to_owned())
}

/// Puts `body` under the namespace's heading and tabs.
pub(super) fn page(namespace: &str, current: NamespaceTab, body: Html) -> Page {
    let tabs = NamespaceTab::ALL.map(|tab| (tab.label, tab.url(namespace), tab == current));
    let body = html! { (ui::tabs("Namespace", tabs)) (body) };
    let page = Page::new(Nav::Namespaces, namespace, body).crumb("Namespaces", NAMESPACES);
    if current == NamespaceTab::OVERVIEW {
        return page;
    }
    Page {
        title: format!("{} · {namespace}", current.label),
        last_crumb: Some(current.label.to_owned()),
        ..page.heading(ui::text(namespace)).crumb(namespace, &NamespaceTab::OVERVIEW.url(namespace))
    }
}
