//! Admin operations for upstreams, imports and push mirrors. Their crates validate the requests and do the work.

mod allowlist;
pub mod report;
pub mod stored;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use futures_util::future::join_all;
use remotes::OperationError;
use state::view::View;

use crate::error::{Error, ErrorKind};
use crate::peers::fetch_status;
use crate::phase::Services;
use crate::preview::{self, PreviewChangeRequest};
use crate::types::change_import_request::Change;
use crate::types::{
    AddMirrorRequest, AddUpstreamRequest, ChangeImportRequest, ChangeMirrorRequest, ChangeRemoteResponse,
    PlanImportResponse, RemoteConnection, RemoveUpstreamRequest, ShowImportsRequest, ShowImportsResponse,
    ShowMirrorsRequest, ShowMirrorsResponse, ShowUpstreamsRequest, ShowUpstreamsResponse, StartImportRequest,
    WarmUpstreamRequest, WarmUpstreamResponse,
};

/// `command` is the CLI's command group: upstream, import or mirror.
fn explain(services: &Services, command: &str, error: OperationError) -> Error {
    let list_hint = format!("see `cluster-cli {command} list`");
    match error {
        OperationError::Invalid { message, hint } => Error::invalid(message, &hint),
        OperationError::UnknownImport(_) => Error::new(ErrorKind::NotFound, error, ""),
        OperationError::NotFound(message) => Error::new(ErrorKind::NotFound, message, &list_hint),
        OperationError::Conflict(message) => Error::precondition(message, ""),
        // Not `Unavailable`, which would make the CLI repeat a wrong password on every node.
        OperationError::Remote(error) => {
            let hint =
                if error.is_retryable() { "check that the nodes can reach the registry, then retry" } else { "" };
            Error::new(ErrorKind::Aborted, error, hint)
        }
        OperationError::Propose(error) => services.explain(error),
        OperationError::Read(error) => error.into(),
    }
}

async fn current_view(services: &Services) -> Result<View, Error> {
    Ok(services.metadata.view(ReadConsistency::Pull, None).await?)
}

async fn authorize(services: &Services, is_owner: bool, connection: &Option<RemoteConnection>) -> Result<(), Error> {
    match connection {
        Some(connection) if !is_owner => allowlist::check(&current_view(services).await?.egress()?, connection),
        _ => Ok(()),
    }
}

/// Adds the warnings of a preview from just before the change.
async fn previewed(
    services: &Services,
    command: &str,
    request: PreviewChangeRequest,
    change: impl Future<Output = Result<ChangeRemoteResponse, OperationError>>,
) -> Result<ChangeRemoteResponse, Error> {
    let preview = preview::local(services, request).await;
    // The change itself explains an invalid request best.
    let mut response = change.await.map_err(|error| explain(services, command, error))?;
    response.warnings.extend(preview.into_iter().flat_map(|preview| preview.warnings));
    Ok(response)
}

fn selection(name: &str) -> Option<&str> {
    (!name.is_empty()).then_some(name)
}

#[boxed]
pub async fn add_upstream(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: AddUpstreamRequest,
) -> Result<ChangeRemoteResponse, Error> {
    authorize(services, is_owner, &request.connection).await?;
    let preview = PreviewChangeRequest { add_upstream: Some(request.clone()), ..Default::default() };
    previewed(services, "upstream", preview, Box::pin(services.cache.add(origin, request))).await
}

#[boxed]
pub async fn remove_upstream(
    services: &Services,
    origin: Origin,
    request: RemoveUpstreamRequest,
) -> Result<ChangeRemoteResponse, Error> {
    let preview = PreviewChangeRequest { remove_upstream: Some(request.clone()), ..Default::default() };
    previewed(services, "upstream", preview, services.cache.remove(origin, request)).await
}

#[boxed]
pub async fn warm(
    services: &Services,
    origin: Origin,
    request: WarmUpstreamRequest,
) -> Result<WarmUpstreamResponse, Error> {
    Box::pin(services.cache.warm(origin, request)).await.map_err(|error| explain(services, "upstream", error))
}

