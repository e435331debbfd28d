//! The upstreams of the pull-through cache.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows::RemoteKind::Upstream;

use super::common::{Subject, Versioned, transfer};
use crate::omitted::Partial;
use crate::registries::remotes::upstreams::stored;
use crate::runner::{Mutation as _, Precondition};
use crate::syntax::{REFERENCE, REPOSITORY};
use crate::types::{
    AddUpstreamRequest, RemoteConnection, RemoveUpstreamRequest, UpstreamSettings, UpstreamStatus, WarmUpstreamRequest,
    WarmUpstreamResponse,
};
use crate::{Change, Context, Error, Listing, Operation, Page};

#[derive(Deserialize, JsonSchema)]
pub struct UpstreamName {
    pub upstream: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct PutUpstream {
    pub upstream: String,
    /// Absent keeps the stored connection. A new upstream then gets the well-known address of its name.
    pub connection: Option<RemoteConnection>,
    /// Replaces all settings.
    #[serde(default)]
    pub settings: UpstreamSettings,
    /// Set by the console, whose form does not show all settings.
    #[serde(skip)]
    pub keep: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
pub struct DeleteUpstream {
    pub upstream: String,
    /// Keep the cached images as ordinary repositories. By default they are deleted.
    #[serde(default)]
    pub keep_images: bool,
}

#[derive(Deserialize, JsonSchema)]
pub struct Warm {
    pub upstream: String,
    /// The name at the upstream, without the local prefix.
    pub repository: String,
    pub reference: String,
    /// Such as linux/arm64. Empty downloads all platforms.
    #[serde(default)]
    pub platforms: Vec<String>,
}

/// Includes the activity that the other nodes last reported.
async fn statuses(context: &Context, name: Option<&str>) -> Result<Vec<UpstreamStatus>, Error> {
    context.services().cache.refresh_usage().await;
    let mut upstreams = context.services().cache.statuses(context.view(), name)?;
    for peer in context.backend().monitor.peers(context.view())? {
        crate::registries::remotes::report::add_peer(&mut upstreams, &peer);
    }
    Ok(upstreams)
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Versioned<UpstreamStatus>>, Error> {
    context.authorize(Operation::ShowUpstreams)?;
    let page = input.page(statuses(context, None).await?, |status| status.name.clone());
    page.try_map(|status| Subject(Upstream, &status.name.clone()).found(context, Some(status)))
}

#[boxed]
pub async fn get(context: &Context, input: UpstreamName) -> Result<Versioned<UpstreamStatus>, Error> {
    let subject = Subject(Upstream, &input.upstream);
    subject.authorize(context, Operation::ShowUpstreams)?;
    subject.found(context, statuses(context, Some(&input.upstream)).await?.pop())
}

#[boxed]
pub async fn put(context: &Context, input: PutUpstream) -> Result<Change, Error> {
    let PutUpstream { upstream: name, connection, settings, keep } = input;
    let mut write = Subject(Upstream, &name).begin(context, Operation::AddUpstream).await?;
    let replace = stored(&write, &name)?.is_some();
    let connection = Subject(Upstream, &name).new_connection(&write, connection, &keep);
    write.run(&Partial(AddUpstreamRequest { name, connection, settings: Some(settings), replace, keep })).await
}

#[boxed]
pub async fn delete(context: &Context, input: DeleteUpstream) -> Result<Change, Error> {
    context.run(&RemoveUpstreamRequest { name: input.upstream, keep_images: input.keep_images }).await
}

/// A dry run does not contact the upstream.
#[boxed]
pub async fn warm(context: &Context, input: Warm) -> Result<Change<WarmUpstreamResponse>, Error> {
    let Warm { upstream, repository, reference, platforms } = input;
    let subject = Subject(Upstream, &upstream);
    let write = subject.begin(context, Operation::WarmUpstream).await?;
    REPOSITORY.check(&repository).and(REFERENCE.check(&reference))?;
    let settings = subject.found(&write, statuses(&write, Some(&upstream)).await?.pop())?.status.settings;
    let repository = format!("{}/{repository}", settings.unwrap_or_default().prefix);
    let request = WarmUpstreamRequest { repository, reference, platforms };
    let command = request.plan(&write).await?.change.command;
    transfer(&command, context.clone().with_precondition(Precondition::default()).run(&request)).await
}
