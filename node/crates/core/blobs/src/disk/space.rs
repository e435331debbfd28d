//! Tracks free disk space, and keeps blobs out of the reserve for the Raft log and the state.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::Instant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::errors::WriteError;
use super::probe::VolumeProbe;
use crate::model::DiskSpace;

/// How much of the disk is kept free of blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    /// 5% of the disk, clamped to between 256 MiB and 2 GiB, but never more than half of the disk.
    Default,
    /// A fixed number of bytes.
    Bytes(u64),
}

const RESERVE_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;
/// The log and the state grow into the reserve. If they fill it, deletes fail too, because they need a log entry.
const RESERVE_BYTES_MIN: u64 = 256 * 1024 * 1024;
const RESERVE_PERCENT: u64 = 5;
/// The node needs inodes to start, for snapshots, and for the uploads that are in progress.
const RESERVE_INODES_MIN: u64 = 1024;
const RESERVE_INODES_MAX: u64 = 16_384;
const MEASUREMENT_TTL: Duration = Duration::from_secs(1);
const REPORT_TTL: Duration = Duration::from_secs(10);

impl Reserve {
    /// The reserve of a disk of `total` bytes.
    pub fn bytes_for(self, total: u64) -> u64 {
        match self {
            Reserve::Default => {
                (total / 100 * RESERVE_PERCENT).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX).min(total / 2)
            }
            Reserve::Bytes(bytes) => bytes,
        }
    }
}

/// The inodes that blobs may still use. A file system that creates inodes on demand reports a total of 0.
pub fn spare_inodes(total: u64, free: u64) -> u64 {
    if total == 0 {
        return u64::MAX;
    }
    let reserve = (total / 100 * RESERVE_PERCENT).clamp(RESERVE_INODES_MIN, RESERVE_INODES_MAX).min(total / 2);
    free.saturating_sub(reserve)
}

/// Data that can be deleted when the disk is full.
pub(crate) trait Reclaimable: Send + Sync {
    /// The category name shown to operators.
    fn name(&self) -> &'static str;
    /// How many bytes could be freed now. Blocks.
    fn bytes(&self) -> io::Result<u64>;
    /// Deletes the least valuable data until `bytes` are freed or nothing is left. Returns the bytes freed. Blocks.
    fn reclaim(&self, bytes: u64) -> io::Result<u64>;
}

#[derive(Debug)]
struct State {
    reserve: Reserve,
    /// When `total` and `free` were last measured.
    measured_at: Option<Instant>,
    total: u64,
    /// 0 while only the reserved inodes are left, because no blob can use the free blocks then.
    free: u64,
    is_out_of_inodes: bool,
}

/// Cached sizes of reclaimable data, for status output.
#[derive(Debug, Default)]
struct ReclaimableReport {
    counted_at: Option<Instant>,
    /// Bytes per category.
    by_name: Vec<(&'static str, u64)>,
}

/// Monitors free space, and reclaims space before it rejects a write.
pub(crate) struct DiskMonitor {
    root: PathBuf,
    pub(crate) probe: VolumeProbe,
    state: Mutex<State>,
    /// In eviction order.
    reclaimable: OnceLock<Vec<Weak<dyn Reclaimable>>>,
    /// Serializes reclamation. Holds the time of the last run and the bytes that remained reclaimable.
    last_reclaim: Mutex<Option<(Instant, u64)>>,
    /// Allows one background measurement at a time.
    measure_permit: Arc<Semaphore>,
    report: Mutex<ReclaimableReport>,
    /// Allows one background refresh of the report at a time.
    report_permit: Arc<Semaphore>,
}

impl DiskMonitor {
    /// Takes a first measurement. Blocks.
    pub(crate) fn new(root: PathBuf, reserve: Reserve) -> Self {
        let state = Mutex::new(State { reserve, measured_at: None, total: 0, free: 0, is_out_of_inodes: false });
        let disk = DiskMonitor {
            root,
            state,
            probe: VolumeProbe::default(),
            reclaimable: OnceLock::new(),
            last_reclaim: Mutex::default(),
            measure_permit: Arc::new(Semaphore::new(1)),
            report: Mutex::default(),
            report_permit: Arc::new(Semaphore::new(1)),
        };
        if let Err(error) = disk.measure() {
            tracing::warn!(code = "blob_disk_space_unknown", %error, "cannot measure free space on the blob disk");
        }
        disk
    }

