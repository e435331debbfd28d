//! Lists, sets and removes rate limits.

use api::resources::rate_limits::{self, PutRateLimit, RateLimitName};
use api::{Access, Error, Operation, Resource};
use domain::rate_limit::{Rate, RateLimit, parse_bandwidth, parse_burst};
use maud::{Html, html};

use super::{input, parts};
use crate::{Field, Form, Icon, Nav, Outcome, PageRequest, Route, action, ui};

pub(super) const NEW: &str = "/console/admin/limit/new";
const EDIT: &str = "/console/admin/limit/edit";
const REMOVE: &str = "/console/admin/limit/remove";
const BUTTONS: [(&str, &str); 2] = [("Remove", REMOVE), ("Edit", EDIT)];

pub(super) fn actions() -> [Route; 3] {
    [
        action::route(NEW, Access::Role(Operation::SetRateLimit), form, save),
        action::route(EDIT, Access::Role(Operation::SetRateLimit), form, save),
        action::route(REMOVE, Access::Role(Operation::SetRateLimit), form, remove),
    ]
}

pub(super) async fn list(request: &PageRequest) -> Result<Html, Error> {
    let page = rate_limits::list(&request.api, input::listing(request)).await?;
    let rows = html! {
        @for rule in &page.items {
            @let limit = RateLimit::from(rule.limits);
            tr {
                td.strong { @if rule.subject == "*" { "Default" } @else { (ui::text(&rule.subject)) } }
                @for (_, value) in limit.effective_options() {
                    td { @if let Some(value) = value { (value) } @else { span.muted { "Unlimited" } } }
                }
                td { @if limit.is_observed { "Observed" } @else { "Enforced" } }
                td { (parts::named_buttons(request.can_operate(), &rule.subject, BUTTONS)) }
            }
        }
    };
    let headings = ["Applies to", "Requests", "Burst", "Manifest pushes", "Bandwidth", "Mode", ""];
    let explanation = "A rate limit slows down each account that sends too many requests or bytes.";
    let empty = ui::empty(Icon::CLOCK, "No rate limits", explanation, html! {});
    Ok(parts::paged(request, &page, ui::table("Rate limits", &headings, rows), empty))
}

fn name(request: &PageRequest) -> RateLimitName {
    RateLimitName { subject: request.get("name").to_owned() }
}

fn fields(limit: RateLimit) -> [Field; 5] {
    let [requests, burst, pushes, bandwidth] = limit.options().map(|(_, value)| value);
    let rate = |name: &str, label: &str, value: Option<String>| {
        Field::text(name, label).values(value).placeholder("Unlimited").half()
    };
    [
        rate("requests", "Requests", requests).help("Manifest reads, listings and upload starts, such as `50/s`."),
        rate("burst", "Burst", burst).placeholder("Automatic").help("Requests that an idle account may send at once."),
        rate("manifest_pushes", "Manifest pushes", pushes).help("Such as `100/min`."),
        rate("bandwidth", "Bandwidth", bandwidth).help("Blob bytes in each direction, such as `200MB/s`."),
        Field::checkbox("observe", "Only observe", limit.is_observed).help("Count and log, but never delay or refuse."),
    ]
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let RateLimitName { subject } = name(&request);
    let form = |title: &str, submit: &str| Form::new(Nav::People, title, submit, parts::people_url("limits"));
    let resource = Resource::RateLimit(subject.clone());
    Ok(match request.path.as_str() {
        NEW => {
            let help = "A user, a robot, `@GROUP`, `anonymous`, or `*` for the default. Each account gets these limits \
                        in each region.";
            let applies_to = Field::text("name", "Applies to").required().help(help);
            form("New rate limit", "Create limit")
                .guard(resource)
                .field(applies_to)
                .fields(fields(RateLimit::default()))
        }
        EDIT => {
            let current = rate_limits::get(&request.api, name(&request)).await?.limits;
            form(&format!("Rate limit for {subject}"), "Save limit").edits(resource).fields(fields(current.into()))
        }
        _ => form(&format!("Remove the rate limit for {subject}"), "Remove limit").guard(resource),
    })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let RateLimitName { subject } = name(&request);
    if request.path == NEW {
        input::require_unused(&subject, rate_limits::get(&request.api, name(&request)).await)?;
    }
    let limit = RateLimit {
        requests: input::optional(request.get("requests"), "Requests", Rate::parse)?,
        burst: input::optional(request.get("burst"), "Burst", parse_burst)?,
        manifest_pushes: input::optional(request.get("manifest_pushes"), "Manifest pushes", Rate::parse)?,
        bandwidth: input::optional(request.get("bandwidth"), "Bandwidth", parse_bandwidth)?,
        is_observed: request.is_checked("observe"),
    };
    Ok(parts::outcome(&rate_limits::put(&request.api, PutRateLimit { subject, limits: limit.into() }).await?))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&rate_limits::delete(&request.api, name(&request)).await?))
}
