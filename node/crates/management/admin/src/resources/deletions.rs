//! Deletes repositories, images and tags.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::images::trash::{self, Scope, TrashOperation};
use crate::syntax::TAG;
use crate::{Change, Context, Error};

pub(super) type ChangeResult = Result<Change<TrashOperation>, Error>;

#[derive(Deserialize, JsonSchema)]
pub struct RepositoryInput {
    pub repository: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct ImageInput {
    pub repository: String,
    /// A tag or a digest.
    pub reference: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct TagInput {
    pub repository: String,
    pub tag: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct TagsInput {
    pub repository: String,
    /// Either all are deleted, or none. The error names each tag that cannot be deleted.
    #[schemars(length(min = 1, max = trash::TAGS_MAX), inner(pattern(TAG.pattern)))]
    pub tags: Vec<String>,
}

#[boxed]
pub async fn delete_repository(context: &Context, RepositoryInput { repository }: RepositoryInput) -> ChangeResult {
    context.run(&Scope::Repository.of(repository)).await
}

#[boxed]
pub async fn delete_image(context: &Context, ImageInput { repository, reference }: ImageInput) -> ChangeResult {
    context.run(&Scope::Image(reference).of(repository)).await
}

#[boxed]
pub async fn delete_tag(context: &Context, TagInput { repository, tag }: TagInput) -> ChangeResult {
    context.run(&Scope::Tag(tag).of(repository)).await
}

#[boxed]
pub async fn delete_tags(context: &Context, TagsInput { repository, tags }: TagsInput) -> ChangeResult {
    context.run(&Scope::Tags(tags).of(repository)).await
}
