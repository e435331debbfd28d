//! Lists, sets and removes gates.

use admin::types::{GatePreview, values};
use api::resources::gates::{self, Gate, GateName, GateRules, PutGate, PutTeamGate};
use api::resources::namespaces::NamespaceName;
use api::resources::signers;
use api::{Access, Error, Listing, Operation, Resource};
use domain::Severity;
use maud::{Html, html};

use super::frame::{self, GATES};
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, NamespaceTab, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const NEW: &str = "/console/admin/gate/new";
const EDIT: &str = "/console/admin/gate/edit";
const REMOVE: &str = "/console/admin/gate/remove";
pub(crate) const TEAM_EDIT: &str = "/console/namespace/gate/edit";
const TEAM_REMOVE: &str = "/console/namespace/gate/remove";
const FAILING_SHOWN_MAX: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(GATES, Access::Role(Operation::ListGates), page),
        action::route(NEW, Access::Role(Operation::SetGate), form, save),
        action::route(EDIT, Access::Role(Operation::SetGate), form, save),
        action::route(REMOVE, Access::Role(Operation::SetGate), form, remove),
        action::route(TEAM_EDIT, Access::Account, team_form, save_team),
        action::route(TEAM_REMOVE, Access::Account, team_form, remove_team),
    ]
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let page = gates::list(&request.api, input::listing(&request)).await?;
    let rows = html! { @for gate in &page.items { (row(&request, gate)) } };
    let table = ui::table("Gates", &["Applies to", "Guards", "Signed by", "Denies", "State", ""], rows);
    let explanation = "A gate lets a tag move only to an image that is signed, or free of serious vulnerabilities.";
    let list = parts::paged(&request, &page, table, ui::empty(Icon::SHIELD, "No gates", explanation, html! {}));
    Ok(frame::page(&request, "Gates", Some("Filter gates"), ui::panel(list))
        .subtitle("What an image needs before a tag moves to it. Every gate over a repository applies.")
        .actions(parts::create_button(&request, "New gate", NEW)))
}

fn row(request: &PageRequest, gate: &Gate) -> Html {
    let rules = &gate.rules;
    let name = input::prefix_value(&gate.prefix);
    let url = |path| ui::url(path, &[("prefix", name)]);
    let buttons = parts::row_buttons(request.can_operate(), name, &[("Remove", url(REMOVE)), ("Edit", url(EDIT))]);
    let state = match gate.state.as_str() {
        "observing" => ui::badge(Tone::NEUTRAL, "Observing"),
        "preparing" => ui::badge(Tone::BUSY, "Preparing"),
        _ => ui::badge(Tone::GOOD, "Enforcing"),
    };
    html! {
        tr {
            td { (parts::namespace(&gate.prefix)) @if gate.team { span.sub { "Set by its team" } } }
            td { (parts::chips(&rules.tags)) @if rules.pulls { span.sub { "And all pulls" } } }
            td {
                (parts::chips(&rules.signed_by))
                @for signer in &gate.missing_signers { (ui::badge(Tone::BAD, &format!("{signer} was removed"))) }
            }
            td {
                @if let Some(severity) = &rules.deny { (severity) " and above" } @else { (ui::none()) }
                @if rules.fixable { span.sub { "Only with a fix" } }
                @if rules.allow_unscanned { span.sub { "Unscanned images pass" } }
                @if rules.allow_artifacts { span.sub { "Charts and other artifacts pass" } }
            }
            td { (state) }
            td { (if gate.team { team_buttons(request, &gate.prefix) } else { buttons }) }
        }
    }
}

async fn fields(request: &PageRequest, rules: GateRules) -> Result<Vec<Field>, Error> {
    let signers =
        if request.can_operate() { signers::list(&request.api, Listing::default()).await?.items } else { Vec::new() };
    let severities =
        Severity::ALL.into_iter().rev().map(|level| (level.as_str().to_owned(), format!("{level} and above")));
    let severities = [(String::new(), "Nothing".to_owned())].into_iter().chain(severities);
    Ok(vec![
        Field::text("tags", "Guarded tags")
            .value(rules.tags.join(" "))
            .placeholder("prod-*")
            .help("Globs. Empty guards all tags, or none if the gate guards pulls."),
        Field::text("signed_by", "Signed by")
            .value(rules.signed_by.join(" "))
            .suggestions(signers.into_iter().map(|signer| signer.name))
            .help("Names of signers. A signature by any one of them is enough.")
            .half(),
        Field::select("deny", "Deny findings", severities).values(rules.deny).help("Turns on scanning.").half(),
        Field::checkbox("fixable", "Only findings with a fix", rules.fixable),
        Field::checkbox("allow_unscanned", "Allow images that cannot be scanned", rules.allow_unscanned).half(),
        Field::checkbox("allow_artifacts", "Allow charts and other artifacts", rules.allow_artifacts).half(),
        Field::checkbox("pulls", "Also guard pulls", rules.pulls)
            .help("Covers every image in the namespace, and can stop a service from starting.")
            .half(),
        Field::checkbox("observe", "Only observe", rules.observe).help("Count and log, but never refuse.").half(),
    ])
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let form = |title: &str, submit: &str| Form::new(Nav::SupplyChain, title, submit, GATES);
    if request.path == NEW {
        let prefix = Field::text("prefix", "Namespace").value(request.get("prefix")).required();
        let fields = fields(&request, GateRules::default()).await?;
        return Ok(form("New gate", "Create gate")
            .guard(Resource::Gate(input::prefix(&request).unwrap_or_default()))
            .field(prefix.help("Also covers the namespaces under it. Enter `/` for all repositories."))
            .fields(fields));
    }
    let Gate { prefix, rules, .. } = gates::get(&request.api, name(&request)?).await?;
    let scope = if prefix.is_empty() { "all repositories" } else { prefix.as_str() };
    let resource = Resource::Gate(prefix.clone());
    if request.path == EDIT {
        let fields = fields(&request, rules).await?;
        return Ok(form(&format!("Gate for {scope}"), "Save gate").edits(resource).fields(fields));
    }
    let removal = form(&format!("Remove the gate for {scope}"), "Remove gate");
    Ok(removal.guard(resource).destructive(input::prefix_value(&prefix)))
}

