//! Admin operations that list and cancel upload sessions.

use std::collections::BTreeMap;

use blobs::handle::OpenUpload;
use boxed::boxed;
use consensus::Origin;
use domain::upload_id::uuid;
use health::units;

use crate::activity::audit::record_action;
use crate::error::Error;
use crate::paging::keep_page;
use crate::phase::Services;
use crate::problem::ProblemCode;
use crate::types::{
    CancelUploadsRequest, CancelUploadsResponse, ListUploadsRequest, ListUploadsResponse, Problem, Upload,
};

#[boxed]
pub async fn list(services: &Services, request: ListUploadsRequest) -> ListUploadsResponse {
    let to_api = |OpenUpload { session, status, client, idle }: OpenUpload| Upload {
        uuid: uuid(&session.0),
        repository: status.repository.to_string(),
        bytes: status.offset,
        client: client.map(|client| client.as_str().to_owned()).unwrap_or_default(),
        silent_ms: u64::try_from(idle.as_millis()).unwrap_or(u64::MAX),
    };
    let mut uploads: Vec<Upload> = services.registry.uploads().list_local().await.into_iter().map(to_api).collect();
    let next = keep_page(&mut uploads, request.from.as_deref(), |upload| &upload.uuid);
    let identity = services.metadata.identity();
    ListUploadsResponse {
        node: identity.node.0,
        region: services.metadata.region_name().to_string(),
        member: identity.member_name.to_string(),
        uploads,
        next,
    }
}

#[boxed]
pub async fn cancel(
    services: &Services,
    origin: Origin,
    request: CancelUploadsRequest,
) -> Result<CancelUploadsResponse, Error> {
    let CancelUploadsRequest { uuids } = request;
    let (mut cancelled, mut unknown) = (Vec::new(), Vec::new());
    for uuid in uuids {
        match services.registry.uploads().cancel_local(&uuid).await {
            Ok(true) => cancelled.push(uuid),
            Ok(false) => unknown.push(uuid),
            Err(error) => return Err(Error::unavailable(format!("{uuid}: {error}"), "retry")),
        }
    }
    if !cancelled.is_empty() {
        record_action(services, origin, "uploads.cancel", cancelled.join(" ")).await;
    }
    Ok(CancelUploadsResponse { unknown })
}

/// Set if idle uploads take more of this node's disk than is left for pushes.
pub(crate) fn disk_warning(services: &Services) -> Option<Problem> {
    let idle = services.blobs.idle_uploads();
    let total: u64 = idle.iter().map(|upload| upload.disk_bytes).sum();
    let space = services.blobs.space();
    let left = space.free.saturating_sub(space.reserve);
    if total <= left {
        return None;
    }
    let mut by_repository = BTreeMap::<&str, u64>::new();
    for upload in &idle {
        *by_repository.entry(upload.repository.as_str()).or_default() += upload.disk_bytes;
    }
    let (repository, most) = by_repository.into_iter().max_by_key(|(_, bytes)| *bytes)?;
    let address = services.metadata.local_view().ok()?.node(services.metadata.identity().node).ok()??.peer_address;
    let [total, most, left] = [total, most, left].map(units::bytes);
    Some(ProblemCode::UploadsFillDisk.with(format!(
        "idle uploads take {total} of the blob disk ({most} in {repository}), and {left} are left; pushes that need \
         the space evict those that are abandoned; `cluster-cli uploads list --node {address}` shows their clients"
    )))
}
