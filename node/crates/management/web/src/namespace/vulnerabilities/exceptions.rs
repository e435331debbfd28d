//! Lists a namespace's exceptions. Operators also add, import and remove them.

use admin::types::{ListScanExceptionsRequest, ScanException};
use api::resources::scan::exceptions::{self, AddException, ExceptionName, ImportExceptions};
use api::{Access, Error, Operation};
use maud::{Html, html};

use crate::administration::{input, parts};
use crate::{Field, Form, NamespaceTab, Nav, Outcome, PageRequest, Route, Tone, action, ui};

const NEW: &str = "/console/exception/new";
const IMPORT: &str = "/console/exception/import";
const REMOVE: &str = "/console/exception/remove";
/// The parameter with the list's cursor. `after` is that of the search.
const CURSOR: &str = "exceptions";

pub(crate) fn routes() -> [Route; 3] {
    [
        action::route(NEW, Access::Role(Operation::SetScanExceptions), form, add),
        action::route(IMPORT, Access::Role(Operation::SetScanExceptions), form, import),
        action::route(REMOVE, Access::Role(Operation::SetScanExceptions), form, remove),
    ]
}

pub(super) async fn card(request: &PageRequest, namespace: &str) -> Result<Html, Error> {
    let query = ListScanExceptionsRequest {
        prefix: namespace.to_owned(),
        advisory: String::new(),
        after: request.get(CURSOR).to_owned(),
        limit: input::ROWS_PER_PAGE,
    };
    let page = exceptions::list(&request.api, query).await?;
    let rows = html! { @for exception in &page.items { (row(request, namespace, exception)) } };
    let empty = html! { p.muted { "None. An operator can accept a finding for a limited time." } };
    let body = html! {
        (ui::table_or(empty, "Exceptions", &["Advisory", "Applies to", "Reason", ">Expires", ""], rows))
        (ui::pager(request, CURSOR, page.next.as_deref()))
    };
    let params = [("namespace", namespace), ("advisory", request.get("advisory"))];
    let buttons = html! {
        @if request.can_operate() {
            (ui::button("Import OpenVEX", &ui::url(IMPORT, &params[..1])))
            (ui::button("Add exception", &ui::url(NEW, &params)))
        }
    };
    Ok(ui::card_with("Exceptions", "Gates ignore these findings, which stay visible.", buttons, body))
}

fn row(request: &PageRequest, namespace: &str, exception: &ScanException) -> Html {
    let ScanException { advisory, scope, package, .. } = exception;
    let params = [
        ("namespace", namespace),
        ("advisory", advisory.as_str()),
        ("scope", input::prefix_value(scope)),
        ("package", package.as_str()),
    ];
    let qualifier = if package.is_empty() { String::new() } else { format!(" ({package})") };
    let target = if scope.is_empty() { "all repositories" } else { scope.as_str() };
    let subject = format!("{advisory}{qualifier} in {target}");
    html! {
        tr {
            td.strong { (ui::text(advisory)) @if !package.is_empty() { span.sub { "in " (ui::text(package)) } } }
            td {
                @if scope.ends_with("@*") {
                    (ui::text(scope))
                } @else if let Some((repository, digest)) = scope.split_once('@') {
                    (parts::image_link(repository, digest))
                } @else {
                    (parts::namespace(scope))
                }
            }
            td { (ui::text(&exception.reason)) span.sub { "by " (ui::text(&exception.author)) } }
            td {
                @if exception.expired { (ui::badge(Tone::NEUTRAL, "Expired")) }
                @else { (ui::ago(exception.expires_at_ms)) }
            }
            td { @if request.can_operate() { (parts::row_button("Remove", &subject, &ui::url(REMOVE, &params))) } }
        }
    }
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let namespace = request.get("namespace");
    let back = NamespaceTab::VULNERABILITIES.url(namespace);
    let scope = Field::text("scope", "Applies to").required().value(namespace);
    let scope = scope.help("A repository prefix, `REPOSITORY@DIGEST`, or `/` for all repositories.");
    let ttl = Field::text("ttl", "Expires after").required().value("30d").half();
    Ok(match request.path.as_str() {
        NEW => Form::new(Nav::Namespaces, "New exception", "Add exception", back)
            .field(Field::text("advisory", "Advisory").required().value(request.get("advisory")).half())
            .field(Field::text("package", "Package").placeholder("All packages").half())
            .field(scope)
            .field(Field::text("reason", "Reason").required().help("Everyone who may see the image can read it."))
            .field(ttl),
        IMPORT => Form::new(Nav::Namespaces, "Import OpenVEX", "Import exceptions", back)
            .intro("Statements with the status not_affected or fixed become exceptions.")
            .fields([Field::textarea("document", "OpenVEX document").required(), scope, ttl]),
        _ => Form::new(Nav::Namespaces, "Remove an exception", "Remove exception", back),
    })
}

fn scope(request: &PageRequest) -> Result<String, Error> {
    // The link that removes an exception has its stored scope.
    let is_entered = matches!(request.path.as_str(), NEW | IMPORT);
    let scope = if is_entered { request.local_name("scope")? } else { request.get("scope") };
    match scope.trim_end_matches("/*") {
        "" => Err(Error::invalid("the scope is empty", "enter a prefix, or `/` for all repositories")),
        "/" | "*" => Ok(String::new()),
        scope => Ok(scope.to_owned()),
    }
}

fn name(request: &PageRequest) -> Result<ExceptionName, Error> {
    let advisory = request.get("advisory").to_owned();
    Ok(ExceptionName { advisory, scope: scope(request)?, package: request.optional("package") })
}

fn ttl_ms(request: &PageRequest) -> Result<u64, Error> {
    Ok(input::duration_ms(request, "ttl", "Expires after")?.unwrap_or(0))
}

async fn add(request: PageRequest) -> Result<Outcome, Error> {
    let reason = request.get("reason").to_owned();
    let exception = AddException { name: name(&request)?, reason, ttl_ms: ttl_ms(&request)? };
    Ok(parts::outcome(&exceptions::add(&request.api, exception).await?))
}

async fn import(request: PageRequest) -> Result<Outcome, Error> {
    let input = ImportExceptions {
        document: request.get("document").to_owned(),
        scope: scope(&request)?,
        ttl_ms: ttl_ms(&request)?,
    };
    Ok(parts::outcome(&exceptions::import(&request.api, input).await?))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&exceptions::remove(&request.api, name(&request)?).await?))
}
