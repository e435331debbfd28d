//! The crate's public API: operators' commands and the status of each mirror.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use events::assignment::Assigner;
use proto::admin::change_mirror_request::Change;
use proto::admin::{
    AddMirrorRequest, ChangeMirrorRequest, ChangeRemoteResponse, MirrorSettings, MirrorStatus, RemoteProblem,
};
use remotes::{OperationError, Remotes, supervisor};
use runtime::{Tasks, clock};
use state::command::{RemoteChange, WorkerChange};
use state::rows::{PushMirror, RemoteKind};
use state::{View, view};
use tokio::sync::Semaphore;

use crate::context::{CONCURRENT_READS, Context};
use crate::progress::{Failure, Progress};
use crate::scheduler::Scheduler;
use crate::settings::Settings;
use crate::{location, preview};

/// How long a change compares the target before it proceeds, and how long `resume --dry-run` does.
const PREVIEW_TIME_MAX: Duration = Duration::from_secs(8);
const DRY_RUN_TIME_MAX: Duration = Duration::from_mins(55);

/// The mirrors that a restore or recovery must pause: all of them, because a target may be newer than the state.
pub fn paused_by_restore(view: &View) -> Result<Vec<PushMirror>, view::Error> {
    let mut rows = view.mirrors()?;
    for row in &mut rows {
        row.progress = Progress { is_restored: true, is_full_sync_due: true, ..Progress::of(row) }.encode();
    }
    Ok(rows)
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    context: Context,
}

impl Handle {
    pub fn start(metadata: &consensus::Handle, registry: registry::Handle, remotes: Remotes, tasks: &Tasks) -> Handle {
        let read_slots = Arc::new(Semaphore::new(CONCURRENT_READS));
        let context =
            Context { reads: metadata.reads.clone(), writes: metadata.writes.clone(), registry, remotes, read_slots };
        let peers = metadata.peers.clone();
        supervisor::keep_running(tasks, "push replication", context.clone(), move |context| {
            let assigner = Assigner::new(context.reads.identity().node, peers.clone());
            supervisor::run(context.reads.clone(), Scheduler { context, assigner })
        });
        Handle { context }
    }

    #[boxed]
    pub async fn add(&self, origin: Origin, request: AddMirrorRequest) -> Result<ChangeRemoteResponse, OperationError> {
        let AddMirrorRequest { name, connection, settings, replace, .. } = request;
        let MirrorSettings { prefix, deletes, via, strip_prefix } = settings.unwrap_or_default();
        let view = self.context.reads.view(remotes::consistency_for(&origin), None).await?;
        let stored = view.mirror(&name)?;
        if stored.is_some() && !replace {
            let message = format!("mirror `{name}` already exists; change it with --replace, or choose another --name");
            return Err(OperationError::Conflict(message));
        }
        if !via.is_empty() && !view.regions()?.iter().any(|region| region.name.as_str() == via) {
            return Err(OperationError::invalid(format!("unknown region `{via:.64}`"), "cluster-cli regions"));
        }
        let is_empty = view.next_repository_under(&prefix, None)?.is_none();
        let mut warnings = Vec::from_iter(is_empty.then(|| "the prefix has no repositories yet".to_owned()));
        warnings.extend(location::warnings(&self.context, &view, &prefix, &via)?);
        drop(view);
        if stored.as_ref().is_some_and(|row| row.is_paused) {
            warnings.push(format!("the mirror is paused; run `cluster-cli mirror resume {name}`"));
        }
        let starts_deleting = deletes && stored.as_ref().is_some_and(|row| !Settings::of(row).deletes);
        let changed = stored.as_ref().map(|row| row.changed).unwrap_or_default();
        let remote = match (connection, stored) {
            (None, Some(stored)) => stored.remote,
            (connection, _) => {
                let spec = connection.unwrap_or_default();
                self.context.remotes.prepare(&RemoteKind::Mirror.sealing_context(&name), spec).await?
            }
        };
        let settings = Settings { deletes, strip_prefix, via, overwriting_sync: None }.encode();
        let row = PushMirror { name, prefix, remote, settings, changed, ..PushMirror::default() };
        if starts_deleting {
            warnings.extend(preview::describe(&self.context, row.clone(), PREVIEW_TIME_MAX).await);
        }
        let revision = self.context.propose(origin, RemoteChange::SetMirror(Box::new(row))).await?.0;
        Ok(ChangeRemoteResponse { revision, warnings })
    }

