//! Selects a rotating sample of checks that are too slow to all run for every commit.

use std::num::NonZeroUsize;

use clap::Args;

/// The `--rotate` and `--count` options.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Rotation {
    /// Run only a sample of size --count. The same key always selects the same sample
    #[arg(long, value_name = "KEY", requires = "count")]
    rotate: Option<u64>,
    /// Size of the sample that --rotate selects
    #[arg(long, value_name = "N", requires = "rotate")]
    count: Option<NonZeroUsize>,
}

impl Rotation {
    /// Returns the selected items, and those left out. Without the options, all are selected.
    pub fn split<T>(self, mut items: Vec<T>) -> (Vec<T>, Vec<T>) {
        let Some((key, count)) = self.rotate.zip(self.count).filter(|_| !items.is_empty()) else {
            return (items, Vec::new());
        };
        let total = items.len();
        let count = count.get().min(total);
        let key = usize::try_from(key % total as u64).expect("the remainder is less than a length");
        // Each key starts where the previous key ended, so that consecutive keys cover all items soonest.
        items.rotate_left(key * count % total);
        let left_out = items.split_off(count);
        (items, left_out)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{NonZeroUsize, Rotation};

    fn split(key: u64, count: usize, total: usize) -> (Vec<usize>, Vec<usize>) {
        Rotation { rotate: Some(key), count: NonZeroUsize::new(count) }.split((0..total).collect())
    }

    #[test]
    fn everything_is_selected_by_default() {
        assert_eq!(Rotation::default().split(vec![1, 2]), (vec![1, 2], vec![]));
    }

    #[test]
    fn each_item_is_selected_or_left_out() {
        for (key, count, total) in [(0, 1, 7), (7, 3, 10), (u64::MAX, 4, 133), (3, usize::MAX, 5), (3, 2, 0)] {
            let (selected, left_out) = split(key, count, total);
            assert_eq!(selected.len(), count.min(total));
            let mut all = [selected, left_out].concat();
            all.sort_unstable();
            assert_eq!(all, (0..total).collect::<Vec<_>>());
        }
    }

    #[test]
    fn consecutive_keys_cover_every_item() {
        let total = 12_usize;
        for count in 1..=total {
            let keys = (1_000..).take(total.div_ceil(count));
            let covered: BTreeSet<_> = keys.flat_map(|key| split(key, count, total).0).collect();
            assert_eq!(covered.len(), total, "--count {count}");
        }
    }
}
