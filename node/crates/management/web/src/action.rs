//! The steps of every change: a form, a dry run with the equivalent command, a confirmation and the result.
//!
//! The node keeps nothing between steps, so any region can answer any of them. Hidden fields carry the state:
//!
//! | Field | Content |
//! | --- | --- |
//! | `_step` | `apply` to make the change, `edit` to return to the form. Anything else shows the preview |
//! | `_values` | What was entered in the form, URL-encoded |
//! | `_version` | The resource that the user saw, and its version |
//! | `_consent` | The keys of the risks that the user saw, in hexadecimal |
//! | `_confirm` | The name that the user typed to confirm a destructive change |

mod steps;

use std::sync::Arc;

use admin::runner::Risk;
use api::{Consent, ErrorKind, Precondition, Resource};
use maud::{Html, ToHtml};

use crate::route::Handler;
use crate::{Field, Nav, Page, PageRequest, Params, Route, ui};

/// The longest value of a one-line field, and the longest word of a text area.
const VALUE_BYTES_MAX: usize = 16 * 1024;

/// Describes an action and its inputs.
#[derive(Default)]
pub(crate) struct Form {
    nav: Nav,
    title: String,
    submit_label: String,
    back_url: String,
    intro: Option<Html>,
    fields: Vec<Field>,
    name_to_type: Option<String>,
    resource: Option<Resource>,
    /// Stands in for the version of something that is not a [`Resource`].
    fingerprint: String,
    /// The fields were filled from the resource.
    is_edit: bool,
}

impl Form {
    pub(crate) fn new(nav: Nav, title: impl Into<String>, submit_label: &str, back_url: impl Into<String>) -> Form {
        let (title, submit_label, back_url) = (title.into(), submit_label.into(), back_url.into());
        Form { nav, title, submit_label, back_url, ..Form::default() }
    }

    /// A form that does `label` to the resource `name`, and returns to that resource's `page`.
    pub(crate) fn control(nav: Nav, label: &str, name: &str, page: &str) -> Form {
        Form::new(nav, format!("{label}: {name}"), label, ui::url(page, &[("name", name)]))
    }

    pub(crate) fn intro(self, intro: impl ToHtml) -> Form {
        Form { intro: Some(intro.to_html()), ..self }
    }

    pub(crate) fn field(self, field: Field) -> Form {
        self.fields([field])
    }

    pub(crate) fn fields(mut self, fields: impl IntoIterator<Item = Field>) -> Form {
        self.fields.extend(fields);
        self
    }

    /// The user must type `name` to confirm.
    pub(crate) fn destructive(self, name: impl Into<String>) -> Form {
        Form { name_to_type: Some(name.into()), ..self }
    }

    /// Refuses the change if `resource` has changed since the preview.
    pub(crate) fn guard(self, resource: Resource) -> Form {
        Form { resource: Some(resource), ..self }
    }

    /// Refuses the change if `resource` has changed since the form was opened. The form then contains the resource's
    /// version, so the viewer must be allowed to read it.
    pub(crate) fn edits(self, resource: Resource) -> Form {
        Form { is_edit: true, ..self.guard(resource) }
    }

    /// Refuses the change if `facts` differ from those of the preview. Unlike [`Form::guard`], this is not atomic.
    pub(crate) fn depends_on(self, facts: &str) -> Form {
        Form { fingerprint: format!("facts:{}", blake3::hash(facts.as_bytes())), ..self }
    }

    fn has_inputs(&self) -> bool {
        self.fields.iter().any(Field::is_visible)
    }
}

/// What an action would do, or has done.
pub(crate) struct Outcome {
    summary: String,
    command: String,
    details: Html,
    next: Option<(String, String)>,
}

impl Outcome {
    pub(crate) fn new(summary: impl Into<String>, command: impl Into<String>) -> Outcome {
        Outcome { summary: summary.into(), command: command.into(), details: Html::default(), next: None }
    }

    pub(crate) fn details(self, details: Html) -> Outcome {
        Outcome { details, ..self }
    }

    /// Where the result leads, instead of back to where the action began.
    pub(crate) fn next(self, label: impl Into<String>, url: impl Into<String>) -> Outcome {
        Outcome { next: Some((label.into(), url.into())), ..self }
    }
}

/// `form` is called in every step. `run` is called for the preview and for the change, and passes `request.api` on.
pub(crate) fn route<F, R>(
    path: &'static str,
    access: api::Access,
    form: fn(PageRequest) -> F,
    run: fn(PageRequest) -> R,
) -> Route
where
    F: Future<Output = Result<Form, api::Error>> + Send + 'static,
    R: Future<Output = Result<Outcome, api::Error>> + Send + 'static,
{
    let handler = Handler::Action(Box::new(move |mut request, posted| {
        Box::pin(async move {
            access.check(&request.api)?;
            let entered = posted.as_ref().map(entered_values).unwrap_or_default();
            request.api = request.api.with_dry_run(true);
            let form = form(with_values(&request, &entered)).await?;
            check_lengths(&form, &entered, posted.as_ref())?;
            Flow::new(request, form, entered)?.advance(posted, &|request| Box::pin(run(request))).await
        })
    }));
    Route { path, handler }
}

fn entered_values(posted: &Params) -> Params {
    let carried = Params::parse(posted.raw("_values").as_bytes());
    posted.iter().filter(|(name, _)| !name.starts_with('_')).chain(carried.iter()).collect()
}

