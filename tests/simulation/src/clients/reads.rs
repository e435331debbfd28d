//! Reads at every node. Whenever a client learns of a write, all nodes are asked for it in the same millisecond.

use std::sync::Arc;
use std::time::Duration;

use consensus::simulated::with_read_pause;
use consensus::{Handle, ReadConsistency};
use domain::{Digest, Revision};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use state::scope::ReadScope;
use state::view::Freshness;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::Clients;
use crate::host::Host;
use crate::machine::Freeze;
use crate::network::HostId;
use crate::oracle::{Key, LowerBound, Source};

/// The limit on queued reads, and on reads in progress. Further ones are skipped.
pub(super) const READS_MAX: usize = 512;

pub(crate) struct QueuedRead {
    host: HostId,
    key: Key,
    consistency: ReadConsistency,
    delay: Duration,
}

struct Response {
    value: Option<(Revision, Digest)>,
    is_linearizable: bool,
    /// The node's count of reads under a read lease.
    leased_reads: u64,
}

async fn read_tag(handle: Arc<Handle>, key: Key, consistency: ReadConsistency, is_scoped: bool) -> Option<Response> {
    let scope = if is_scoped { ReadScope::manifests(&key.repository()) } else { ReadScope::everything() };
    let view = handle.reads.scoped_view(consistency, None, &scope).await.ok()?;
    Some(Response {
        value: view.tag(&key.repository(), &key.tag()).ok()?.map(|row| (row.revision, row.digest)),
        is_linearizable: consistency == ReadConsistency::Linearizable || view.freshness() == Freshness::Linearizable,
        leased_reads: handle.reads.lease_status().leased_reads,
    })
}

impl Clients<'_> {
    /// Executes queued reads concurrently, so that a node that does not answer delays no other read.
    pub(crate) async fn run_reads(&self, mut queue: mpsc::Receiver<QueuedRead>) {
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                Some(read) = queue.recv(), if running.len() < READS_MAX => running.push(self.read(read)),
            }
        }
    }

    pub(super) fn queue_random_read(&self, key: Key, delay: Duration) {
        let consistency =
            *self.rng.pick(&[ReadConsistency::Linearizable, ReadConsistency::Pull, ReadConsistency::Local]);
        _ = self.reads.try_send(QueuedRead { host: self.rng.pick(self.hosts).number(), key, consistency, delay });
    }

    /// Records a write that a client has learned of. If it is news, every node must now return it.
    pub(super) fn observe(&self, key: Key, revision: Revision, digest: Digest, source: Source) {
        match self.history.borrow_mut().oracle.observe(key, revision, digest, source) {
            Err(violation) => self.verdict.fail(self.trace, violation),
            Ok(false) => {}
            Ok(true) => {
                let (consistency, delay) = (ReadConsistency::Linearizable, Duration::ZERO);
                for host in self.hosts {
                    _ = self.reads.try_send(QueuedRead { host: host.number(), key, consistency, delay });
                }
            }
        }
    }

    async fn read(&self, QueuedRead { host, key, consistency, delay }: QueuedRead) {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let (host, is_scoped) = (&self.hosts[usize::from(host) - 1], self.rng.percent(85));
        let bound = self.history.borrow().oracle.lower_bound(key);
        if let Some(Some(response)) = host.call(|handle| read_tag(handle, key, consistency, is_scoped)).await {
            self.check_read(host, key, bound, &response, "linearizable");
        }
    }

    /// Pauses the host right after a read has checked its lease. If `duration` exceeds the lease, the read must reflect
    /// every write up to the end of the pause. That is stricter than linearizability.
    pub(crate) async fn read_with_pause(&self, host: &Host, duration: Duration) {
        let key = self.pick_key();
        let ((checked, on_checked), (resume, on_resume)) = (oneshot::channel(), oneshot::channel::<()>());
        let wait: BoxFuture<'static, ()> = async move {
            _ = checked.send(());
            _ = on_resume.await;
        }
        .boxed();
        let read =
            host.call(|handle| with_read_pause(wait, read_tag(handle, key, ReadConsistency::Linearizable, true)));
        let pause = async {
            // The read never gets that far if the host has no lease.
            on_checked.await.ok()?;
            let _paused = host.machine().freeze(Freeze::Pause);
            drop(resume);
            sleep(duration).await;
            Some(self.history.borrow().oracle.lower_bound(key))
        };
        if let (Some(Some(response)), Some(bound)) = tokio::join!(read, pause) {
            self.check_read(host, key, bound, &response, "paused");
        }
    }

    fn check_read(&self, host: &Host, key: Key, bound: LowerBound, response: &Response, kind: &str) {
        if response.is_linearizable {
            let mut history = self.history.borrow_mut();
            history.reads += 1;
            history.leased_reads.insert(host.drive(), response.leased_reads);
            if let Err(detail) = bound.check(key, response.value.map_or(Revision(0), |(revision, _)| revision)) {
                self.verdict.fail(self.trace, format!("stale {kind} read: host {} {detail}", host.number()));
            }
        }
        if let Some((revision, digest)) = response.value {
            let source = if response.is_linearizable { Source::LinearizableRead } else { Source::LocalRead };
            self.observe(key, revision, digest, source);
        }
    }
}
