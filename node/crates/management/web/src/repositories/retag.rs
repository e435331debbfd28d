//! Gives an image another tag, or promotes it to another repository.

use api::resources::inventory::{self, TagInput};
use api::resources::retag::{self, RetagInput};
use api::{Access, Resource};
use domain::{Reference, RepositoryName, Tag};
use maud::{Html, html};

use crate::{Field, Form, Nav, Outcome, PageRequest, Route, action, ui};

const PATH: &str = "/console/image/retag";

pub(super) fn route() -> Route {
    action::route(PATH, Access::Anyone, form, run)
}

/// Whoever may pull an image may be able to push it elsewhere, so every account gets the button.
pub(super) fn button(request: &PageRequest, repository: &str, reference: &str) -> Html {
    html! {
        @if request.viewer.name().is_some() || request.viewer.is_registry_open() {
            (ui::button("Retag or promote", &ui::url(PATH, &[("repository", repository), ("reference", reference)])))
        }
    }
}

async fn form(request: PageRequest) -> Result<Form, api::Error> {
    let repository = request.get("repository");
    let reference = request.get("reference");
    request.api.visible_repository(repository)?;
    let parsed = Reference::parse(reference);
    let parsed = parsed.map_err(|error| api::Error::invalid(error, "start again from the page of the image"))?;
    let (digest, tag) = match parsed {
        Reference::Digest(_) => (reference.to_owned(), ""),
        Reference::Tag(_) => {
            let input = TagInput { repository: repository.to_owned(), tag: reference.to_owned() };
            (inventory::tag(&request.api, input).await?.digest, reference)
        }
    };
    let help = "Another repository also gets the image's platforms, signatures and other attachments.";
    let fields = [
        // The source tag could move between the preview and the confirmation.
        Field::hidden("digest", digest),
        Field::text("target", "Target repository").value(repository).help(help).required(),
        Field::text("tag", "Target tag").value(tag).help("A tag in the field above takes precedence."),
    ];
    let title = format!("Retag or promote {}", ui::short_name(repository, reference));
    let form = Form::new(Nav::Repositories, title, "Set tag", ui::image_url(repository, reference));
    let form = form.intro("Points a tag to this image, in every region. No layer is uploaded again.").fields(fields);
    let (target, tag) = request.image("target", "tag").unwrap_or_default();
    let target = if target.is_empty() { repository } else { &target };
    Ok(match (RepositoryName::parse(target), Tag::parse(&tag)) {
        (Ok(target), Ok(tag)) => form.guard(Resource::Tag(target, tag)),
        _ => form,
    })
}

async fn run(request: PageRequest) -> Result<Outcome, api::Error> {
    let (target, tag) = request.image("target", "tag")?;
    let input = RetagInput {
        repository: request.get("repository").to_owned(),
        reference: request.optional("digest").unwrap_or_else(|| request.get("reference").to_owned()),
        tag,
        target_repository: Some(target).filter(|target| !target.is_empty()),
    };
    let change = retag::retag(&request.api, input).await?;
    let details = ui::warnings(&change);
    let outcome = Outcome::new(change.summary.to_string(), change.command).details(details);
    Ok(outcome.next("Open the image", ui::image_url(&change.result.repository, &change.result.tag)))
}
