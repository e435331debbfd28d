//! Samples a node's use of resources, and decides whether it levels off.

use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tests::cluster::Region;
use tests::process::open_descriptors;

const MIB: f64 = 1024.0 * 1024.0;
/// The audit log and the histories of tags reach their limits after about 35 minutes, which must be before `MIDDLE`.
pub(crate) const MINUTES_MIN: f64 = 75.0;
/// The parts of a run that are compared, in percent.
pub(crate) const MIDDLE: RangeInclusive<f64> = 50.0..=70.0;
pub(crate) const END: RangeInclusive<f64> = 80.0..=100.0;
pub(crate) const GROWTH_PERCENT_MAX: f64 = 10.0;

pub(crate) struct Resource {
    pub(crate) name: &'static str,
    /// Growth that is allowed in addition to `GROWTH_PERCENT_MAX`, because small values fluctuate by more than that.
    pub(crate) margin: f64,
    is_freed_by_restart: bool,
}

/// In the order of [`Sample::values`].
pub(crate) const RESOURCES: [Resource; 5] = [
    Resource { name: "Memory without code (MiB)", margin: 4.0, is_freed_by_restart: true },
    Resource { name: "File descriptors", margin: 8.0, is_freed_by_restart: true },
    Resource { name: "Threads", margin: 4.0, is_freed_by_restart: true },
    Resource { name: "Metadata on disk (MiB)", margin: 4.0, is_freed_by_restart: false },
    Resource { name: "Staging space (MiB)", margin: 2.0, is_freed_by_restart: false },
];

pub(crate) struct Sample {
    pub(crate) minute: f64,
    pub(crate) pid: u32,
    pub(crate) values: [f64; RESOURCES.len()],
}

impl Sample {
    /// The node must be running.
    pub(crate) fn take(region: &Region, minute: f64) -> Sample {
        let pid = region.process().id();
        let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        // The kernel drops and reloads the program's code as it likes, which could hide a leak.
        let memory = region.process().resident().saturating_sub(region.process().resident_code());
        let values = [
            memory as f64 / MIB,
            open_descriptors(pid) as f64,
            threads as f64,
            allocated_bytes(&region.data()) as f64 / MIB,
            allocated_bytes(&region.data().join("blobs/staging")) as f64 / MIB,
        ];
        Sample { minute, pid, values }
    }
}

/// The disk space of the files under `directory`, without a blob store in it.
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().filter(|entry| entry.file_name() != "blobs");
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        // The node has just deleted it.
        Err(_) => 0,
    };
    entries.map(size).sum()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    LevelsOff,
    Grows,
    /// A restart may have hidden growth.
    Restarted,
    TooShort,
}

/// The medians of `MIDDLE` and `END`. Faults and large uploads cause peaks, which a median ignores.
pub(crate) struct Trend {
    pub(crate) middle: f64,
    pub(crate) end: f64,
    pub(crate) verdict: Verdict,
}

/// The trend of `RESOURCES[resource]` in one node's samples of a run. `None` if the node did not run in both parts.
pub(crate) fn trend(resource: usize, samples: &[Sample], minutes: f64) -> Option<Trend> {
    let within = |part: RangeInclusive<f64>| {
        Vec::from_iter(samples.iter().filter(|sample| part.contains(&(100.0 * sample.minute / minutes))))
    };
    let median = |samples: &[&Sample]| {
        let mut values = Vec::from_iter(samples.iter().map(|sample| sample.values[resource]));
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    };
    let earlier = within(MIDDLE);
    let later = within(END);
    let middle = median(&earlier)?;
    let end = median(&later)?;
    let has_restarted = earlier.first()?.pid != later.last()?.pid;
    let verdict = if minutes < MINUTES_MIN {
        Verdict::TooShort
    } else if has_restarted && RESOURCES[resource].is_freed_by_restart {
        Verdict::Restarted
    } else if end > middle * (1.0 + GROWTH_PERCENT_MAX / 100.0) + RESOURCES[resource].margin {
        Verdict::Grows
    } else {
        Verdict::LevelsOff
    };
    Some(Trend { middle, end, verdict })
}

#[cfg(test)]
mod unit_tests {
    use super::{Sample, Verdict, trend};

    const MEMORY: usize = 0;
    const METADATA: usize = 3;

    /// One sample a minute, from a function of the minute.
    fn samples(minutes: u32, value: impl Fn(u32) -> u32) -> Vec<Sample> {
        let sample = |minute: u32| Sample { minute: f64::from(minute), pid: 1, values: [f64::from(value(minute)); 5] };
        (0..minutes).map(sample).collect()
    }

    fn verdict(resource: usize, samples: &[Sample]) -> Option<Verdict> {
        trend(resource, samples, samples.len() as f64).map(|trend| trend.verdict)
    }

    #[test]
    fn warm_up_sawtooth_and_peaks_level_off() {
        let warm_up = samples(90, |minute| 5 * minute.min(40));
        let sawtooth = samples(90, |minute| 50 + 10 * (minute % 6));
        let late_peak = samples(90, |minute| if minute > 85 { 900 } else { 50 });
        for samples in [warm_up, sawtooth, late_peak] {
            assert_eq!(verdict(MEMORY, &samples), Some(Verdict::LevelsOff));
        }
    }

    #[test]
    fn steady_growth_is_found_despite_an_earlier_peak() {
        let leak = samples(90, |minute| if minute == 50 { 900 } else { 60 + minute });
        assert_eq!(verdict(MEMORY, &leak), Some(Verdict::Grows));
    }

    #[test]
    fn restart_hides_a_leak_of_memory_but_not_of_disk_space() {
        let mut leak = samples(90, |minute| 60 + minute);
        leak[..20].iter_mut().for_each(|sample| sample.pid = 2);
        assert_eq!(verdict(MEMORY, &leak), Some(Verdict::Grows));
        leak[70..].iter_mut().for_each(|sample| sample.pid = 3);
        assert_eq!(verdict(MEMORY, &leak), Some(Verdict::Restarted));
        assert_eq!(verdict(METADATA, &leak), Some(Verdict::Grows));
    }

    #[test]
    fn short_run_decides_nothing() {
        assert_eq!(verdict(MEMORY, &samples(30, |minute| 10 * minute)), Some(Verdict::TooShort));
        assert_eq!(verdict(MEMORY, &[]), None);
    }
}