    /// Registers the reclaimable data, least valuable first. Panics if called twice.
    pub(crate) fn set_reclaimable(&self, reclaimable: Vec<Weak<dyn Reclaimable>>) {
        assert!(self.reclaimable.set(reclaimable).is_ok(), "a store is opened once");
    }

    pub(crate) fn set_reserve(&self, reserve: Reserve) {
        self.state.lock().reserve = reserve;
    }

    /// Measures free space. An error counts as no free space. While the call hangs, the last measurement stays in
    /// effect. Blocks.
    pub(crate) fn measure(&self) -> io::Result<DiskSpace> {
        let result = rustix::fs::statvfs(&self.root);
        let mut state = self.state.lock();
        state.measured_at = Some(runtime::clock::now());
        let stat = result.inspect_err(|_| state.free = 0)?;
        state.total = stat.f_blocks.saturating_mul(stat.f_frsize);
        let is_out_of_inodes = spare_inodes(stat.f_files, stat.f_favail) == 0;
        if is_out_of_inodes && !state.is_out_of_inodes {
            tracing::warn!(
                code = "blob_disk_out_of_inodes",
                free = stat.f_favail,
                "only the reserved inodes are left on the blob disk; refusing new blobs"
            );
        }
        state.is_out_of_inodes = is_out_of_inodes;
        state.free = if is_out_of_inodes { 0 } else { stat.f_bavail.saturating_mul(stat.f_frsize) };
        Ok(state.space())
    }

    /// Returns the last measurement and, if it is stale, a permit to refresh it. There is only one permit, so threads
    /// cannot pile up behind a hung disk. Does not block.
    pub(crate) fn space(&self) -> (DiskSpace, Option<OwnedSemaphorePermit>) {
        let state = self.state.lock();
        let now = runtime::clock::now();
        let is_stale = state.measured_at.is_none_or(|time| now.duration_since(time) >= MEASUREMENT_TTL);
        let permit = if is_stale { Arc::clone(&self.measure_permit).try_acquire_owned().ok() } else { None };
        (state.space(), permit)
    }

    /// The free space outside the reserve at the last measurement. Does not block.
    pub(crate) fn headroom(&self) -> u64 {
        self.state.lock().space().headroom()
    }

