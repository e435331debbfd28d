//! Push replication to other registries.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows::RemoteKind::Mirror;

use super::common::{Subject, Versioned};
use crate::omitted::Partial;
use crate::registries::remotes::mirrors::find;
use crate::types::change_mirror_request::Change as Action;
use crate::types::{AddMirrorRequest, ChangeMirrorRequest, MirrorSettings, MirrorStatus, RemoteConnection};
use crate::{Change, Context, Error, Listing, Operation, Page};

#[derive(Deserialize, JsonSchema)]
pub struct MirrorName {
    pub mirror: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct PutMirror {
    pub mirror: String,
    /// Required for a new mirror. Absent keeps the stored connection.
    pub connection: Option<RemoteConnection>,
    /// Replaces all settings.
    pub settings: MirrorSettings,
    /// Set by the console, whose form does not show all settings.
    #[serde(skip)]
    pub keep: Vec<String>,
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Versioned<MirrorStatus>>, Error> {
    context.authorize(Operation::ShowMirrors)?;
    let page = input.page(context.services().mirrors.statuses(context.view(), None)?, |status| status.name.clone());
    page.try_map(|status| Subject(Mirror, &status.name.clone()).found(context, Some(status)))
}

#[boxed]
pub async fn get(context: &Context, MirrorName { mirror }: MirrorName) -> Result<Versioned<MirrorStatus>, Error> {
    let subject = Subject(Mirror, &mirror);
    subject.authorize(context, Operation::ShowMirrors)?;
    subject.found(context, find(context, &mirror)?)
}

#[boxed]
pub async fn put(context: &Context, input: PutMirror) -> Result<Change, Error> {
    let PutMirror { mirror: name, connection, settings, keep } = input;
    let mut write = Subject(Mirror, &name).begin(context, Operation::AddMirror).await?;
    let replace = find(&write, &name)?.is_some();
    let connection = Subject(Mirror, &name).new_connection(&write, connection, &keep);
    write.run(&Partial(AddMirrorRequest { name, connection, settings: Some(settings), replace, keep })).await
}

#[boxed]
pub async fn act(context: &Context, name: &str, action: Action) -> Result<Change, Error> {
    context.run(&ChangeMirrorRequest { name: name.to_owned(), change: Some(action) }).await
}

crate::resources::actions! {
    delete(MirrorName { mirror }) = Action::Remove(true);
    sync(MirrorName { mirror }) = Action::Sync(true);
    pause(MirrorName { mirror }) = Action::Pause(true);
    resume(MirrorName { mirror }) = Action::Pause(false);
}
