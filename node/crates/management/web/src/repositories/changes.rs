//! Rolls back tags, and deletes tags, images and repositories.

use admin::images::trash::{TAGS_MAX, TrashOperation};
use admin::types::{ContentSize, RollbackTagRequest, ShowImageRequest, ShowRepositoryRequest};
use api::resources::deletions::{self, ImageInput, RepositoryInput, TagInput, TagsInput};
use api::resources::inventory;
use api::{Access, Resource};
use itertools::Itertools as _;
use maud::{Html, html};

use super::parts;
use crate::{Field, Form, Nav, Outcome, PageRequest, Route, action, ui};

const LINK_HINT: &str = "start again from the page of the image";

pub(super) fn routes() -> [Route; 5] {
    [
        action::route("/console/tag/rollback", Access::Anyone, rollback_form, rollback),
        action::route("/console/tag/delete", Access::Anyone, delete_tag_form, delete_tag),
        action::route("/console/tags/delete", Access::Anyone, delete_tags_form, delete_tags),
        action::route("/console/image/delete", Access::Anyone, delete_image_form, delete_image),
        action::route("/console/repository/delete", Access::Anyone, delete_repository_form, delete_repository),
    ]
}

fn tag_form(request: &PageRequest, action: &str) -> Result<Form, api::Error> {
    let repository = request.api.visible_repository(request.get("repository"))?;
    let tag = domain::Tag::parse(request.get("tag")).map_err(|error| api::Error::invalid(error, LINK_HINT))?;
    let back_url = ui::image_url(repository.as_str(), tag.as_str());
    let form = Form::new(Nav::Repositories, format!("{action} {repository}:{tag}"), action, back_url);
    Ok(form.guard(Resource::Tag(repository, tag)))
}

async fn rollback_form(request: PageRequest) -> Result<Form, api::Error> {
    Ok(tag_form(&request, "Roll back")?.intro("Points the tag to an earlier image, in every region."))
}

async fn rollback(request: PageRequest) -> Result<Outcome, api::Error> {
    let (repository, tag) = (request.get("repository"), request.get("tag"));
    let to = request.optional("to").map(|revision| revision.parse()).transpose();
    let to = to.map_err(|_| api::Error::invalid("the revision is not a number", LINK_HINT))?;
    let input = RollbackTagRequest { repository: repository.to_owned(), tag: tag.to_owned(), to };
    let change = inventory::rollback(&request.api, input).await?;
    let rows = html! {
        (comparison_row(&request, "Before", &change.result.from).await)
        (comparison_row(&request, "After", &change.result.to).await)
    };
    let action = request.tense("will point", "now points");
    let summary = format!("`{repository}:{tag}` {action} to `{}`.", ui::short_digest(&change.result.to));
    let comparison = ui::table("Comparison", &["Target", "Image", "Platforms", ">Size", ">Pushed"], rows);
    Ok(Outcome::new(summary, &change.command).details(html! { (comparison) (ui::warnings(&change)) }))
}

/// Empty for a tag that had no image. It cannot fail, because the change may already have been made.
async fn comparison_row(request: &PageRequest, label: &str, digest: &str) -> Html {
    let repository = request.get("repository");
    let query = ShowImageRequest { repository: repository.to_owned(), reference: digest.to_owned() };
    let Some(image) = inventory::image(&request.api, query).await.ok().and_then(|shown| shown.image) else {
        return html! {};
    };
    let other_tags = image.tags.iter().filter(|tag| *tag != request.get("tag")).take(3);
    html! {
        tr {
            th scope="row" { (label) }
            td { (parts::digest_link(repository, digest)) span.sub { (itertools::join(other_tags, ", ")) } }
            td { div.row { @for platform in &image.platforms { (ui::chip(platform)) } } }
            td { (image.bytes.map_or_else(ui::none, ui::size)) }
            td { (parts::pushed(image.pushed.as_ref())) }
        }
    }
}

async fn delete_tag_form(request: PageRequest) -> Result<Form, api::Error> {
    let intro = if request.get("tag").starts_with("sha256-") {
        "This tag attaches a signature or another artifact to an image. Without it, verifying that image can fail."
    } else {
        "Removes only the tag. The image keeps its digest and its other tags."
    };
    Ok(tag_form(&request, "Delete tag")?.intro(intro).destructive(request.get("tag")))
}

async fn delete_tag(request: PageRequest) -> Result<Outcome, api::Error> {
    let (repository, tag) = (request.get("repository"), request.get("tag"));
    let input = TagInput { repository: repository.to_owned(), tag: tag.to_owned() };
    let change = deletions::delete_tag(&request.api, input).await?;
    Ok(deletion(change, None))
}