    /// Returns the cached reclaimable bytes per category, with a refresh permit as in [`DiskMonitor::space`]. Refreshes
    /// are less frequent, because they stat every file. Does not block.
    pub(crate) fn report(&self) -> (Vec<(&'static str, u64)>, Option<OwnedSemaphorePermit>) {
        let mut report = self.report.lock();
        let now = runtime::clock::now();
        let is_stale = report.counted_at.is_none_or(|time| now.duration_since(time) >= REPORT_TTL);
        let permit = if is_stale { Arc::clone(&self.report_permit).try_acquire_owned().ok() } else { None };
        if permit.is_some() {
            report.counted_at = Some(now);
        }
        (report.by_name.clone(), permit)
    }

    /// Recounts the reclaimable bytes. Blocks.
    pub(crate) fn refresh_report(&self) -> io::Result<()> {
        let reclaimable = self.reclaimable.get().map(Vec::as_slice).unwrap_or_default();
        let count = |reclaimable: Arc<dyn Reclaimable>| Ok((reclaimable.name(), reclaimable.bytes()?));
        let counted = reclaimable.iter().filter_map(Weak::upgrade).map(count).collect::<io::Result<Vec<_>>>()?;
        self.report.lock().by_name = counted;
        Ok(())
    }

    /// Checks that `bytes` fit outside the reserve, reclaiming space if needed. Blocks.
    pub(crate) fn admit(&self, bytes: u64) -> Result<(), WriteError> {
        if self.measure()?.shortfall(bytes) == 0 {
            return Ok(());
        }
        let space = self.reclaim_for(bytes)?;
        if space.shortfall(bytes) > 0 {
            return Err(WriteError::Full { free: space.free, reserve: space.reserve });
        }
        Ok(())
    }

    /// Reclaims space if free space has dropped to the reserve. Blocks.
    pub(crate) fn restore_reserve(&self) -> io::Result<()> {
        if self.measure()?.shortfall(1) > 0 {
            self.reclaim_for(1)?;
        }
        Ok(())
    }

    /// Reclaims space for `bytes` if that can make them fit, and otherwise only restores the reserve. A client that
    /// announces an impossible size thus evicts nothing.
    fn reclaim_for(&self, bytes: u64) -> io::Result<DiskSpace> {
        let mut last = self.last_reclaim.lock();
        // The previous lock holder may have freed enough.
        let space = self.measure()?;
        let shortfall = space.shortfall(bytes);
        let now = runtime::clock::now();
        let is_futile = last.is_some_and(|(time, left)| left < shortfall && now.duration_since(time) < MEASUREMENT_TTL);
        if shortfall == 0 || is_futile {
            return Ok(space);
        }
        let reclaimable = self.reclaimable.get().map(Vec::as_slice).unwrap_or_default();
        let available =
            reclaimable.iter().filter_map(Weak::upgrade).map(|data| data.bytes()).sum::<io::Result<u64>>()?;
        let goal = if available >= shortfall { shortfall } else { space.shortfall(0) };
        let freed = reclaim_in_order(reclaimable, goal)?;
        // If less was freed than counted, the rest is in use again.
        *last = Some((now, if freed < goal { 0 } else { available.saturating_sub(freed) }));
        if freed > 0 {
            tracing::warn!(
                code = "blob_disk_space_reclaimed",
                bytes = freed,
                "the blob disk is full; deleted temporary and cached data to free space"
            );
        }
        self.measure()
    }
}

/// Reclaims from each source in order until `bytes` are freed. Returns the bytes freed.
fn reclaim_in_order(reclaimable: &[Weak<dyn Reclaimable>], bytes: u64) -> io::Result<u64> {
    let mut freed = 0;
    for reclaimable in reclaimable.iter().filter_map(Weak::upgrade) {
        if freed >= bytes {
            break;
        }
        freed += reclaimable.reclaim(bytes - freed)?;
    }
    Ok(freed)
}

impl State {
    fn space(&self) -> DiskSpace {
        DiskSpace { total: self.total, free: self.free, reserve: self.reserve.bytes_for(self.total) }
    }
}

impl DiskSpace {
    /// The free space outside the reserve.
    pub fn headroom(&self) -> u64 {
        self.free.saturating_sub(self.reserve)
    }

