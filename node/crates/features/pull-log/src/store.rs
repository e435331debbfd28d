//! The files of the log. All calls block.
//!
//! Frames are appended to `current`. When that is large or old enough, it is renamed to `OLDEST-NEWEST-NUMBER`, after
//! the times of its pulls. Whole segments are deleted, oldest first, once `coverage.json` says that they are missing.
//! That file also reveals files that have vanished, and runs of the node that did not record.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use domain::Boot;
use serde::{Deserialize, Serialize};

use crate::frame::{self, Batch, Period};

const CURRENT: &str = "current";
const COVERAGE: &str = "coverage.json";
/// A search reads one segment at a time into memory.
const SEGMENT_BYTES_MAX: u64 = 4 << 20;
/// The age limit and the budget each take away a thirtieth of the log at a time, at most.
const SEGMENTS_MIN: u64 = 30;
/// With less free space the log stops growing, because the Raft log needs the rest. This is half of the smallest
/// default of `storage.reserve_bytes`.
const FREE_BYTES_MIN: u64 = 128 << 20;
/// Pulls are kept this much longer, because the node that asks for them has another clock.
const SKEW_MS_MAX: u64 = 60_000;

#[derive(Clone, Debug)]
pub struct Settings {
    pub directory: PathBuf,
    /// `None` turns the log off, and deletes it.
    pub keep_ms: Option<u64>,
    pub bytes_max: u64,
    /// The log of any other cluster is deleted.
    pub cluster: String,
    /// The node has just joined or created its cluster, so it has served no pulls before.
    pub is_new_node: bool,
    /// The fencing token of the node's previous run, or 0. Every release takes a higher one at each start.
    pub previous_boot: Boot,
}

impl Settings {
    /// The longest time that one segment covers.
    pub(crate) fn segment_ms(&self) -> u64 {
        self.keep_ms.unwrap_or_default() / SEGMENTS_MIN
    }
}

/// A node that has left the cluster, with its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    pub member: String,
    /// When this node learned of it.
    pub at_ms: u64,
}

/// What is known to be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    cluster: String,
    /// The log has every pull from this time on.
    pub(crate) complete_since_ms: u64,
    /// The fencing token of the last run that recorded its pulls, or 0.
    pub(crate) boot: u64,
    /// The files hold at least this much.
    bytes_min: u64,
    /// By node id.
    pub(crate) removals: BTreeMap<u64, Removal>,
}

impl Coverage {
    pub(crate) fn lose_until(&mut self, at_ms: u64) {
        self.complete_since_ms = self.complete_since_ms.max(at_ms.saturating_add(1));
    }

    pub(crate) fn merge(&mut self, later: &Coverage) {
        self.complete_since_ms = self.complete_since_ms.max(later.complete_since_ms);
        // After a restore, the token can be lower than before.
        if later.boot != 0 {
            self.boot = later.boot;
        }
        for (node, removal) in &later.removals {
            self.removals.entry(*node).or_insert_with(|| removal.clone());
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) period: Period,
    number: u64,
    bytes: u64,
}

impl Segment {
    /// `None` for any other file.
    fn parse(path: PathBuf, bytes: u64) -> Option<Segment> {
        let parts: Option<Vec<u64>> = path.file_name()?.to_str()?.split('-').map(|part| part.parse().ok()).collect();
        let [oldest_ms, newest_ms, number] = parts?.try_into().ok()?;
        Some(Segment { path, period: Period { oldest_ms, newest_ms }, number, bytes })
    }
}

/// The log at one moment.
pub(crate) struct Snapshot {
    pub(crate) current: Vec<u8>,
    pub(crate) current_period: Option<Period>,
    pub(crate) segments: Vec<Segment>,
    pub(crate) coverage: Coverage,
}

pub(crate) struct Store {
    settings: Settings,
    pub(crate) coverage: Coverage,
    saved: Option<Coverage>,
    /// In the order in which they were written.
    segments: Vec<Segment>,
    current_bytes: u64,
    current_period: Option<Period>,
}

pub(crate) fn delete(directory: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_dir_all(directory))
}

fn ignore_not_found<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

impl Store {
    /// `started_ms` is the time from which this process has every pull.
    pub(crate) fn open(settings: Settings, started_ms: u64) -> io::Result<Store> {
        let directory = &settings.directory;
        let text = ignore_not_found(fs::read(directory.join(COVERAGE)))?;
        let mut saved = serde_json::from_slice::<Coverage>(&text).ok();
        if saved.take_if(|saved| saved.cluster != settings.cluster).is_some() {
            delete(directory)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let coverage = saved.clone().unwrap_or_else(|| Coverage {
            cluster: settings.cluster.clone(),
            complete_since_ms: if settings.is_new_node { 0 } else { started_ms },
            boot: settings.previous_boot.0,
            ..Coverage::default()
        });
        let mut segments = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            segments.extend(Segment::parse(entry.path(), entry.metadata()?.len()));
        }
        segments.sort_by_key(|segment| segment.number);
        let current = ignore_not_found(fs::read(directory.join(CURRENT)))?;
        let (frames, intact_bytes) = frame::split(&current);
        let current_period = frames.iter().fold(None, |all, frame| Some(frame.period.including(all)));
        let current_bytes = intact_bytes as u64;
        let mut store = Store { settings, coverage, saved, segments, current_bytes, current_period };
        let is_torn = intact_bytes < current.len();
        let has_shrunk = store.used_bytes() < store.coverage.bytes_min;
        let has_missed_run = store.coverage.boot < store.settings.previous_boot.0;
        if is_torn || has_shrunk || has_missed_run {
            store.coverage.lose_until(started_ms.saturating_sub(1));
            store.coverage.boot = store.coverage.boot.max(store.settings.previous_boot.0);
            store.save_size()?;
            store.open_current()?;
        }
        Ok(store)
    }

