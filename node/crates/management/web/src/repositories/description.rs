//! Shows and edits the description of a repository.

use admin::types::values::{Actions, Resource};
use api::Access;
use api::resources::deletions::RepositoryInput;
use api::resources::descriptions::{self, PutDescription};
use maud::{Html, html};

use super::{markdown, parts};
use crate::{Field, Form, Nav, Outcome, PageRequest, Route, action, ui};

const EDIT: &str = "/console/repository/describe";

pub(super) fn route() -> Route {
    action::route(EDIT, Access::Anyone, form, save)
}

/// Empty if there is no description, and the viewer cannot add one.
pub(super) fn card(request: &PageRequest, repository: &str, text: &str) -> Html {
    let may_edit = parts::is_allowed(request, repository, Actions::PUSH);
    let href = ui::url(EDIT, &[("repository", repository)]);
    let button = |label: &str| html! { @if may_edit { (ui::button(label, &href)) } };
    if !text.is_empty() {
        ui::card_with("Description", "", button("Edit description"), markdown::render(text))
    } else if may_edit {
        let advice = html! { p.muted { "Say what these images are for, and who maintains them." } };
        ui::card_with("Description", "", button("Add description"), advice)
    } else {
        html! {}
    }
}

async fn form(request: PageRequest) -> Result<Form, api::Error> {
    let name = request.get("repository");
    let current = descriptions::get(&request.api, RepositoryInput { repository: name.to_owned() }).await?;
    let resource = Resource::Description(request.api.visible_repository(name)?);
    let help = "Markdown of up to 16 KiB, without HTML. Images become links. `docker search` shows the first line. \
                Leave it empty to remove the description.";
    let text = markdown::plain_lines(&current.description);
    let field = Field::textarea("description", "Description").value(text).help(help);
    let form = Form::new(Nav::Repositories, format!("Describe {name}"), "Save description", ui::repository_url(name));
    Ok(form.intro("Everyone who sees the repository can read this.").field(field).edits(resource))
}

async fn save(request: PageRequest) -> Result<Outcome, api::Error> {
    let repository = request.get("repository");
    let text = request.params.raw("description").trim_end();
    let input = PutDescription { repository: repository.to_owned(), description: text.to_owned() };
    let change = descriptions::put(&request.api, input).await?;
    let effect = match (change.changed, text.is_empty()) {
        (false, _) => "is unchanged",
        (true, true) => request.tense("will be removed", "was removed"),
        (true, false) => request.tense("will read as follows", "now reads as follows"),
    };
    let outcome = Outcome::new(format!("The description of `{repository}` {effect}."), change.command);
    Ok(outcome.details(markdown::render(text)))
}
