//! Lists, approves and withdraws the issuers that teams may use for CI identities.

use api::resources::ci_issuers::{self, Approval};
use api::resources::namespaces::{NamespaceListing, access};
use api::{Access, Error, Listing, Operation};
use itertools::Itertools as _;
use maud::{Html, html};

use super::{input, parts};
use crate::{Field, Form, Icon, Nav, Outcome, PageRequest, Route, action, ui};

const APPROVE: &str = "/console/admin/issuer/approve";
const WITHDRAW: &str = "/console/admin/issuer/withdraw";

/// The number of approvals that a cluster can have.
const APPROVALS_MAX: u32 = 1000;

pub(super) fn actions() -> [Route; 2] {
    [
        action::route(APPROVE, Access::Role(Operation::ApproveIssuer), form, approve),
        action::route(WITHDRAW, Access::Role(Operation::ApproveIssuer), form, withdraw),
    ]
}

/// An empty prefix leaves its field blank.
pub(crate) fn new_url(prefix: &str) -> String {
    ui::url(APPROVE, &[("prefix", prefix)])
}

/// The issuers that a namespace may use.
pub(crate) async fn urls_for(request: &PageRequest, namespace: &str) -> Result<Vec<String>, Error> {
    let listing = Listing { limit: Some(APPROVALS_MAX), ..Listing::default() };
    let page = access::issuers(&request.api, NamespaceListing { namespace: namespace.to_owned(), listing }).await?;
    Ok(page.items.into_iter().map(|issuer| issuer.url).dedup().collect())
}

pub(super) async fn list(request: &PageRequest) -> Result<Html, Error> {
    let page = ci_issuers::list(&request.api, input::listing(request)).await?;
    let rows = html! {
        @for issuer in &page.items {
            @let scope = input::prefix_value(&issuer.prefix);
            @let subject = format!("{} for {scope}", issuer.url);
            @let withdraw_url = ui::url(WITHDRAW, &[("url", issuer.url.as_str()), ("prefix", scope)]);
            tr {
                td { (ui::code(&issuer.url)) }
                td { (parts::namespace(&issuer.prefix)) }
                td { (parts::row_buttons(request.can_operate(), &subject, &[("Withdraw", withdraw_url)])) }
            }
        }
    };
    let table = ui::table("CI identity providers", &["Issuer URL", "Approved for", ""], rows);
    let explanation =
        "Approve the identity provider of a CI system, and teams can create robots that log in without a secret.";
    let empty = ui::empty(Icon::SHIELD, "No approved identity providers yet", explanation, html! {});
    Ok(parts::paged(request, &page, table, empty))
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let form = |title: &str| Form::new(Nav::People, title, title, parts::people_url("issuers"));
    if request.path == WITHDRAW {
        let intro = "The team robots that rely on this approval can no longer log in. They keep their grants.";
        return Ok(form("Withdraw approval").intro(intro).destructive(request.get("prefix")));
    }
    let url = Field::text("url", "Issuer URL").placeholder("https://ci.example.com").help(
        "Exactly as in the `iss` claim of its ID tokens. Every node fetches the identity provider's keys from there.",
    );
    let prefix = Field::text("prefix", "Namespace")
        .value(request.get("prefix"))
        .help("Also covers the namespaces under it. Enter `/` for all namespaces.");
    Ok(form("Approve identity provider")
        .intro("Lets teams create robots that log in with the ID tokens of a CI system.")
        .fields([url.required(), prefix.required()]))
}

fn read(request: &PageRequest) -> Result<Approval, Error> {
    Ok(Approval { url: request.get("url").to_owned(), prefix: input::prefix(request)? })
}

async fn approve(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&ci_issuers::approve(&request.api, read(&request)?).await?))
}

async fn withdraw(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&ci_issuers::withdraw(&request.api, read(&request)?).await?))
}