    #[boxed]
    pub async fn change(
        &self,
        mut origin: Origin,
        request: ChangeMirrorRequest,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        let stored = self.context.reads.local_view()?.mirror(&request.name)?;
        let warnings = match (&request.change, stored) {
            (Some(Change::PreviewResume(_)), Some(row)) => {
                preview::describe(&self.context, row, DRY_RUN_TIME_MAX).await
            }
            (Some(Change::Pause(false)), Some(row)) if Progress::of(&row).is_restored => {
                preview::describe(&self.context, row, PREVIEW_TIME_MAX).await
            }
            _ => Vec::new(),
        };
        let change = match request.change {
            Some(Change::PreviewResume(_)) => {
                origin.is_dry_run = true;
                WorkerChange::Pause(false)
            }
            Some(Change::Pause(is_paused)) => WorkerChange::Pause(is_paused),
            Some(Change::Sync(true)) => WorkerChange::RequestPass,
            Some(Change::Remove(true)) => WorkerChange::Remove,
            _ => return Err(OperationError::invalid("the request names no change", "set pause, sync or remove")),
        };
        let revision = self.context.propose(origin, RemoteChange::Mirror(request.name, change)).await?.0;
        Ok(ChangeRemoteResponse { revision, warnings })
    }

    /// The tags that the mirror has left alone and listed as failed, because only the target has their images.
    pub fn foreign_tags(&self, view: &View, name: &str) -> Result<Vec<String>, view::Error> {
        let failures = view.mirror(name)?.map(|row| Progress::of(&row).failures).unwrap_or_default();
        let foreign = failures.into_iter().filter(Failure::is_foreign_image);
        Ok(foreign.map(|failure| format!("{}:{}", failure.repository, failure.reference)).collect())
    }

    /// Starts a full sync that also replaces the images that only the target has.
    #[boxed]
    pub async fn overwrite(&self, origin: Origin, name: &str) -> Result<ChangeRemoteResponse, OperationError> {
        let stored = self.context.reads.view(remotes::consistency_for(&origin), None).await?.mirror(name)?;
        let stored = stored.ok_or_else(|| OperationError::NotFound(format!("mirror `{name}` not found")))?;
        // Storing the row starts the next full sync.
        let settings = Settings { overwriting_sync: Some(stored.resyncs + 1), ..Settings::of(&stored) }.encode();
        let PushMirror { name, prefix, remote, changed, .. } = stored;
        let row = PushMirror { name, prefix, remote, settings, changed, ..PushMirror::default() };
        let revision = self.context.propose(origin, RemoteChange::SetMirror(Box::new(row))).await?.0;
        Ok(ChangeRemoteResponse { revision, warnings: Vec::new() })
    }

    /// The status of one mirror or of all, as their workers last reported it.
    pub fn statuses(&self, view: &View, name: Option<&str>) -> Result<Vec<MirrorStatus>, view::Error> {
        let rows = view.mirrors()?.into_iter().filter(|row| name.is_none_or(|name| row.name == name));
        rows.map(|row| status(view, row)).collect()
    }
}

fn status(view: &View, row: PushMirror) -> Result<MirrorStatus, view::Error> {
    let (progress, Settings { deletes, strip_prefix, via, .. }) = (Progress::of(&row), Settings::of(&row));
    let state = if row.is_paused {
        "paused"
    } else if !progress.error.is_empty() {
        "failing"
    } else if progress.is_syncing(row.resyncs) || row.cursor < view.event_log()?.dropped {
        "syncing"
    } else {
        "active"
    };
    let node = row.claim.owner.map(|node| view.node(node)).transpose()?.flatten();
    let member = node.map(|node| view.member(node.member)).transpose()?.flatten();
    let oldest = view.events(row.cursor, 1)?.pop();
    let problem = |Failure { repository, reference, reason }| RemoteProblem {
        repository,
        reference,
        kind: "failed".into(),
        reason,
    };
    Ok(MirrorStatus {
        name: row.name,
        remote: Some(remotes::summary(&row.remote)),
        settings: Some(MirrorSettings { prefix: row.prefix, deletes, via, strip_prefix }),
        state: state.to_owned(),
        region: member.as_ref().map(|member| member.region_name.to_string()).unwrap_or_default(),
        member: member.map(|member| member.name.to_string()).unwrap_or_default(),
        pending_events: view.count_events(row.cursor)?,
        lag_seconds: oldest.map_or(0, |event| clock::wall_ms().saturating_sub(event.origin.at_ms) / 1000),
        manifests_pushed: progress.manifests,
        blobs_pushed: progress.blobs,
        bytes_pushed: progress.bytes,
        deleted: progress.deleted,
        kept: progress.kept,
        paused_after_restore: row.is_paused && progress.is_restored,
        last_error: progress.error,
        failed_images: progress.failures.into_iter().map(problem).collect(),
        last_full_sync_ms: progress.synced_at_ms,
    })
}