/// The following pages repeat what was entered.
fn check_lengths(form: &Form, entered: &Params, posted: Option<&Params>) -> Result<(), api::Error> {
    let is_too_long = |&(name, value): &(&str, &str)| {
        if form.fields.iter().any(|field| field.is_textarea_named(name)) {
            value.split([' ', ',', '\n']).any(|word| word.len() > VALUE_BYTES_MAX)
        } else {
            name.len().max(value.len()) > VALUE_BYTES_MAX
        }
    };
    let version = posted.map(|posted| ("_version", posted.raw("_version")));
    let Some((name, _)) = entered.iter().chain(version).find(is_too_long) else { return Ok(()) };
    let message = format!("the field `{name:.100}` has a value of more than {VALUE_BYTES_MAX} bytes");
    Err(api::Error::invalid(message, "go back, and shorten it"))
}

fn with_values(request: &PageRequest, entered: &Params) -> PageRequest {
    PageRequest { params: entered.iter().chain(request.params.iter()).collect(), ..request.clone() }
}

type Run<'a> =
    &'a (dyn Fn(PageRequest) -> futures_util::future::BoxFuture<'static, Result<Outcome, api::Error>> + Sync);

/// One request of an action.
struct Flow {
    /// Always in dry-run mode.
    request: PageRequest,
    form: Form,
    entered: Params,
    /// The current value for `_version`. Only a successful dry run proves that the viewer may know it.
    version: String,
    precondition: Precondition,
    /// The risks of the preview.
    risks: Vec<Risk>,
}

impl Flow {
    fn new(mut request: PageRequest, form: Form, mut entered: Params) -> Result<Flow, api::Error> {
        if !form.has_inputs() {
            let hidden = form.fields.iter().flat_map(Field::initial_values);
            entered = entered.iter().chain(hidden.filter(|(name, _)| entered.raw(name).is_empty())).collect();
        }
        // A link may suggest initial values. It must not tick a checkbox that the user sees unticked.
        let is_field = |name: &str| form.fields.iter().any(|field| field.is_checkbox_named(name));
        request.params = entered.iter().chain(request.params.iter().filter(|(name, _)| !is_field(name))).collect();
        let (mut version, mut precondition) = (form.fingerprint.clone(), Precondition::default());
        if let Some(resource) = &form.resource {
            let etag = request.api.etag(resource)?;
            let name = blake3::hash(format!("{resource:?}").as_bytes()).to_hex();
            version = format!("{}:{}", &name[..16], etag.as_deref().unwrap_or_default());
            precondition = etag.map_or_else(Precondition::absent, Precondition::matching);
        }
        Ok(Flow { request, form, entered, version, precondition, risks: Vec::new() })
    }

    /// The change then runs with the same complete digests.
    async fn preview(&mut self, run: Run<'_>) -> Result<Outcome, api::Error> {
        self.request = self.request.clone().with_complete_digests().await?;
        run(self.request.clone()).await
    }

    async fn advance(mut self, posted: Option<Params>, run: Run<'_>) -> Result<Page, api::Error> {
        if posted.is_none() && self.form.has_inputs() {
            return Ok(steps::blank_form(&self));
        }
        let posted = posted.unwrap_or_default();
        let (step, seen_version) = (posted.get("_step"), posted.get("_version"));
        if step == "edit" {
            return Ok(steps::filled_form(&self, seen_version, None));
        }
        let seen_risks = posted.get("_consent").split('.').filter_map(|key| u64::from_str_radix(key, 16).ok());
        let consent = Arc::new(Consent::to(seen_risks));
        self.request.api = self.request.api.clone().with_consent(Arc::clone(&consent));
        let preview = match self.preview(run).await {
            Ok(preview) => preview,
            Err(error) if error.kind == ErrorKind::Unauthenticated => return Err(error),
            Err(error) => return Ok(steps::filled_form(&self, seen_version, Some(&error))),
        };
        self.risks = consent.planned();
        if has_changed(seen_version, &self.version) {
            return Ok(steps::preview(&self, &preview, Some(&changed_meanwhile())));
        }
        if step != "apply" || seen_version != self.version {
            return Ok(steps::preview(&self, &preview, None));
        }
        if !consent.is_sufficient() {
            return Ok(steps::preview(&self, &preview, Some(&grown_meanwhile())));
        }
        if let Some(name) = self.form.name_to_type.as_ref().filter(|name| *name != posted.get("_confirm")) {
            let error = api::Error::invalid(
                "nothing was changed, because the name does not match",
                format!("type `{name}` to confirm"),
            );
            return Ok(steps::preview(&self, &preview, Some(&error)));
        }
        let api = self.request.api.clone().with_dry_run(false).with_precondition(self.precondition.clone());
        Ok(match run(PageRequest { api, ..self.request.clone() }).await {
            Ok(outcome) => steps::result(&self, &outcome),
            Err(error) => steps::preview(&self, &preview, Some(&error)),
        })
    }
}

/// True for two versions of the same resource. Entering another name selects another resource.
fn has_changed(seen: &str, current: &str) -> bool {
    seen != current && seen.split(':').next() == current.split(':').next()
}

fn grown_meanwhile() -> api::Error {
    let hint = "nothing was applied. The dry run below shows all of it: check it before you confirm";
    api::Error::new(ErrorKind::PreconditionFailed, "this change now affects more than you were shown", hint)
}

fn changed_meanwhile() -> api::Error {
    let hint = "nothing was applied. The dry run below starts from the new state: check it before you confirm";
    api::Error::new(ErrorKind::PreconditionFailed, "someone else changed this in the meantime", hint)
}
