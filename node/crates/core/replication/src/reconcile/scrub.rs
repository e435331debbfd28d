//! The scrub: rereads and verifies every replica at a limited rate, to find bit rot before a client does.
//!
//! A checkpoint in the blob store lets the scrub resume after a restart. Corruption is repaired in the same way as
//! after a failed client read.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ReadError, ReplicaDescriptor};
use domain::Digest;
use parking_lot::Mutex;
use runtime::clock;
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::health::ReplicaHealth;
use crate::model::error::BoxError;
use crate::model::findings::ScrubProgress;
use crate::model::metadata::replica_ref;

const PAGE_SIZE: usize = 200;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a read or write error.
const RETRY_DELAY: Duration = Duration::from_secs(60);
const BUCKET_POLL: Duration = Duration::from_secs(2);
const HEADER: &str = "longshore scrub 1";

impl ScrubProgress {
    fn encode(&self) -> String {
        let ScrubProgress { after, started_ms, finished_ms, copies, corrupt } = self;
        let after = after.map_or(String::new(), |digest| digest.to_string());
        format!(
            "{HEADER}\nafter = {after}\nbegan = {started_ms}\nfinished = {finished_ms}\ncopies = {copies}\n\
             damaged = {corrupt}\n"
        )
    }

    /// An unreadable checkpoint restarts the scrub from the beginning.
    fn decode(text: &str) -> Self {
        let Some(fields) = text.strip_prefix(HEADER) else { return ScrubProgress::default() };
        let field = |name: &str| fields.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "));
        let number = |name| field(name).and_then(|text| text.parse().ok()).unwrap_or_default();
        ScrubProgress {
            after: field("after").and_then(|text| Digest::parse(text).ok()),
            started_ms: number("began"),
            finished_ms: number("finished"),
            copies: number("copies"),
            corrupt: number("damaged"),
        }
    }

    /// True if a scrub finished within two intervals, which allows for the scrub's own duration.
    pub(crate) fn is_recent(&self, now_ms: u64, every_ms: u64) -> bool {
        self.finished_ms > 0 && clock::age_ms(self.finished_ms, now_ms) <= every_ms.saturating_mul(2)
    }

    fn is_due(&self, now_ms: u64, every_ms: u64) -> bool {
        self.after.is_some() || clock::age_ms(self.started_ms, now_ms) >= every_ms
    }
}

pub(crate) struct Scrubber {
    context: Context,
    health: Arc<ReplicaHealth>,
    pub(crate) progress: Arc<Mutex<ScrubProgress>>,
    /// Starts an immediate scrub without a rate limit.
    pub(crate) trigger: Notify,
}

impl Scrubber {
    pub(crate) fn new(context: Context, health: Arc<ReplicaHealth>) -> Arc<Self> {
        Arc::new(Scrubber { context, health, progress: Arc::default(), trigger: Notify::new() })
    }

