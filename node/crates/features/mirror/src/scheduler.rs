//! Claims mirrors for their rightful owners, runs this node's, and stops a worker when its claim ends.

use consensus::Origin;
use domain::NodeId;
use events::assignment::Assigner;
use remotes::supervisor::{self, TICK, Workers};
use state::command::{RemoteChange, WorkerChange};
use state::rows::PushMirror;
use state::view::{Error, View};

use crate::context::Context;
use crate::{location, worker};

pub(crate) struct Scheduler {
    pub(crate) context: Context,
    pub(crate) assigner: Assigner,
}

impl supervisor::Scheduler for Scheduler {
    type Job = PushMirror;

    fn load(view: &View) -> Result<Vec<PushMirror>, Error> {
        Ok(view.mirrors()?.into_iter().filter(|row| !row.is_paused).collect())
    }

    fn schedule(&mut self, mirrors: &[PushMirror], workers: &mut Workers) {
        let Scheduler { context, assigner } = self;
        let mut keys = Vec::new();
        for row in mirrors.iter().filter(|_| context.reads.quorum().has_quorum) {
            let Ok(Some(owner)) = location::owner(context, assigner, row) else { continue };
            let key = format!("{} {} {owner}", row.name, row.claim.fence);
            if row.claim.owner != Some(owner) {
                workers.start(key.clone(), claim(context.clone(), row.clone(), owner));
            } else if owner == context.reads.identity().node {
                workers.start(key.clone(), worker::run(context.clone(), row.clone()));
            }
            keys.push(key);
        }
        workers.stop_all_except(&keys);
    }
}

async fn claim(context: Context, row: PushMirror, node: NodeId) {
    let claim = RemoteChange::Mirror(row.name, WorkerChange::Claim { node, replaces: row.claim.fence });
    if let Err(error) = context.propose(Origin::system(), claim).await {
        tracing::debug!(%error, "failed to claim a mirror; will retry");
    }
    // Until this node has applied a new claim, the scheduler would propose it again.
    tokio::time::sleep(TICK).await;
}
