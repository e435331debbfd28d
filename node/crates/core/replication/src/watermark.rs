//! Records this node's progress in its blob store, and compares the two: at startup, every two seconds, and before each
//! batch of deletions. No push waits for it.
//!
//! Metadata that is behind the store makes the node outdated. A store that is behind the metadata is refilled.

mod lineage;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blobs::Watermark;
use consensus::{Progress, ReadConsistency};
use domain::{Boot, Incarnation};
use runtime::clock::{self, Instant};
use state::View;
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use self::lineage::{Author, Lineage};
use crate::metadata::Metadata;
use crate::model::error::BoxError;

const WRITERS_FILE: &str = "store-writers";
/// A copy of the last watermark that this node wrote.
const COPY_FILE: &str = "store-watermark";
const READ_INTERVAL: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// A bucket charges for each write and may keep each version, so it gets fewer after a burst.
const BUCKET_WRITE_INTERVAL: Duration = Duration::from_secs(10);
const BUCKET_WRITE_BURST: u32 = 60;
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(1);
/// Failures are reported once they have lasted this long.
const FAILING_MIN: Duration = Duration::from_secs(15);

type Result<T> = std::result::Result<T, BoxError>;

#[derive(Default)]
struct History {
    is_loaded: bool,
    lineage: Lineage,
    /// The store has gone backwards if its watermark is older than this.
    expected: Option<Watermark>,
    /// The fencing token under which this process last wrote the watermark.
    written_under: Option<Boot>,
}

pub(crate) struct WatermarkMonitor {
    metadata: Metadata,
    blobs: blobs::Handle,
    /// Held across each read and write of the watermark.
    history: Mutex<History>,
    is_store_behind: AtomicBool,
    /// Why the watermark has not been updated for [`FAILING_MIN`].
    failure: parking_lot::Mutex<Option<String>>,
    reconcile_trigger: Arc<Notify>,
}

fn progress_of(mark: &Watermark) -> Progress {
    Progress { incarnation: mark.incarnation.0, term: mark.term, revision: mark.revision }
}

impl WatermarkMonitor {
    pub(crate) fn new(metadata: Metadata, blobs: blobs::Handle, reconcile_trigger: Arc<Notify>) -> Self {
        WatermarkMonitor {
            metadata,
            blobs,
            history: Mutex::default(),
            is_store_behind: false.into(),
            failure: None.into(),
            reconcile_trigger,
        }
    }

    /// A fresh clone looks like a restart, and a bucket has no lock. A node that finds another host in the watermark
    /// therefore enters its own, and waits. If the original is running, it answers with a new writer id.
    pub(crate) async fn check_at_startup(&self) -> Result<()> {
        let history = &mut *self.history.lock().await;
        let found = self.compare(history).await?;
        let host = self.blobs.host_id();
        if self.blobs.is_on_disk() || found.host == host || self.author(history, &found) != Author::Ancestor {
            return Ok(());
        }
        self.blobs.write_watermark(Watermark { host, ..found }).await?;
        info!("checking that no copy of this node is using its bucket");
        tokio::time::sleep(2 * READ_INTERVAL).await;
        let answer = self.read(history).await?;
        if self.author(history, &answer) == Author::Copy {
            self.metadata.reads.report_store_taken();
        }
        self.compare(history).await.map(drop)
    }

    /// Succeeds if the store has just shown that no newer metadata uses it.
    pub(crate) async fn check(&self) -> Result<()> {
        self.check_locked(&mut *self.history.lock().await).await.map(drop)
    }

