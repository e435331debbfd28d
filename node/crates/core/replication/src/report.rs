//! Proposes changes to this store's replicas in batches: stored, recovered, lost and deleted.
//!
//! Each kind has a task and a bounded queue, which applies backpressure. A report waits up to `report_linger_ms` to be
//! batched, unless it is urgent, and is retried until it is applied or refused. The replica stays pinned until then, or
//! longer if an earlier attempt has an unknown outcome (see `in_doubt`).

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::Pin;
use consensus::ProposeError;
use domain::Revision;
use domain::limits::REPORT_DIGESTS_MAX;
use runtime::{Backoff, TaskKind, Tasks};
use state::command::{Command, ReplicaRef, StoreClaim};
use state::outcome::Refusal;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tracing::{debug, warn};

use crate::context::Context;
use crate::context::cluster::Cluster;

pub(crate) mod in_doubt;

use in_doubt::InDoubtPins;

/// Maximum concurrent proposals per kind. The layers of a parallel push must not wait for each other's reports.
const PROPOSALS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
enum Kind {
    Stored,
    Recovered,
    Lost,
    Deleted,
}

impl Kind {
    fn command(self, claim: StoreClaim, replicas: Vec<ReplicaRef>) -> Command {
        match self {
            Kind::Stored => Command::ReplicasStored { claim, replicas },
            Kind::Recovered => Command::ReplicasRecovered { claim, replicas },
            Kind::Lost => Command::ReplicasLost { claim, replicas },
            Kind::Deleted => Command::ReplicasDeleted { claim, replicas },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(crate) enum ReportOutcome {
    /// The command was applied, although the state machine may have ignored individual replicas.
    #[display("applied")]
    Applied(Revision),
    /// The command was permanently refused and changed nothing.
    Refused,
    /// The node is shutting down.
    Abandoned,
}

struct Entry {
    copy: ReplicaRef,
    /// Set for `Stored` and `Recovered`, because the file must exist whenever such a proposal is applied.
    pin: Option<Pin>,
    urgent: bool,
    done: Option<oneshot::Sender<ReportOutcome>>,
}

/// The report queues. Each reporting method waits for the outcome.
pub(crate) struct Reporter {
    stored: mpsc::Sender<Entry>,
    recovered: mpsc::Sender<Entry>,
    lost: mpsc::Sender<Entry>,
    deleted: mpsc::Sender<Entry>,
    /// Pins of completed reports whose earlier attempt may still be applied.
    pub(crate) in_doubt_pins: Arc<InDoubtPins>,
}

impl Reporter {
    pub(crate) fn start(context: &Context) -> Arc<Self> {
        let linger = Duration::from_millis(context.config.report_linger_ms);
        let in_doubt_pins = Arc::new(InDoubtPins::default());
        let queue = |kind: Kind, name: &'static str| {
            let (sender, receiver) = mpsc::channel(2 * REPORT_DIGESTS_MAX);
            let (cluster, tasks) = (context.cluster.clone(), context.tasks.clone());
            let batcher = Batcher { kind, cluster, tasks, linger, in_doubt_pins: in_doubt_pins.clone() };
            context.tasks.spawn(TaskKind::Worker, name, batcher.run(receiver));
            sender
        };
        Arc::new(Reporter {
            stored: queue(Kind::Stored, "report held"),
            recovered: queue(Kind::Recovered, "report held again"),
            lost: queue(Kind::Lost, "report lost"),
            deleted: queue(Kind::Deleted, "report deleted"),
            in_doubt_pins,
        })
    }

    /// Reports a newly stored replica.
    pub(crate) async fn stored(&self, copy: ReplicaRef, pin: Pin, urgent: bool) -> ReportOutcome {
        submit(&self.stored, Entry { copy, pin: Some(pin), urgent, done: None }).await
    }

    /// Reinstates an unrecorded replica. This takes effect only if the blob has no holder.
    pub(crate) async fn recovered(&self, copy: ReplicaRef, pin: Pin) -> ReportOutcome {
        submit(&self.recovered, Entry { copy, pin: Some(pin), urgent: true, done: None }).await
    }

    /// Reports a corrupt or missing replica.
    pub(crate) async fn lost(&self, copy: ReplicaRef) -> ReportOutcome {
        submit(&self.lost, Entry { copy, pin: None, urgent: true, done: None }).await
    }

    /// Reports that condemned replicas have been deleted.
    pub(crate) async fn deleted(&self, copies: Vec<ReplicaRef>) -> ReportOutcome {
        let Some((last, rest)) = copies.split_last() else { return ReportOutcome::Applied(Revision(0)) };
        for copy in rest {
            let entry = Entry { copy: *copy, pin: None, urgent: false, done: None };
            if self.deleted.send(entry).await.is_err() {
                return ReportOutcome::Abandoned;
            }
        }
        submit(&self.deleted, Entry { copy: *last, pin: None, urgent: true, done: None }).await
    }
}

async fn submit(queue: &mpsc::Sender<Entry>, mut entry: Entry) -> ReportOutcome {
    let (sender, receiver) = oneshot::channel();
    entry.done = Some(sender);
    if queue.send(entry).await.is_err() {
        return ReportOutcome::Abandoned;
    }
    receiver.await.unwrap_or(ReportOutcome::Abandoned)
}

#[derive(Clone)]
struct Batcher {
    kind: Kind,
    cluster: Arc<dyn Cluster>,
    tasks: Tasks,
    linger: Duration,
    in_doubt_pins: Arc<InDoubtPins>,
}

impl Batcher {
    async fn run(self, mut queue: mpsc::Receiver<Entry>) {
        let permits = Arc::new(Semaphore::new(PROPOSALS_MAX));
        loop {
            // Take the permit first, so that the batch includes the reports that arrive during the wait.
            let permit = tokio::select! {
                () = self.tasks.cancelled() => return,
                permit = permits.clone().acquire_owned() => permit,
            };
            let batch = tokio::select! {
                () = self.tasks.cancelled() => return,
                batch = self.next_batch(&mut queue) => batch,
            };
            if batch.is_empty() {
                return;
            }
            let Batcher { kind, cluster, tasks, in_doubt_pins, .. } = self.clone();
            self.tasks.spawn(TaskKind::Transfer, "propose report", async move {
                let copies = batch.iter().map(|entry| entry.copy).collect();
                let (outcome, in_doubt) = tokio::select! {
                    // The next process's `OpenStore` fences any proposal that is still in doubt.
                    () = tasks.cancelled() => (ReportOutcome::Abandoned, false),
                    outcome = propose(kind, cluster.as_ref(), copies) => outcome,
                };
                drop(permit);
                for Entry { copy, pin, done, .. } in batch {
                    // Release the pin before responding, so that the caller can delete a refused replica.
                    match pin {
                        Some(pin) if in_doubt => in_doubt_pins.hold(copy, pin, cluster.time_ms().ok()),
                        pin => drop(pin),
                    }
                    if let Some(done) = done {
                        let _ = done.send(outcome);
                    }
                }
            });
        }
    }

    /// Waits for one report, then briefly for more. Returns an empty batch if the queue is closed.
    async fn next_batch(&self, queue: &mut mpsc::Receiver<Entry>) -> Vec<Entry> {
        let mut batch = Vec::new();
        let Some(first) = queue.recv().await else { return batch };
        let deadline = tokio::time::Instant::now() + self.linger;
        let mut urgent = first.urgent;
        batch.push(first);
        while batch.len() < REPORT_DIGESTS_MAX {
            let next = match queue.try_recv() {
                Ok(entry) => Some(entry),
                Err(_) if urgent => None,
                Err(_) => tokio::time::timeout_at(deadline, queue.recv()).await.ok().flatten(),
            };
            let Some(entry) = next else { break };
            urgent |= entry.urgent;
            batch.push(entry);
        }
        batch
    }
}

/// Retries until the report is applied or refused. A fenced report is retried with a new claim, which is safe because
/// its replicas are pinned. The flag is `true` if an earlier attempt has an unknown outcome and may still be applied.
async fn propose(kind: Kind, cluster: &dyn Cluster, replicas: Vec<ReplicaRef>) -> (ReportOutcome, bool) {
    let copies = replicas.len();
    let mut in_doubt = false;
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        let claim = cluster.opened().await;
        match cluster.propose(kind.command(claim, replicas.clone())).await {
            Ok(applied) => return (ReportOutcome::Applied(applied.revision), in_doubt),
            Err(ProposeError::Refused(Refusal::Fenced | Refusal::TooOld)) => {
                debug!(
                    %kind,
                    epoch = %claim.boot,
                    "replica report was fenced or expired; retrying with the current claim"
                );
            }
            Err(ProposeError::Refused(refusal)) => {
                warn!(code = "copy_report_refused", %kind, copies, error = %refusal, "replica report refused");
                return (ReportOutcome::Refused, in_doubt);
            }
            Err(error) => {
                in_doubt |= matches!(error, ProposeError::Unknown);
                debug!(%kind, copies, attempt = backoff.attempts(), %error, "replica report failed; will retry");
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
