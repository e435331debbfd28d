//! `image list --based-on`: the images that were built on another.

use health::images::describe_deployments;
use proto::admin::{FoundImage, ListDerivedImagesRequest, ListDerivedImagesResponse};

use crate::commands::listing::{self, ListOptions};
use crate::output::{Cell, Style, table};
use crate::{Client, Exit, Failure};

pub(super) async fn list(repository: &str, reference: &str, options: ListOptions) -> Result<(), Failure> {
    let request = |after, limit| ListDerivedImagesRequest {
        repository: repository.to_owned(),
        reference: reference.to_owned(),
        after,
        limit,
    };
    options.print_and_check(request, Client::list_derived_images, render, check_complete).await
}

fn check_complete(response: &ListDerivedImagesResponse) -> Result<(), Failure> {
    if !response.partial {
        return Ok(());
    }
    let hint = "retry when the upstream answers, or name one platform image of the base by its digest";
    let failure = Failure::new(Exit::Failed, "the list is incomplete, so an affected image may be missing", hint);
    Err(failure.with_details(response.warnings.clone()))
}

fn render(response: &ListDerivedImagesResponse, colour: bool) -> String {
    let heading = ["IMAGE", "TAGS", "LAST USED (UTC)", "DEPLOYED AT", "STATUS"];
    table::render_or("no stored image has its layers", &heading, response.items.iter().map(row), colour)
}

fn row(image: &FoundImage) -> Vec<Cell> {
    vec![
        format!("{}@{}", image.repository, image.digest).into(),
        listing::names(&image.tags, image.has_more_tags).into(),
        Cell::or_dash(&listing::last_uses(image)),
        Cell::or_dash(&describe_deployments(&image.deployed)),
        if image.blocked.is_empty() { "not blocked".into() } else { Cell::styled("blocked", Style::Bad) },
    ]
}
