//! Claims the mirrors that this node should run, and stops a worker when its claim ends.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::Revision;
use state::command::{RemoteChange, WorkerChange};
use state::rows::{PushMirror, RegionState};
use state::view;
use tokio::task::{AbortHandle, JoinSet};

use crate::context::Context;
use crate::settings::Settings;
use crate::worker;

/// How often a node checks whether it has become the leader.
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the future is dropped.
pub(crate) async fn run(context: Context) {
    let (mut changes, node) = (context.reads.watch(WatchTopic::Remotes), context.reads.identity().node);
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<Revision, AbortHandle>::new());
    loop {
        let (assigned, should_poll) = assigned_mirrors(&context).unwrap_or((Vec::new(), true));
        let ended = running.extract_if(.., |fence, _| assigned.iter().all(|row| row.claim.fence != *fence));
        ended.for_each(|(_, task)| task.abort());
        for row in assigned {
            if row.claim.owner == Some(node) {
                running.entry(row.claim.fence).or_insert_with(|| tasks.spawn(worker::run(context.clone(), row)));
                continue;
            }
            let claim = RemoteChange::Mirror(row.name, WorkerChange::Claim { node, replaces: row.claim.fence });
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

/// The mirrors that this node should run, and whether the cluster has any.
fn assigned_mirrors(context: &Context) -> Result<(Vec<PushMirror>, bool), view::Error> {
    let (view, quorum, own) = (context.reads.local_view()?, context.reads.quorum(), context.reads.identity().region);
    let (mut mirrors, regions) = (view.mirrors()?, view.regions()?);
    let has_any = !mirrors.is_empty();
    mirrors.retain(|row| {
        let via = Settings::of(row).via;
        let bound = regions.iter().find(|region| region.name.as_str() == via && region.state != RegionState::Leaving);
        !row.is_paused && quorum.has_quorum && bound.map_or(quorum.is_leader, |region| region.id == own)
    });
    Ok((mirrors, has_any))
}