fn name(request: &PageRequest) -> Result<GateName, Error> {
    Ok(GateName { prefix: input::prefix(request)? })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let GateName { prefix } = name(&request)?;
    if request.path == NEW {
        input::require_unused(input::prefix_value(&prefix), gates::get(&request.api, name(&request)?).await)?;
    }
    let change = gates::put(&request.api, PutGate { prefix, rules: read_rules(&request) }).await?;
    Ok(parts::outcome_with(&change, change.result.preview.as_ref().map(preview).unwrap_or_default()))
}

fn preview(preview: &GatePreview) -> Html {
    let rows = html! {
        @for image in preview.failing.iter().take(FAILING_SHOWN_MAX) {
            tr {
                td { (parts::image_link(&image.repository, &image.digest)) }
                td { (parts::chips(&image.tags)) }
                td { (ui::prose(&ui::sentence(&image.reason))) }
            }
        }
    };
    let tone = if preview.failing.is_empty() && preview.complete { Tone::GOOD } else { Tone::WARNING };
    html! {
        (ui::notice(tone, &ui::sentence(&preview.summary), "", ""))
        @if !preview.failing.is_empty() {
            (ui::table("Images that would not pass", &["Image", "Tags", "Reason"], rows))
        }
        @if preview.failing.len() > FAILING_SHOWN_MAX { p.sub { "The first " (FAILING_SHOWN_MAX) " are shown." } }
    }
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&gates::delete(&request.api, name(&request)?).await?))
}

fn read_rules(request: &PageRequest) -> GateRules {
    GateRules {
        tags: input::words(request, "tags"),
        signed_by: input::words(request, "signed_by"),
        deny: request.optional("deny"),
        fixable: request.is_checked("fixable"),
        allow_unscanned: request.is_checked("allow_unscanned"),
        allow_artifacts: request.is_checked("allow_artifacts"),
        pulls: request.is_checked("pulls"),
        observe: request.is_checked("observe"),
    }
}

pub(crate) fn team_buttons(request: &PageRequest, namespace: &str) -> Html {
    parts::named_buttons(request.can_manage(namespace), namespace, [("Remove", TEAM_REMOVE), ("Edit", TEAM_EDIT)])
}

async fn team_form(request: PageRequest) -> Result<Form, Error> {
    let namespace = request.get("name");
    request.api.authorize_namespace(namespace, Operation::SetGate)?;
    let resource = Resource::Gate(values::Gate::id(namespace, true));
    let back = NamespaceTab::VULNERABILITIES.url(namespace);
    if request.path == TEAM_REMOVE {
        let form = Form::new(Nav::Namespaces, format!("Remove the team gate for {namespace}"), "Remove gate", back);
        return Ok(form.guard(resource).destructive(namespace));
    }
    let mut rules = GateRules::default();
    if request.api.etag(&resource)?.is_some() {
        rules = gates::get_of_team(&request.api, NamespaceName { namespace: namespace.to_owned() }).await?.rules;
    }
    let fields = fields(&request, rules).await?;
    let form = Form::new(Nav::Namespaces, format!("Team gate for {namespace}"), "Save gate", back);
    Ok(form.intro("An image must pass this gate and those of the operators.").edits(resource).fields(fields))
}

async fn save_team(request: PageRequest) -> Result<Outcome, Error> {
    let input = PutTeamGate { namespace: request.get("name").to_owned(), rules: read_rules(&request) };
    let change = gates::put_of_team(&request.api, input).await?;
    Ok(parts::outcome_with(&change, change.result.preview.as_ref().map(preview).unwrap_or_default()))
}

async fn remove_team(request: PageRequest) -> Result<Outcome, Error> {
    let input = NamespaceName { namespace: request.get("name").to_owned() };
    Ok(parts::outcome(&gates::delete_of_team(&request.api, input).await?))
}
