//! Admin operations that list and cancel upload sessions and other unfinished transfers.

use std::collections::BTreeMap;
use std::time::Duration;

use blobs::handle::{OpenUpload, SessionKey, StagedTransfer, TransferOwner};
use boxed::boxed;
use consensus::Origin;
use domain::upload_id::uuid;
use health::units;
use replication::handle::CopyOwner;
use state::rows::{ImportJob, Upstream};

use crate::activity::audit::record_action;
use crate::paging::keep_page;
use crate::types::{
    CancelUploadsRequest, CancelUploadsResponse, ListUploadsRequest, ListUploadsResponse, Problem, Upload,
};
use crate::{Error, ProblemCode, Services};

fn to_api(session: SessionKey, bytes: u64, idle: Duration) -> Upload {
    let silent_ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
    Upload { uuid: uuid(&session.0), bytes, silent_ms, ..Upload::default() }
}

fn transfer_to_api(transfer: &StagedTransfer, upstreams: &[Upstream], imports: &[ImportJob]) -> Upload {
    let name_import = |job: &ImportJob| format!("import {}", job.name);
    let (owner, digest) = match transfer.owner {
        TransferOwner::Replication(digest) => (Some("replication".to_owned()), Some(digest)),
        TransferOwner::Import(key) => {
            (imports.iter().find(|job| job.created.0 == key.owner).map(name_import), Some(key.digest))
        }
        TransferOwner::Cache(key) => {
            let upstream = upstreams.iter().find(|row| row.changed.0 == key.owner);
            let cutover = imports.iter().find(|job| job.changed.0 == key.owner).map(name_import);
            (upstream.map(|row| format!("upstream {}", row.name)).or(cutover), Some(key.digest))
        }
        TransferOwner::Maintenance => (Some("maintenance".to_owned()), None),
        TransferOwner::Unnamed => (None, None),
    };
    Upload {
        is_copy: true,
        owner: owner.unwrap_or_else(|| "download".to_owned()),
        digest: digest.map(|digest| digest.to_string()).unwrap_or_default(),
        ..to_api(transfer.id, transfer.bytes, transfer.idle)
    }
}

#[boxed]
pub async fn list(services: &Services, request: ListUploadsRequest) -> ListUploadsResponse {
    let mut uploads = Vec::new();
    for OpenUpload { session, status, client, idle } in services.registry.uploads().list_local().await {
        // The offset omits the running request.
        let bytes = status.offset.max(services.blobs.staged_upload_bytes(session).await);
        let client = client.map(|client| client.as_str().to_owned()).unwrap_or_default();
        uploads.push(Upload { repository: status.repository.to_string(), client, ..to_api(session, bytes, idle) });
    }
    // `status` reports a disk that cannot be read.
    for (copy, owner) in services.replication.staged_copies().await.unwrap_or_default() {
        let repository = if let CopyOwner::Upload(name) = owner { name.to_string() } else { String::new() };
        uploads.push(Upload { repository, is_copy: true, ..to_api(copy.session, copy.bytes, copy.idle) });
    }
    let transfers = services.blobs.staged_transfers().await.unwrap_or_default();
    let remotes = services.metadata.local_view().and_then(|view| Ok((view.upstreams()?, view.imports()?)));
    let (upstreams, imports) = remotes.unwrap_or_default();
    uploads.extend(transfers.iter().map(|transfer| transfer_to_api(transfer, &upstreams, &imports)));
    uploads.sort_by_key(|upload| upload.silent_ms);
    let next = keep_page(&mut uploads, request.from.as_deref(), |upload| &upload.uuid);
    let identity = services.metadata.identity();
    let region = services.metadata.region_name().to_string();
    ListUploadsResponse { node: identity.node.0, region, member: identity.member_name.to_string(), uploads, next }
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
            Ok(false) if discard_copy(services, &uuid).await? => cancelled.push(uuid),
            Ok(false) if discard_transfer(services, &uuid).await? => cancelled.push(uuid),
            Ok(false) => unknown.push(uuid),
            Err(error) => return Err(Error::unavailable(format!("{uuid}: {error}"), "retry")),
        }
    }
    if !cancelled.is_empty() {
        record_action(services, origin, "uploads.cancel", cancelled.join(" ")).await;
    }
    Ok(CancelUploadsResponse { unknown })
}

/// Returns false if this node has no copy of the upload.
async fn discard_copy(services: &Services, id: &str) -> Result<bool, Error> {
    let failed = |error| Error::unavailable(format!("{id}: {error}"), "retry");
    let copies = services.blobs.staged_copies().await.map_err(failed)?;
    let Some(copy) = copies.into_iter().find(|copy| uuid(&copy.session.0) == id) else { return Ok(false) };
    if services.blobs.discard_staged_copy(copy.session).await.map_err(failed)? {
        return Ok(true);
    }
    let message = format!("{id} is the copy of an upload that is running on another node");
    Err(Error::precondition(message, "cancel the upload on that node"))
}

/// Returns false if this node has no such transfer.
async fn discard_transfer(services: &Services, id: &str) -> Result<bool, Error> {
    let failed = |error| Error::unavailable(format!("{id}: {error}"), "retry");
    let transfers = services.blobs.staged_transfers().await.map_err(failed)?;
    let Some(transfer) = transfers.into_iter().find(|transfer| uuid(&transfer.id.0) == id) else { return Ok(false) };
    if services.blobs.discard_transfer(transfer).await.map_err(failed)? {
        return Ok(true);
    }
    let message = format!("{id} is a transfer that is still running");
    Err(Error::precondition(message, "wait for its end, or stop the owner that `cluster-cli uploads list` shows"))
}

/// Set if idle uploads take more of this node's disk than is left for pushes.
pub(crate) fn disk_warning(services: &Services) -> Option<Problem> {
    let idle = services.blobs.idle_uploads();
    let total: u64 = idle.iter().map(|upload| upload.disk_bytes).sum();
    let left = services.blobs.space().headroom();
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