    /// Scrubs periodically until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let work = async { tokio::join!(self.scrub_loop(), self.health.recheck_refused()) };
        self.context.tasks.token().run_until_cancelled(work).await;
    }

    /// Waits for a bucket that is down, because a new scrub would overwrite its checkpoint.
    async fn load_checkpoint(&self) {
        let blobs = &self.context.blobs;
        let checkpoint = loop {
            match blobs.scrub_progress().await {
                Err(_) if blobs.bucket_read_error().is_some() => tokio::time::sleep(BUCKET_POLL).await,
                result => break result.unwrap_or_default(),
            }
        };
        *self.progress.lock() = ScrubProgress::decode(&checkpoint);
        // Only the disk or only the bucket may have it.
        if !blobs.is_on_disk() && !checkpoint.is_empty() {
            drop(blobs.save_scrub_progress(checkpoint).await);
        }
    }

    async fn scrub_loop(&self) {
        let Scrubber { context, progress, trigger, .. } = self;
        context.cluster.opened().await;
        self.load_checkpoint().await;
        let mut is_requested = false;
        loop {
            let is_due = progress.lock().is_due(clock::wall_ms(), context.config.scrub_every_ms);
            if is_requested || (is_due && context.config.scrub_bandwidth.is_some()) {
                let ended = tokio::select! {
                    () = trigger.notified(), if !is_requested => None,
                    ended = self.scrub_all(is_requested) => Some(ended),
                };
                match ended {
                    // A requested scrub starts from the beginning.
                    None => {
                        is_requested = true;
                        progress.lock().after = None;
                        continue;
                    }
                    Some(Ok(())) => is_requested = false,
                    Some(Err(error)) => {
                        warn!(code = "scrub_failed", %error, "scrub failed; will retry");
                        tokio::time::sleep(RETRY_DELAY).await;
                        continue;
                    }
                }
            }
            tokio::select! {
                () = trigger.notified() => is_requested = true,
                () = tokio::time::sleep(RETRY_DELAY) => {}
            }
        }
    }

    /// Runs one scrub, resuming from the checkpoint.
    async fn scrub_all(&self, is_requested: bool) -> Result<(), BoxError> {
        let Scrubber { context, progress, .. } = self;
        {
            let mut progress = progress.lock();
            if progress.after.is_none() {
                let finished_ms = progress.finished_ms;
                *progress = ScrubProgress { started_ms: clock::wall_ms(), finished_ms, ..ScrubProgress::default() };
            }
        }
        let rate = if is_requested { None } else { context.config.scrub_bandwidth };
        let mut last_checkpoint = clock::now();
        loop {
            let (cluster, after) = (context.cluster.clone(), progress.lock().after);
            let page = blocking(move || cluster.held(after.as_ref(), PAGE_SIZE)).await?;
            for (digest, copy, blob) in &page {
                let is_bad = self.verify_replica(replica_ref(*digest, *copy, blob), rate).await?;
                let mut progress = progress.lock();
                progress.after = Some(*digest);
                progress.copies += 1;
                progress.corrupt += u64::from(is_bad);
            }
            let is_last = page.len() < PAGE_SIZE;
            if is_last {
                let mut progress = progress.lock();
                (progress.after, progress.finished_ms) = (None, clock::wall_ms());
                info!(replicas = progress.copies, corrupt = progress.corrupt, "scrub finished");
            }
            if is_last || last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
                last_checkpoint = clock::now();
                let checkpoint = progress.lock().encode();
                context.blobs.save_scrub_progress(checkpoint).await?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    /// Verifies a replica at `rate` bytes per second. If it is corrupt or missing, repairs it and returns `true`.
    async fn verify_replica(&self, stored: ReplicaDescriptor, rate: Option<u64>) -> Result<bool, String> {
        let throttle = |bytes: u64| {
            let pause = rate.map(|rate| Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64));
            tokio::time::sleep(pause.unwrap_or_default())
        };
        let blobs = &self.context.blobs;
        let is_bucket_working = || !blobs.is_on_disk() && blobs.bucket_read_error().is_none();
        let mut result = blobs.scrub(stored, throttle).await;
        if matches!(result, Err(ReadError::Storage { .. })) && is_bucket_working() {
            // An object that keeps failing must not hold up the others.
            result = match blobs.scrub(stored, throttle).await {
                Err(ReadError::Storage { detail }) if is_bucket_working() => Err(ReadError::Refused { detail }),
                result => result,
            };
        }
        match result {
            Ok(()) => Ok(false),
            Err(ReadError::Storage { detail }) => Err(detail),
            Err(failure) => {
                // The replica may have been replaced in the meantime.
                let info = self.context.cluster.blob_info(&stored.digest);
                let is_current = info.is_ok_and(|info| info.local_replica == Some(stored.copy));
                if is_current {
                    drop(self.health.repair(stored, failure).await);
                }
                Ok(is_current)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_round_trips_and_schedules_next_scrub() {
        let after = Some(Digest::Sha256([7; 32]));
        let scrub = ScrubProgress { after, started_ms: 5, finished_ms: 3, copies: 9, corrupt: 1 };
        assert_eq!(ScrubProgress::decode(&scrub.encode()), scrub);
        assert_eq!(ScrubProgress::decode("nonsense"), ScrubProgress::default());
        assert!(scrub.is_due(6, 100), "an interrupted scrub resumes");
        let between = ScrubProgress { after: None, ..scrub };
        assert!(!between.is_due(104, 100) && between.is_due(105, 100));
        let ahead = ScrubProgress { started_ms: 60_000, finished_ms: 60_000, ..ScrubProgress::default() };
        assert!(ahead.is_due(4, 100) && !ahead.is_recent(4, 100), "the clock was set back");
        assert!(between.is_recent(203, 100) && !between.is_recent(204, 100), "a scrub may take a full interval");
        assert!(!ScrubProgress::default().is_recent(5, 100), "no scrub has finished yet");
    }
}
