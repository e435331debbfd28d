//! Splits a blob into the parts of a multipart upload. No I/O.
//!
//! An object has at most 10,000 parts, and parts are sent while the blob arrives. If its size is not announced, later
//! parts are longer. A store that requires equal parts then gets those of the largest blob.

use std::ops::Range;

use domain::limits::BLOB_BYTES_MAX;
use serde::{Deserialize, Serialize};

pub(super) const MIB: u64 = 1024 * 1024;
pub(super) const PART_BYTES_MIN: u64 = 8 * MIB;
const PARTS_MAX: u64 = 10_000;
/// The first three runs cover 203 GiB.
const GROWING: [Run; 4] = [
    Run { count: 2000, bytes: PART_BYTES_MIN },
    Run { count: 2000, bytes: 24 * MIB },
    Run { count: 3000, bytes: 48 * MIB },
    Run { count: 3000, bytes: 281 * MIB },
];

/// Consecutive parts of one length.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Run {
    count: u64,
    bytes: u64,
}

/// The lengths of the parts of one upload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PartPlan(Vec<Run>);

impl PartPlan {
    pub(super) fn new(size: Option<u64>, allows_unequal: bool) -> PartPlan {
        if size.is_none() && allows_unequal {
            return PartPlan(GROWING.to_vec());
        }
        let bytes = size.unwrap_or(BLOB_BYTES_MAX).div_ceil(PARTS_MAX).next_multiple_of(MIB).max(PART_BYTES_MIN);
        PartPlan(vec![Run { count: PARTS_MAX, bytes }])
    }

    /// The bytes of a full part, numbered from 0. Empty beyond the plan.
    pub(super) fn range(&self, number: usize) -> Range<u64> {
        let mut number = number as u64;
        let mut start = 0;
        for Run { count, bytes } in &self.0 {
            if number < *count {
                return start + number * bytes..start + (number + 1) * bytes;
            }
            number -= count;
            start += count * bytes;
        }
        start..start
    }

    pub(super) fn capacity(&self) -> u64 {
        self.range(usize::MAX).end
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;

    use super::*;

    #[test]
    fn parts_fit_every_provider_up_to_the_largest_blob() {
        let sizes = [None, Some(17 * MIB), Some((200 << 30) + 1), Some(BLOB_BYTES_MAX)];
        for (size, allows_unequal) in sizes.into_iter().cartesian_product([false, true]) {
            let plan = PartPlan::new(size, allows_unequal);
            let parts = Vec::from_iter((0..10_000).map(|number| plan.range(number)));
            assert!(plan.range(10_000).is_empty() && plan.capacity() >= size.unwrap_or(BLOB_BYTES_MAX));
            assert!(parts[0].start == 0 && parts.windows(2).all(|pair| pair[0].end == pair[1].start));
            let mut lengths = parts.iter().map(|part| part.end - part.start);
            // The minimum is that of S3 and Google, and the maximum that of Azure.
            assert!(lengths.clone().all(|length| (5 * MIB..=4000 * MIB).contains(&length) && length % MIB == 0));
            assert!(allows_unequal || lengths.all_equal());
        }
    }
}