/// Asks every node for its activity.
#[boxed]
pub async fn upstreams(services: &Services, request: ShowUpstreamsRequest) -> Result<ShowUpstreamsResponse, Error> {
    // Catch up first, so that the sizes include the latest pull.
    drop(current_view(services).await?);
    services.cache.refresh_usage().await;
    let (mut upstreams, mut peers, members) = {
        let view = services.metadata.local_view()?;
        (services.cache.statuses(&view, selection(&request.name))?, view.nodes()?, view.members()?)
    };
    peers.retain(|node| !upstreams.is_empty() && !node.removed && node.id != services.metadata.identity().node);
    let answers = join_all(peers.iter().map(|node| fetch_status(services, node.id))).await;
    let mut unreachable = Vec::new();
    for (node, answer) in peers.iter().zip(answers) {
        match answer {
            Ok(status) => report::add_peer(&mut upstreams, &status),
            Err(_) => {
                unreachable.extend(members.iter().find(|row| row.id == node.member).map(|row| row.name.to_string()));
            }
        }
    }
    Ok(ShowUpstreamsResponse { upstreams, unreachable })
}

#[boxed]
pub async fn start_import(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: StartImportRequest,
) -> Result<ChangeRemoteResponse, Error> {
    authorize_import(services, is_owner, &request).await?;
    Box::pin(services.imports.start(origin, request)).await.map_err(|error| explain(services, "import", error))
}

#[boxed]
pub async fn plan_import(
    services: &Services,
    is_owner: bool,
    request: StartImportRequest,
) -> Result<PlanImportResponse, Error> {
    authorize_import(services, is_owner, &request).await?;
    Box::pin(services.imports.plan(request)).await.map_err(|error| explain(services, "import", error))
}

/// GitLab's API also receives the password, so changing its URL counts as a new address.
async fn authorize_import(services: &Services, is_owner: bool, request: &StartImportRequest) -> Result<(), Error> {
    let gitlab_api = request.settings.as_ref().map_or("", |settings| &settings.gitlab_api);
    match &request.connection {
        _ if is_owner => {}
        // A URL alone may keep the stored connection.
        Some(connection) if *connection != (RemoteConnection { url: connection.url.clone(), ..Default::default() }) => {
            allowlist::check_helper_recipient(connection, gitlab_api)?;
        }
        _ => authorize_address(services, &request.name, gitlab_api).await?,
    }
    authorize(services, is_owner, &request.connection).await
}

/// Checks that a caller who is not an owner may use the stored connection of an import for `url`.
async fn authorize_address(services: &Services, name: &str, url: &str) -> Result<(), Error> {
    let view = current_view(services).await?;
    let Some(import) = services.imports.statuses(&view, Some(name))?.pop() else { return Ok(()) };
    let remote = import.remote.unwrap_or_default();
    if ["", &remote.url, &import.settings.unwrap_or_default().gitlab_api].contains(&url) {
        return Ok(());
    }
    allowlist::check_reuse(&view.egress()?, remote)
}

#[boxed]
pub async fn change_import(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: ChangeImportRequest,
) -> Result<ChangeRemoteResponse, Error> {
    if let Some(Change::Cutover(cutover)) = request.change.as_ref().filter(|_| !is_owner) {
        authorize_address(services, &request.name, &cutover.source_url).await?;
    }
    let is_end = matches!(request.change, Some(Change::Finish(_) | Change::Cancel(true)));
    let preview = PreviewChangeRequest { end_import: is_end.then(|| request.name.clone()), ..Default::default() };
    previewed(services, "import", preview, Box::pin(services.imports.change(origin, request))).await
}

#[boxed]
pub async fn imports(services: &Services, request: ShowImportsRequest) -> Result<ShowImportsResponse, Error> {
    let view = current_view(services).await?;
    Ok(ShowImportsResponse { imports: services.imports.statuses(&view, selection(&request.name))? })
}

#[boxed]
pub async fn add_mirror(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: AddMirrorRequest,
) -> Result<ChangeRemoteResponse, Error> {
    authorize(services, is_owner, &request.connection).await?;
    Box::pin(services.mirrors.add(origin, request)).await.map_err(|error| explain(services, "mirror", error))
}

#[boxed]
pub async fn change_mirror(
    services: &Services,
    origin: Origin,
    request: ChangeMirrorRequest,
) -> Result<ChangeRemoteResponse, Error> {
    services.mirrors.change(origin, request).await.map_err(|error| explain(services, "mirror", error))
}

#[boxed]
pub async fn mirrors(services: &Services, request: ShowMirrorsRequest) -> Result<ShowMirrorsResponse, Error> {
    let view = current_view(services).await?;
    Ok(ShowMirrorsResponse { mirrors: services.mirrors.statuses(&view, selection(&request.name))? })
}
