//! Splits a blob into the parts of a multipart upload. No I/O.
//!
//! Parts are sent before the blob's size is known, and an object has at most 10,000 of them. So later parts are longer,
//! and some part numbers stay free for whatever remains at the end. If a store requires equal parts, their length
//! is derived from the announced size.

use std::ops::Range;

pub(super) const MIB: u64 = 1024 * 1024;
const PART_BYTES_MIN: u64 = 8 * MIB;
const PARTS_MAX: u64 = 10_000;
/// Runs of growing parts, which cover 195 GiB. The longest part still fits the memory limit for sending.
const GROWING: [Run; 3] = [
    Run { count: 1000, bytes: PART_BYTES_MIN },
    Run { count: 4000, bytes: 24 * MIB },
    Run { count: 2000, bytes: 48 * MIB },
];

/// Consecutive parts of one length.
#[derive(Clone, Copy, Debug)]
struct Run {
    count: u64,
    bytes: u64,
}

impl Run {
    fn covering(size: u64, count: u64) -> Run {
        Run { count, bytes: size.div_ceil(count).next_multiple_of(MIB).max(PART_BYTES_MIN) }
    }
}

/// The lengths of the parts of one upload.
#[derive(Clone, Debug)]
pub(super) struct PartPlan(Vec<Run>);

impl PartPlan {
    /// Equal parts for a blob of at most `size` bytes.
    pub(super) fn equal(size: u64) -> PartPlan {
        PartPlan(vec![Run::covering(size, PARTS_MAX)])
    }

    /// Parts for a blob that is still arriving, and has at least `announced` bytes.
    pub(super) fn ahead(announced: u64, allows_unequal: bool) -> PartPlan {
        // A client can announce any size, and a part is held in memory.
        let announced = announced.min(PARTS_MAX * GROWING[2].bytes);
        if allows_unequal { PartPlan(GROWING.to_vec()) } else { PartPlan::equal(announced) }
    }

    /// The bytes of a full part, numbered from 0. None beyond the plan.
    pub(super) fn range(&self, mut number: u64) -> Option<Range<u64>> {
        let mut start = 0;
        for Run { count, bytes } in &self.0 {
            if number < *count {
                return Some(start + number * bytes..start + (number + 1) * bytes);
            }
            number -= count;
            start += count * bytes;
        }
        None
    }

    /// All parts of a blob of `size` bytes. They begin with the planned ones, unless those leave no part number for the
    /// rest.
    pub(super) fn finish(&self, size: u64) -> Vec<Range<u64>> {
        let rest = size.saturating_sub(self.0.iter().map(|run| run.count * run.bytes).sum());
        let plan = match PARTS_MAX - self.0.iter().map(|run| run.count).sum::<u64>() {
            _ if rest == 0 => self.clone(),
            0 => PartPlan::equal(size),
            free => PartPlan([self.0.as_slice(), &[Run::covering(rest, free)]].concat()),
        };
        let parts = (0..).map_while(|number| plan.range(number)).take_while(|part| part.start < size);
        parts.map(|part| part.start..part.end.min(size)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1024 * MIB;
    const SIZES: [u64; 5] =
        [17 * MIB, PARTS_MAX * PART_BYTES_MIN, PARTS_MAX * PART_BYTES_MIN + 1, 100 * GIB, 400 * GIB];

    /// Checks the limits of S3, and returns whether every part that can be sent ahead is used.
    fn keeps_sent_parts(plan: &PartPlan, size: u64) -> bool {
        let parts = plan.finish(size);
        assert!(parts.len() as u64 <= PARTS_MAX);
        assert_eq!((parts[0].start, parts[parts.len() - 1].end), (0, size));
        for pair in parts.windows(2) {
            assert!(pair[0].end == pair[1].start && (5 * MIB..=5 * GIB).contains(&(pair[0].end - pair[0].start)));
        }
        let sent: Vec<_> = (0..).map_while(|number| plan.range(number)).filter(|part| part.end < size).collect();
        !sent.is_empty() && parts.starts_with(&sent)
    }

    #[test]
    fn blob_of_unknown_size_is_sent_once() {
        for size in SIZES.into_iter().chain([5 * 1024 * GIB]) {
            assert!(keeps_sent_parts(&PartPlan::ahead(0, true), size), "{size}");
        }
    }

    #[test]
    fn blob_of_announced_size_is_sent_once_in_equal_parts() {
        for size in SIZES {
            let plan = PartPlan::ahead(size, false);
            assert!(keeps_sent_parts(&plan, size), "{size}");
            let parts = plan.finish(size);
            assert!(parts.iter().rev().skip(1).all(|part| part.end - part.start == parts[0].end));
        }
    }

    #[test]
    fn blob_that_outgrows_equal_parts_gets_longer_ones() {
        assert!(!keeps_sent_parts(&PartPlan::ahead(0, false), 100 * GIB));
    }

    #[test]
    fn announced_size_cannot_exhaust_memory() {
        assert_eq!(PartPlan::ahead(u64::MAX, false).range(0), Some(0..48 * MIB));
    }
}
