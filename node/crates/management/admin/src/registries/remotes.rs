//! Lists and changes upstreams, imports and mirrors. Their crates validate the requests and do the work.

mod allowlist;
mod changes;
pub mod imports;
pub(crate) mod mirrors;
pub mod report;
pub mod stored;
pub(crate) mod upstreams;

use boxed::boxed;
use consensus::ReadConsistency;
use futures_util::future::join_all;
use state::View;

use crate::peers::fetch_status;
use crate::runner::non_empty;
use crate::types::{
    ShowImportsRequest, ShowImportsResponse, ShowMirrorsRequest, ShowMirrorsResponse, ShowUpstreamsRequest,
    ShowUpstreamsResponse,
};
use crate::{Error, Services};

async fn current_view(services: &Services) -> Result<View, Error> {
    Ok(services.metadata.view(ReadConsistency::Pull, None).await?)
}

/// Asks every node for its activity.
#[boxed]
pub async fn upstreams(services: &Services, request: ShowUpstreamsRequest) -> Result<ShowUpstreamsResponse, Error> {
    // Catch up first, so that the sizes include the latest pull.
    drop(current_view(services).await?);
    services.cache.refresh_usage().await;
    let (mut upstreams, mut peers, members) = {
        let view = services.metadata.local_view()?;
        (services.cache.statuses(&view, non_empty(&request.name))?, view.nodes()?, view.members()?)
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
pub async fn imports(services: &Services, request: ShowImportsRequest) -> Result<ShowImportsResponse, Error> {
    let view = current_view(services).await?;
    Ok(ShowImportsResponse { imports: services.imports.statuses(&view, non_empty(&request.name))? })
}

#[boxed]
pub async fn mirrors(services: &Services, request: ShowMirrorsRequest) -> Result<ShowMirrorsResponse, Error> {
    let view = current_view(services).await?;
    Ok(ShowMirrorsResponse { mirrors: services.mirrors.statuses(&view, non_empty(&request.name))? })
}