    /// Also cuts off whatever follows the intact frames.
    fn open_current(&self) -> io::Result<File> {
        let path = self.settings.directory.join(CURRENT);
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        if file.metadata()?.len() > self.current_bytes {
            file.set_len(self.current_bytes)?;
        }
        Ok(file)
    }

    /// True if the files that are being written have been deleted or cut. The store must then be opened again.
    pub(crate) fn has_lost_files(&self) -> bool {
        let is_shorter = |name, bytes| {
            let length = fs::metadata(self.settings.directory.join(name)).map(|metadata| metadata.len());
            ignore_not_found(length).is_ok_and(|length| length < bytes)
        };
        is_shorter(CURRENT, self.current_bytes) || (self.saved.is_some() && is_shorter(COVERAGE, 1))
    }

    /// Makes the batch durable. After an error, it can be appended again.
    pub(crate) fn append(&mut self, batch: &Batch) -> io::Result<()> {
        let Some(period) = batch.period else { return Ok(()) };
        let frame = frame::encode(period, &batch.bytes);
        self.shrink_to(self.settings.bytes_max.saturating_sub(frame.len() as u64))?;
        let file = self.open_current()?;
        file.write_all_at(&frame, self.current_bytes)?;
        file.sync_data()?;
        self.current_bytes += frame.len() as u64;
        // A larger size for each frame would rewrite the coverage each time.
        if self.current_period.is_none() {
            self.coverage.bytes_min = self.used_bytes();
        }
        self.current_period = Some(period.including(self.current_period));
        Ok(())
    }

    /// Applies the age limit and the budget.
    pub(crate) fn maintain(&mut self, now_ms: u64) -> io::Result<()> {
        let segment_ms = self.settings.segment_ms();
        let is_full = self.current_bytes >= (self.settings.bytes_max / SEGMENTS_MIN).min(SEGMENT_BYTES_MAX);
        if let Some(period) = self.current_period
            && (is_full || now_ms.abs_diff(period.oldest_ms) >= segment_ms)
        {
            self.seal(period)?;
        }
        let kept_ms = self.settings.keep_ms.unwrap_or_default().saturating_add(segment_ms.min(SKEW_MS_MAX));
        let cutoff_ms = now_ms.saturating_sub(kept_ms);
        while let Some(index) = self.segments.iter().position(|segment| segment.period.newest_ms < cutoff_ms) {
            self.delete_segment(index)?;
        }
        self.shrink_to(self.settings.bytes_max)?;
        self.save_coverage()
    }

    fn seal(&mut self, period: Period) -> io::Result<()> {
        self.coverage.bytes_min = self.used_bytes();
        let earlier_bytes = self.used_bytes() - self.current_bytes;
        let number = self.segments.last().map_or(0, |segment| segment.number + 1);
        let path = self.settings.directory.join(format!("{}-{}-{number}", period.oldest_ms, period.newest_ms));
        fs::rename(self.settings.directory.join(CURRENT), &path)?;
        self.segments.push(Segment { path, period, number, bytes: self.current_bytes });
        self.current_bytes = 0;
        self.current_period = None;
        let space = rustix::fs::statvfs(&self.settings.directory)?;
        if space.f_bavail.saturating_mul(space.f_frsize) < FREE_BYTES_MIN {
            self.shrink_to(earlier_bytes.max(2 * SEGMENT_BYTES_MAX))?;
        }
        Ok(())
    }

    fn used_bytes(&self) -> u64 {
        self.current_bytes + self.segments.iter().map(|segment| segment.bytes).sum::<u64>()
    }

    fn shrink_to(&mut self, bytes: u64) -> io::Result<()> {
        while !self.segments.is_empty() && self.used_bytes() > bytes {
            self.delete_segment(0)?;
        }
        Ok(())
    }

    fn delete_segment(&mut self, index: usize) -> io::Result<()> {
        self.coverage.lose_until(self.segments[index].period.newest_ms);
        self.coverage.bytes_min = self.used_bytes() - self.segments[index].bytes;
        self.save_coverage()?;
        ignore_not_found(fs::remove_file(&self.segments[index].path))?;
        self.segments.remove(index);
        Ok(())
    }

    fn save_coverage(&mut self) -> io::Result<()> {
        if self.saved.as_ref() != Some(&self.coverage) {
            atomic_file::write(&self.settings.directory.join(COVERAGE), serde_json::to_vec(&self.coverage)?)?;
            self.saved = Some(self.coverage.clone());
        }
        Ok(())
    }

    /// Lets the next start notice even the loss of the last frame.
    pub(crate) fn save_size(&mut self) -> io::Result<()> {
        self.coverage.bytes_min = self.used_bytes();
        self.save_coverage()
    }

    /// For as long as pulls are only in memory. If the process ends then, the next one does not trust the log. A full
    /// disk still allows this.
    pub(crate) fn withdraw_coverage(&mut self) {
        if ignore_not_found(fs::remove_file(self.settings.directory.join(COVERAGE))).is_ok() {
            self.saved = None;
        }
    }

    pub(crate) fn snapshot(&self) -> io::Result<Snapshot> {
        let mut current = ignore_not_found(fs::read(self.settings.directory.join(CURRENT)))?;
        // A file that has become shorter then reads as corrupt.
        current.resize(self.current_bytes as usize, 0);
        Ok(Snapshot {
            current,
            current_period: self.current_period,
            segments: self.segments.clone(),
            coverage: self.coverage.clone(),
        })
    }
}