    /// The bytes to free before `bytes` fit outside the reserve.
    fn shortfall(&self, bytes: u64) -> u64 {
        self.reserve.saturating_add(bytes).saturating_sub(self.free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reclaimable data of a fixed size that records each request.
    struct FakeReclaimable(u64, Mutex<Vec<u64>>);

    impl Reclaimable for FakeReclaimable {
        fn name(&self) -> &'static str {
            "pile"
        }

        fn bytes(&self) -> io::Result<u64> {
            Ok(self.0)
        }

        fn reclaim(&self, bytes: u64) -> io::Result<u64> {
            self.1.lock().push(bytes);
            Ok(self.0)
        }
    }

    fn fake(size: u64) -> Arc<FakeReclaimable> {
        Arc::new(FakeReclaimable(size, Mutex::default()))
    }

    fn weak(fake: &Arc<FakeReclaimable>) -> Weak<dyn Reclaimable> {
        let fake: Arc<dyn Reclaimable> = Arc::clone(fake) as _;
        Arc::downgrade(&fake)
    }

    #[test]
    fn reclaim_runs_in_order_until_enough_is_freed() {
        let fakes = [3, 5, 7].map(fake);
        let reclaimable = fakes.each_ref().map(weak);
        assert_eq!(reclaim_in_order(&reclaimable, 6).unwrap(), 8);
        let requests = fakes.map(|fake| fake.1.lock().clone());
        assert_eq!(requests, [vec![6], vec![3], vec![]]);
    }

    #[test]
    fn impossible_size_evicts_nothing() {
        const HUGE: u64 = 1 << 60;
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskMonitor::new(directory.path().to_path_buf(), Reserve::Bytes(0));
        let fake = fake(1000);
        disk.set_reclaimable(vec![weak(&fake)]);
        let requests = || std::mem::take(&mut *fake.1.lock());
        for _ in 0..2 {
            assert!(matches!(disk.admit(HUGE), Err(WriteError::Full { .. })));
            assert_eq!(requests(), [0u64; 0]);
        }
        // Below the reserve, only the reserve's shortfall is reclaimed.
        let free = disk.measure().unwrap().free;
        disk.set_reserve(Reserve::Bytes(free.saturating_add(HUGE)));
        *disk.last_reclaim.lock() = None;
        assert!(disk.admit(HUGE).is_err());
        let [for_reserve] = requests()[..] else { panic!("expected exactly one reclaim request") };
        assert!(for_reserve < HUGE + HUGE / 2, "{for_reserve}");
    }

    #[test]
    fn report_lists_bytes_by_category() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskMonitor::new(directory.path().to_path_buf(), Reserve::Bytes(0));
        let fake = fake(7);
        disk.set_reclaimable(vec![weak(&fake)]);
        let (report, permit) = disk.report();
        assert!(report.is_empty() && permit.is_some());
        disk.refresh_report().unwrap();
        drop(permit);
        let (report, permit) = disk.report();
        assert!(report == [("pile", 7)] && permit.is_none(), "the report is still fresh");
    }

    #[test]
    fn only_one_report_refresh_runs() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskMonitor::new(directory.path().to_path_buf(), Reserve::Bytes(0));
        let (_, permit) = disk.report();
        assert!(permit.is_some());
        disk.report.lock().counted_at = None;
        assert!(disk.report().1.is_none(), "a refresh is still running");
        drop(permit);
        assert!(disk.report().1.is_some());
    }

    #[test]
    fn only_one_measurement_runs() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskMonitor::new(directory.path().to_path_buf(), Reserve::Bytes(0));
        disk.state.lock().measured_at = None;
        let (_, permit) = disk.space();
        assert!(permit.is_some());
        assert!(disk.space().1.is_none(), "a measurement is still running");
        drop(permit);
        assert!(disk.space().1.is_some());
    }

    #[test]
    fn inodes_have_a_reserve_unless_they_are_created_on_demand() {
        assert_eq!(spare_inodes(100_000, 5_001), 1);
        assert_eq!(spare_inodes(100_000, 5_000), 0);
        assert_eq!(spare_inodes(1 << 30, RESERVE_INODES_MAX + 1), 1);
        assert_eq!(spare_inodes(4_000, RESERVE_INODES_MIN), 0);
        assert_eq!(spare_inodes(600, 301), 1);
        assert_eq!(spare_inodes(0, 0), u64::MAX);
    }

    #[test]
    fn reserve_is_enforced() {
        assert_eq!(Reserve::Default.bytes_for(1000 << 30), RESERVE_BYTES_MAX);
        assert_eq!(Reserve::Default.bytes_for(10 << 30), (10 << 30) / 100 * 5);
        assert_eq!(Reserve::Default.bytes_for(1 << 30), RESERVE_BYTES_MIN, "the minimum reserve applies");
        assert_eq!(Reserve::Default.bytes_for(10_000), 5_000);
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskMonitor::new(directory.path().to_path_buf(), Reserve::Bytes(0));
        assert!(disk.admit(1).is_ok());
        let (space, _) = disk.space();
        assert!(space.free > 0 && space.total >= space.free);
        disk.set_reserve(Reserve::Bytes(u64::MAX));
        assert!(matches!(disk.admit(1), Err(WriteError::Full { reserve: u64::MAX, .. })));
        assert_eq!(disk.space().0.reserve, u64::MAX);
    }
}