    /// True once after the store was found to have gone backwards.
    pub(crate) fn take_store_rollback(&self) -> bool {
        self.is_store_behind.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Reports a lasting error of the store, unless the whole store is known to fail.
    fn track_failure(&self, result: &Result<bool>, failing_since: &mut Option<Instant>) {
        let blobs = &self.blobs;
        let is_reported = blobs.bucket_read_error().or_else(|| blobs.bucket_write_error()).is_some()
            || (blobs.is_on_disk() && blobs.disk_fault().is_some());
        let error = result.as_ref().err().filter(|error| error.is::<io::Error>() && !is_reported);
        *failing_since = error.map(|_| failing_since.unwrap_or_else(clock::now));
        let is_lasting = failing_since.is_some_and(|since| since.elapsed() >= FAILING_MIN);
        let failure = error.filter(|_| is_lasting).map(ToString::to_string);
        let previous = std::mem::replace(&mut *self.failure.lock(), failure.clone());
        if let (None, Some(error)) = (previous, failure) {
            warn!(code = "watermark_stale", error, "cannot update WATERMARK in the blob store; will retry");
        }
    }

    /// Returns this process's fencing token, unless another process has registered the store since.
    pub(crate) fn require_claim(&self, view: &View) -> Result<Boot> {
        let boot = self.metadata.writes.claim().map(|claim| claim.boot);
        let row = view.store(self.blobs.store())?.filter(|row| row.open && Some(row.boot) == boot);
        Ok(row.ok_or("the blob store is not registered to this process")?.boot)
    }

    async fn confirm_claim(&self) -> Result<Boot> {
        // At startup, the read would wait for a leader in vain.
        self.require_claim(&self.metadata.reads.local_view()?)?;
        self.require_claim(&self.metadata.reads.view(ReadConsistency::Linearizable, None).await?)
    }

    fn require_current(&self) -> Result<()> {
        let Some(problem) = self.metadata.reads.outdated_problem() else { return Ok(()) };
        self.blobs.set_may_delete(false);
        Err(problem.into())
    }

    fn incarnation(&self) -> Incarnation {
        Incarnation(self.metadata.reads.progress().incarnation)
    }

    fn author(&self, history: &History, mark: &Watermark) -> Author {
        history.lineage.author(mark, self.incarnation(), self.metadata.reads.identity().node)
    }

    /// Returns the default, which precedes every node, if the store has no watermark.
    async fn read(&self, history: &mut History) -> Result<Watermark> {
        if !history.is_loaded {
            let directory = self.metadata.reads.data_directory().to_owned();
            let load = move || History {
                is_loaded: true,
                lineage: Lineage::parse(&std::fs::read_to_string(directory.join(WRITERS_FILE)).unwrap_or_default()),
                expected: Watermark::read_file(&directory.join(COPY_FILE)).unwrap_or_default(),
                written_under: None,
            };
            *history = runtime::spawn_blocking(load).await?;
        }
        Ok(self.blobs.read_watermark().await?.unwrap_or_default())
    }

    async fn check_locked(&self, history: &mut History) -> Result<Watermark> {
        let found = self.compare(history).await?;
        self.blobs.set_may_delete(true);
        let is_newer = |expected: Watermark| progress_of(&expected) > progress_of(&found);
        if history.expected.is_some_and(is_newer) {
            history.expected = None;
            if found.revision > 0 {
                info!(revision = found.revision, "blob store is older than the metadata; checking its replicas");
                self.is_store_behind.store(true, Ordering::Relaxed);
                self.reconcile_trigger.notify_one();
            }
        }
        Ok(found)
    }

    /// Returns the store's watermark if this node may continue from it.
    async fn compare(&self, history: &mut History) -> Result<Watermark> {
        let reads = &self.metadata.reads;
        let found = self.read(history).await?;
        match self.author(history, &found) {
            Author::Predecessor | Author::ThisProcess => {}
            Author::Successor => {
                if reads.check_store(Progress { incarnation: found.incarnation.0, ..Progress::default() }) {
                    reads.report_store_taken();
                }
            }
            Author::Ancestor => {
                if reads.check_store(progress_of(&found)) {
                    history.lineage.adopt(found.writer);
                }
            }
            author @ (Author::ThisProcessLater | Author::Copy) => {
                self.blobs.set_may_delete(false);
                if reads.check_store(progress_of(&found)) && reads.outdated().is_none() {
                    self.take_over(history, found, author).await?;
                }
            }
        }
        self.require_current().map(|()| found)
    }

    /// Continues from a watermark that this node does not remember, if other nodes confirm that its state is current.
    async fn take_over(&self, history: &mut History, found: Watermark, author: Author) -> Result<()> {
        let reads = &self.metadata.reads;
        let has_peers = reads.local_view()?.nodes()?.iter().any(|node| !node.removed && node.id != found.node);
        // A copy that writes without having taken the fencing token belongs to a copy of the whole cluster.
        if !has_peers || (Some(self.confirm_claim().await?) == history.written_under && author == Author::Copy) {
            reads.report_store_taken();
        } else {
            history.lineage.adopt(found.writer);
            history.lineage.attempted = history.lineage.attempted.max(found.revision);
        }
        Ok(())
    }

    /// Checks the watermark, and replaces it if it is not this process's own or, with `may_advance`, if it is old.
    /// Returns whether it was written.
    async fn update(&self, may_advance: bool) -> Result<bool> {
        let reads = &self.metadata.reads;
        let history = &mut *self.history.lock().await;
        let found = self.check_locked(history).await?;
        let boot = self.require_claim(&reads.local_view()?)?;
        let progress @ Progress { term, revision, .. } = reads.progress();
        let host = self.blobs.host_id();
        let author = self.author(history, &found);
        let is_challenged = author == Author::ThisProcess && found.host != host;
        let is_due = author != Author::ThisProcess || is_challenged || (may_advance && revision > found.revision);
        if !is_due || (author != Author::Predecessor && progress < progress_of(&found)) {
            return Ok(false);
        }
        let writer = match history.lineage.writer() {
            Some(writer) if !is_challenged || writer != found.writer => writer,
            _ => self.start_writer(&mut history.lineage).await?,
        };
        let mark =
            Watermark { incarnation: self.incarnation(), node: reads.identity().node, term, revision, writer, host };
        history.lineage.attempted = history.lineage.attempted.max(revision);
        self.blobs.write_watermark(mark).await?;
        history.written_under = Some(boot);
        // A bucket may apply a delayed write after this one.
        history.expected = self.blobs.is_on_disk().then_some(mark);
        let path = reads.data_directory().join(COPY_FILE);
        // Without the copy, a store that goes backwards waits for the operator to confirm its losses.
        drop(runtime::spawn_blocking(move || mark.write_file(&path)).await);
        Ok(true)
    }

    async fn start_writer(&self, lineage: &mut Lineage) -> Result<u64> {
        if lineage.writer().is_some() {
            self.confirm_claim().await?;
        }
        let writer = u64::from_le_bytes(runtime::random::bytes());
        let text = lineage.encode_with(writer);
        let path = self.metadata.reads.data_directory().join(WRITERS_FILE);
        runtime::spawn_blocking(move || atomic_file::write(&path, text)).await??;
        lineage.start_writer(writer);
        Ok(writer)
    }

    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(async { tokio::join!(self.follow(), self.supersede_other_sections()) }).await;
        drop(tokio::time::timeout(SHUTDOWN_WAIT_MAX, self.update(true)).await);
    }

