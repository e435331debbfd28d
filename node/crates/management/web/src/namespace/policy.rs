//! Shows and edits a team's retention, expiry, immutable tags and trash period, beside what operators have set.

use api::resources::namespaces::NamespaceName;
use api::resources::namespaces::policy::{
    self, AppliedQuota, OperatorStorage, PutTeamPolicy, TeamPolicy, TeamSettings,
};
use api::resources::policies::{PolicyLayer, RetentionRules};
use api::{Access, Error, Operation, Resource};
use maud::{Html, html};

use super::frame;
use crate::administration::policies::{expiry, layers_table, quota_gauges, retention, trash};
use crate::administration::policy_actions::{
    describe_durability, expire_field, expiry_heading, immutable_tags_field, read_expiry, read_retention, read_trash,
    retention_fields, trash_field,
};
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, NamespaceTab, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const EDIT: &str = "/console/namespace/policy/edit";
const REMOVE: &str = "/console/namespace/policy/remove";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(NamespaceTab::POLICY.path, Access::Account, page),
        action::route(EDIT, Access::Account, form, save),
        action::route(REMOVE, Access::Account, remove_form, remove),
    ]
}

async fn get(request: &PageRequest) -> Result<TeamPolicy, Error> {
    policy::get(&request.api, NamespaceName { namespace: frame::namespace(request)? }).await
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let shown = get(&request).await?;
    let namespace = &shown.namespace;
    let inherited_note = "You can add to these protections. Only those who set them can weaken them.";
    let body = html! {
        @for warning in &shown.warnings { (ui::notice(Tone::WARNING, &ui::sentence(warning), "", "")) }
        (ui::card_with("In effect", "Your settings and the inherited ones together.", html! {}, effective(&shown)))
        (ui::card("Set by your team", own(&shown.settings)))
        (layers_card("Inherited", inherited_note, &shown.inherited))
        (layers_card("Below this namespace", "These apply under their own prefix.", &shown.below))
        (ui::card_with("Storage", "Only operators can change these.", html! {}, storage(&shown.storage)))
    };
    let buttons = html! {
        @if request.can_manage(namespace) {
            @if shown.etag.is_some() { (ui::danger_button("Remove policy", &parts::named(REMOVE, namespace))) }
            (ui::primary_button(Icon::SLIDERS, "Edit policy", &parts::named(EDIT, namespace)))
        }
    };
    Ok(frame::page(namespace, NamespaceTab::POLICY, body)
        .subtitle("Which images are kept, which tags are protected, and how long a deletion can be undone.")
        .actions(buttons))
}

fn effective(TeamPolicy { effective, .. }: &TeamPolicy) -> Html {
    ui::facts([
        ("Retention", retention(&effective.retention.clone().unwrap_or_default())),
        ("Expiry", expiry(&effective.expire)),
        ("Immutable tags", parts::chips(&effective.immutable_tags)),
        ("Trash", trash(effective.trash_ms.unwrap_or(0))),
        ("Scanning", html! { @if effective.scan { "On" } @else { "Off" } }),
    ])
}

fn own(settings: &TeamSettings) -> Html {
    if *settings == TeamSettings::default() {
        let explanation = "Set a policy to delete old tags, protect releases or choose another trash period.";
        return ui::empty(Icon::SLIDERS, "Your team has set nothing", explanation, html! {});
    }
    ui::facts([
        ("Retention", settings.retention.as_ref().map_or_else(ui::none, retention)),
        ("Expiry", expiry(&settings.expire)),
        ("Immutable tags", parts::chips(&settings.immutable_tags)),
        ("Trash", settings.trash_ms.map_or_else(ui::none, trash)),
        ("Scanning", html! { @if settings.scan { "On" } @else { (ui::none()) } }),
    ])
}

fn layers_card(title: &str, description: &str, layers: &[PolicyLayer]) -> Html {
    html! { @if !layers.is_empty() { (ui::card_with(title, description, html! {}, layers_table(title, layers))) } }
}

