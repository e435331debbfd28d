//! Push replication to other registries.

use admin::operation::Operation;
use admin::types::change_mirror_request::Change as Action;
use admin::types::{AddMirrorRequest, ChangeMirrorRequest, MirrorSettings, MirrorStatus, RemoteConnection};
use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows::RemoteKind::Mirror;

use super::common::{IS_OWNER, Put, Subject, Versioned, non_empty, url};
use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::settings::Settings;
use crate::syntax::describe_prefix;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/mirrors", "listMirrors", "List push mirrors", list).needs(Operation::ShowMirrors),
        Route::get("/mirrors/{mirror}", "getMirror", "Show a mirror's lag and failed images", get)
            .needs(Operation::ShowMirrors),
        Route::put("/mirrors/{mirror}", "putMirror", "Create or replace a push mirror", put)
            .needs(Operation::AddMirror),
        Route::delete("/mirrors/{mirror}", "deleteMirror", "Remove a mirror", delete).needs(Operation::ChangeMirror),
        Route::post("/mirrors/{mirror}/sync", "syncMirror", "Start a comparison of every tag with the target", sync)
            .needs(Operation::ChangeMirror),
        Route::post("/mirrors/{mirror}/pause", "pauseMirror", "Pause a mirror", pause).needs(Operation::ChangeMirror),
        Route::post("/mirrors/{mirror}/resume", "resumeMirror", "Resume a mirror", resume)
            .needs(Operation::ChangeMirror),
    ]
}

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
}

fn find(context: &Context, name: &str) -> Result<Option<MirrorStatus>, Error> {
    Ok(context.services().mirrors.statuses(context.view(), Some(name))?.pop())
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

fn options(settings: &MirrorSettings) -> Settings {
    Settings::default()
        .with_argument("prefix", describe_prefix(&settings.prefix))
        .with_flag("strip-prefix", settings.strip_prefix)
        .with_flag("deletes", settings.deletes)
        .with("via", non_empty(&settings.via))
}

#[boxed]
pub async fn put(context: &Context, input: PutMirror) -> Result<Change, Error> {
    let PutMirror { mirror: name, connection, settings } = input;
    let subject = Subject(Mirror, &name);
    let write = subject.begin(context, Operation::AddMirror).await?;
    let before = find(&write, &name)?.and_then(|status| status.settings);
    let connection = subject.new_connection(&write, connection);
    let command = CliCommand::new("mirror push").arg(non_empty(&settings.prefix).unwrap_or("/"));
    let command = url(&connection).into_iter().fold(command, CliCommand::arg).option("--name", &name);
    let put = Put::new(command, &connection, &options(&settings), before.as_ref().map(options));
    if put.is_redundant {
        return Ok(write.kept(&subject.phrase(), put.command));
    }
    let request = AddMirrorRequest { name: name.clone(), connection, settings: Some(settings), replace: put.replaces };
    let result = admin::remotes::add_mirror(write.services(), write.pinned_origin(), IS_OWNER, request).await;
    subject.stored(&write, result, put)
}

#[boxed]
pub async fn act(context: &Context, name: &str, action: Action) -> Result<Change, Error> {
    let subject = Subject(Mirror, name);
    let write = subject.begin(context, Operation::ChangeMirror).await?;
    let before = subject.found(&write, find(&write, name)?)?.status;
    let (verb, command) = match action {
        Action::Pause(true) => ("Pause", "pause"),
        Action::Pause(false) => ("Resume", "resume"),
        Action::PreviewResume(_) => ("Preview", "resume --dry-run"),
        Action::Sync(_) => ("Start a full sync of", "sync"),
        Action::Remove(_) => ("Remove", "remove"),
    };
    if action == Action::Pause(before.state == "paused") {
        return Ok(write.kept(&subject.phrase(), subject.command(command)));
    }
    let request = ChangeMirrorRequest { name: name.to_owned(), change: Some(action) };
    let result = admin::remotes::change_mirror(write.services(), write.origin(), request).await;
    subject.changed(&write, result, verb, subject.command(command))
}

async fn delete(context: &Context, input: MirrorName) -> Result<Change, Error> {
    act(context, &input.mirror, Action::Remove(true)).await
}

async fn sync(context: &Context, input: MirrorName) -> Result<Change, Error> {
    act(context, &input.mirror, Action::Sync(true)).await
}

async fn pause(context: &Context, input: MirrorName) -> Result<Change, Error> {
    act(context, &input.mirror, Action::Pause(true)).await
}

async fn resume(context: &Context, input: MirrorName) -> Result<Change, Error> {
    act(context, &input.mirror, Action::Pause(false)).await
}