    async fn follow(&self) {
        let reads = &self.metadata.reads;
        let cost = if self.blobs.is_on_disk() { Duration::ZERO } else { BUCKET_WRITE_INTERVAL };
        let mut paid_until = clock::now();
        let mut failing_since = None;
        let mut outdated = reads.watch_outdated();
        loop {
            let has_claim = self.metadata.writes.claim().is_some();
            let may_advance = paid_until <= clock::now() + cost * BUCKET_WRITE_BURST;
            let progress = reads.progress();
            let result = self.update(may_advance).await;
            self.track_failure(&result, &mut failing_since);
            match &result {
                Ok(true) => paid_until = paid_until.max(clock::now()) + cost,
                Ok(false) => {}
                Err(error) => debug!(%error, "could not update the blob store's watermark; will retry"),
            }
            let advanced = async {
                tokio::time::sleep(WRITE_INTERVAL).await;
                while reads.progress() == progress {
                    tokio::time::sleep(WRITE_INTERVAL).await;
                }
            };
            tokio::select! {
                () = advanced, if may_advance && result.is_ok() => {}
                _ = self.metadata.writes.wait_for_claim(), if !has_claim => {}
                Ok(()) = outdated.changed() => drop(self.require_current()),
                () = tokio::time::sleep(READ_INTERVAL) => {}
            }
        }
    }

    /// The lost members of a shared bucket could otherwise return together, and form a quorum of their own.
    async fn supersede_other_sections(&self) {
        self.metadata.writes.wait_for_claim().await;
        while self.metadata.reads.is_recovered()
            && let Err(error) = self.blobs.supersede_other_sections(self.incarnation()).await
        {
            debug!(%error, "could not update the other watermarks in the bucket; will retry");
            tokio::time::sleep(BUCKET_WRITE_INTERVAL).await;
        }
    }
}