fn storage(OperatorStorage { durability, placement, strict_residency, quotas }: &OperatorStorage) -> Html {
    let regions = html! {
        @if placement.is_empty() { "All regions" } @else { (parts::chips(placement)) }
        @if *strict_residency { (ui::badge(Tone::NEUTRAL, "Strict residency")) }
    };
    let mut facts = vec![
        ("Stored in".to_owned(), regions),
        ("Durability".to_owned(), html! { "A push waits for " (describe_durability(durability)) }),
    ];
    facts.extend(quotas.iter().map(quota));
    facts.extend(quotas.is_empty().then(|| ("Quota".to_owned(), html! { "No limit" })));
    ui::facts(facts)
}

fn quota(AppliedQuota { prefix, limits, usage }: &AppliedQuota) -> (String, Html) {
    let label = format!("Quota of {}", if prefix.is_empty() { "the registry" } else { prefix });
    match limits.zip(*usage) {
        Some((limits, usage)) => (label, quota_gauges(limits, usage)),
        None => (label, html! { "Shared with other namespaces. An operator can tell you how much is left." }),
    }
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let TeamPolicy { namespace, settings, inherited, .. } = get(&request).await?;
    request.api.authorize_namespace(&namespace, Operation::SetPolicy)?;
    let back = NamespaceTab::POLICY.url(&namespace);
    let mut form = Form::new(Nav::Namespaces, format!("Policy of {namespace}"), "Save policy", back)
        .edits(Resource::TeamPolicy(namespace.clone()));
    if !inherited.is_empty() {
        form = form.intro("These settings add to the inherited ones. You can protect more, but not less.");
    }
    if read_settings(&request).is_ok_and(|entered| may_delete_more(&settings, &entered)) {
        form = form.destructive(&namespace);
    }
    Ok(form
        .fields(retention_fields(settings.retention.as_ref(), Some(("", "As inherited"))))
        .fields([expiry_heading(), expire_field(&settings.expire).placeholder("As inherited")])
        .field(Field::heading("Protection"))
        .field(immutable_tags_field(&settings.immutable_tags).placeholder("As inherited"))
        .field(trash_field(settings.trash_ms).placeholder("As inherited"))
        .field(Field::checkbox("scan", "Scan images for vulnerabilities", settings.scan)))
}

/// Removing a team's rules can also delete images, because the inherited ones may keep fewer.
fn may_delete_more(stored: &TeamSettings, entered: &TeamSettings) -> bool {
    entered.expire != stored.expire
        || entered.retention != stored.retention && entered.retention != Some(RetentionRules::default())
}

fn read_settings(request: &PageRequest) -> Result<TeamSettings, Error> {
    Ok(TeamSettings {
        immutable_tags: input::words(request, "immutable_tags"),
        trash_ms: read_trash(request)?,
        retention: read_retention(request)?,
        expire: read_expiry(request)?.unwrap_or_default(),
        scan: request.is_checked("scan"),
    })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let input = PutTeamPolicy { namespace: frame::namespace(&request)?, settings: read_settings(&request)? };
    Ok(parts::outcome(&policy::put(&request.api, input).await?))
}

async fn remove_form(request: PageRequest) -> Result<Form, Error> {
    let namespace = frame::namespace(&request)?;
    request.api.authorize_namespace(&namespace, Operation::SetPolicy)?;
    let back = NamespaceTab::POLICY.url(&namespace);
    Ok(Form::new(Nav::Namespaces, format!("Remove the team policy of {namespace}"), "Remove policy", back)
        .intro("Only the inherited settings then apply, including their retention rules.")
        .destructive(&namespace)
        .guard(Resource::TeamPolicy(namespace)))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    let input = NamespaceName { namespace: frame::namespace(&request)? };
    Ok(parts::outcome(&policy::delete(&request.api, input).await?))
}