/// The list of tags posts its selection here. After a refusal, the form lets the user deselect tags.
async fn delete_tags_form(request: PageRequest) -> Result<Form, api::Error> {
    let repository = request.api.visible_repository(request.get("repository"))?;
    let tags = request.all("tag").into_iter().unique().collect_vec();
    if !(1..=TAGS_MAX).contains(&tags.len()) {
        let hint = format!("go back, and select between 1 and {TAGS_MAX} tags");
        return Err(api::Error::invalid(format!("{} tags are selected", tags.len()), &hint));
    }
    let mut versions = String::new();
    for tag in &tags {
        let resource = Resource::Tag(repository.clone(), admin::parse::parse_tag(tag)?);
        versions += &request.api.etag(&resource)?.unwrap_or_default();
    }
    let selection = Field::checkboxes("tag", "Tags", tags.iter().zip(&tags)).values(&tags);
    let title = format!("Delete tags of {repository}");
    let form = Form::new(Nav::Repositories, title, "Delete tags", ui::repository_url(repository.as_str()));
    let form = form.intro("Removes only the tags. The images keep their digests and their other tags.");
    Ok(form.field(selection).destructive(repository.as_str()).depends_on(&versions))
}

async fn delete_tags(request: PageRequest) -> Result<Outcome, api::Error> {
    let tags = request.all("tag");
    let input = TagsInput { repository: request.get("repository").to_owned(), tags: tags.clone() };
    let mut change = deletions::delete_tags(&request.api, input).await?;
    // The report names only the first few.
    change.result.tag_names = tags;
    Ok(deletion(change, None))
}

/// Takes a digest, because a tag could move to another image between the preview and the confirmation.
async fn delete_image_form(request: PageRequest) -> Result<Form, api::Error> {
    let (repository, digest) = (request.get("repository"), request.get("digest"));
    domain::Digest::parse(digest).map_err(|error| api::Error::invalid(error, LINK_HINT))?;
    let query = ShowImageRequest { repository: repository.to_owned(), reference: digest.to_owned() };
    let tags = inventory::image(&request.api, query).await?.image.unwrap_or_default().tags.join(" ");
    let title = format!("Delete image {repository}@{}", ui::short_digest(digest));
    let form = Form::new(Nav::Repositories, title, "Delete image", ui::image_url(repository, digest));
    Ok(form.intro("Deletes the image and all of its tags, in every region.").destructive(repository).depends_on(&tags))
}

async fn delete_image(request: PageRequest) -> Result<Outcome, api::Error> {
    let (repository, reference) = (request.get("repository").to_owned(), request.get("digest").to_owned());
    let query = ShowImageRequest { repository: repository.clone(), reference: reference.clone() };
    let size = inventory::image(&request.api, query).await?.size;
    Ok(deletion(deletions::delete_image(&request.api, ImageInput { repository, reference }).await?, size))
}

async fn delete_repository_form(request: PageRequest) -> Result<Form, api::Error> {
    let name = request.get("repository");
    let resource = Resource::Repository(request.api.visible_repository(name)?);
    let title = format!("Delete repository {name}");
    let form = Form::new(Nav::Repositories, title, "Delete repository", ui::repository_url(name));
    Ok(form.intro("Deletes all of its images and tags, in every region.").destructive(name).guard(resource))
}

async fn delete_repository(request: PageRequest) -> Result<Outcome, api::Error> {
    let repository = request.get("repository").to_owned();
    let shown = inventory::repository(&request.api, ShowRepositoryRequest { repository: repository.clone() }).await?;
    let change = deletions::delete_repository(&request.api, RepositoryInput { repository }).await?;
    let size = shown.repository.and_then(|summary| summary.size);
    Ok(deletion(change, size).next("Continue", parts::prefix_url("")))
}

fn deletion(change: api::Change<TrashOperation>, size: Option<ContentSize>) -> Outcome {
    let operation = change.result;
    let unnamed = operation.tags.saturating_sub(operation.tag_names.len() as u64);
    let tags = html! {
        div.row {
            @for tag in &operation.tag_names { (ui::chip(tag)) }
            @if unnamed > 0 { "and " (ui::format_count(unnamed)) " more" }
            @if operation.tags == 0 { "None" }
        }
    };
    let undo = html! {
        @if operation.trash_ms == 0 && operation.manifests == 0 {
            "The trash is off for this repository. Tag the image again, which keeps its digest."
        } @else if operation.trash_ms == 0 {
            strong { "Not possible." } " The trash is off for this repository."
        } @else {
            a href=(ui::url("/console/trash", &[("prefix", &operation.repository)])) { "Restore it from the trash" }
            " within " (ui::duration(operation.trash_ms)) "."
        }
    };
    let size = size.map(
        |size| html! { (ui::size(size.bytes)) ", of which " (ui::size(size.shared_bytes)) " is shared and stays" },
    );
    let mut facts = vec![("Tags", tags)];
    facts.extend(size.map(|size| ("Size", size)));
    facts.push(("Undo", undo));
    if operation.purge_command.is_some() {
        let reference = operation.digest.as_deref().unwrap_or_default();
        let url = ui::url("/console/trash/purge", &[("repository", &operation.repository), ("reference", reference)]);
        facts.push(("Space", html! { "An admin can " a href=(url) { "free it now" } ", which is permanent." }));
    }
    let outcome = Outcome::new(&operation.summary, change.command).details(ui::facts(facts));
    outcome.next("Continue", ui::repository_url(&operation.repository))
}
