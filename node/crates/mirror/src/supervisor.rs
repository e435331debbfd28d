//! Claims the mirrors that this node should run, and stops a worker when its claim ends.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::{NodeId, Revision};
use state::command::{RemoteChange, WorkerChange};
use state::rows::PushMirror;
use state::view;
use tokio::task::{AbortHandle, JoinSet};

use crate::context::Context;
use crate::{location, worker};

/// How often a node checks for a new leader, placement or outage.
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the future is dropped.
pub(crate) async fn run(context: Context) {
    let (mut changes, node) = (context.reads.watch(WatchTopic::Remotes), context.reads.identity().node);
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<Revision, AbortHandle>::new());
    loop {
        let (assigned, should_poll) = assigned_mirrors(&context).unwrap_or((Vec::new(), true));
        let ended = running
            .extract_if(.., |fence, _| assigned.iter().all(|(row, owner)| row.claim.fence != *fence || *owner != node));
        ended.for_each(|(_, task)| task.abort());
        for (row, owner) in assigned {
            if row.claim.owner == Some(owner) {
                if owner == node {
                    running.entry(row.claim.fence).or_insert_with(|| tasks.spawn(worker::run(context.clone(), row)));
                }
                continue;
            }
            let claim = RemoteChange::Mirror(row.name, WorkerChange::Claim { node: owner, replaces: row.claim.fence });
            if let Err(error) = context.propose(Origin::system(), claim).await {
                tracing::debug!(%error, "failed to claim a mirror; will retry");
            }
        }
        tokio::select! {
            Ok(()) = changes.changed() => {}
            Some(ended) = tasks.join_next() => assert!(!ended.is_err_and(|error| error.is_panic()), "worker panicked"),
            () = tokio::time::sleep(INTERVAL), if should_poll => {}
            else => return,
        }
    }
}

/// The mirrors that this node runs or assigns, each with its rightful owner, and whether the cluster has any.
fn assigned_mirrors(context: &Context) -> Result<(Vec<(PushMirror, NodeId)>, bool), view::Error> {
    let view = context.reads.local_view()?;
    let mirrors = view.mirrors()?;
    let has_any = !mirrors.is_empty();
    let mut assigned = Vec::new();
    for row in mirrors.into_iter().filter(|row| !row.is_paused && context.reads.quorum().has_quorum) {
        assigned.extend(location::owner(context, &view, &row)?.map(|owner| (row, owner)));
    }
    Ok((assigned, has_any))
}
