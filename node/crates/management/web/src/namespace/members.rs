//! The Access tab: the grants that reach a namespace, and its team groups.

use api::resources::namespaces::{NamespaceListing, access};
use api::{Error, Listing};
use maud::{Html, html};

use super::frame;
use crate::administration::{grants, groups, input, parts};
use crate::{Icon, NamespaceTab, Page, PageRequest, ui};

/// The cursor of the groups. That of the members is `after`.
const GROUPS_CURSOR: &str = "groups_after";

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let members = members_card(&request, &namespace).await?;
    let groups = groups_card(&request, &namespace).await?;
    let body = html! { (parts::open_registry_notice(&request)) (members) (groups) };
    let add = parts::team_create_button(&request, &namespace, "Add grant", &grants::new_url(&request, "", &namespace));
    Ok(frame::page(&namespace, NamespaceTab::MEMBERS, body).subtitle("Who may pull, push and delete.").actions(add))
}

async fn members_card(request: &PageRequest, namespace: &str) -> Result<Html, Error> {
    let query = NamespaceListing { namespace: namespace.to_owned(), listing: input::listing(request) };
    let page = access::members(&request.api, query).await?;
    let table = grants::members_table(request, &page.items, request.can_manage(namespace));
    let empty = ui::empty(Icon::PEOPLE, "No grants yet", "Grant access to a user, a robot or a group.", html! {});
    let description = "Permissions add up. Only an operator or an admin of the parent can change an inherited grant.";
    let search = ui::search(request, "q", "Filter grants");
    Ok(ui::card_with("Grants", description, search, parts::paged(request, &page, table, empty)))
}

async fn groups_card(request: &PageRequest, namespace: &str) -> Result<Html, Error> {
    let listing = Listing { q: None, after: request.optional(GROUPS_CURSOR), limit: Some(input::ROWS_PER_PAGE) };
    let page = access::groups(&request.api, NamespaceListing { namespace: namespace.to_owned(), listing }).await?;
    let has_buttons = request.can_manage(namespace);
    let rows = html! {
        @for group in &page.items {
            @let grantee = format!("@{}", group.name);
            @let grant_url = grants::new_url(request, &grantee, group.namespace.as_deref().unwrap_or_default());
            tr id={ "group-" (group.name) } {
                td { span.strong.named { (ui::icon(Icon::PEOPLE)) (ui::text(&grantee)) } }
                td { (parts::chips(&group.members)) }
                td { @if has_buttons { div.row.buttons {
                    (groups::row_buttons(group))
                    (parts::row_button("Grant access", &group.name, &grant_url))
                } } }
            }
        }
    };
    let explanation = "Put people in a group, and grant access to the group once instead of to each person.";
    let empty = ui::empty(Icon::PEOPLE, "No groups yet", explanation, html! {});
    let body = html! {
        (ui::table_or(empty, "Team groups", &["Group", "Accounts", ""], rows))
        (ui::pager(request, GROUPS_CURSOR, page.next.as_deref()))
    };
    let create = html! { @if has_buttons { (ui::button("New group", &groups::new_url(namespace))) } };
    Ok(ui::card_with("Team groups", "The admins of other namespaces can also grant them access.", create, body))
}
