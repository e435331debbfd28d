//! Sizes and seeds of the test suites. The default size suits a debug build on two cores.

/// How far a node's allocated bytes may rise above idle.
pub const ABOVE_IDLE_BYTES_MAX: u64 = 64 << 20;

/// Tests add small offsets to a seed, so it is far from the small seeds that they use as constants.
const DEFAULT_SEED: u64 = 10_007;

/// The environment variable that scales sizes and rounds, in percent of the full size.
pub const VARIABLE: &str = "LONGSHORE_TEST_SCALE";

/// Returns the percentage of `full` that [`VARIABLE`] selects, but at least `small`.
pub fn scaled(small: u64, full: u64) -> u64 {
    let percent = std::env::var(VARIABLE).ok().and_then(|value| value.trim_end_matches('%').parse::<u64>().ok());
    scale_by(small, full, percent.unwrap_or(0))
}

fn scale_by(small: u64, full: u64, percent: u64) -> u64 {
    (full.saturating_mul(percent.min(100)) / 100).max(small)
}

/// Returns and prints the seed. It is the same in every run, unless `LONGSHORE_TEST_SEED` sets another.
pub fn seed(test: &str) -> u64 {
    let given = std::env::var("LONGSHORE_TEST_SEED").ok().and_then(|value| value.parse::<u64>().ok());
    let seed = given.unwrap_or(DEFAULT_SEED);
    println!("{test}: seed {seed}; repeat with LONGSHORE_TEST_SEED={seed}");
    seed
}

#[cfg(test)]
mod tests {
    use super::scale_by;

    #[test]
    fn scaled_size_is_clamped() {
        assert_eq!(scale_by(8, 200, 0), 8);
        assert_eq!(scale_by(8, 200, 50), 100);
        assert_eq!(scale_by(8, 200, 100), 200);
        assert_eq!(scale_by(8, 200, 900), 200);
        assert_eq!(scale_by(8, 200, 1), 8);
    }
}
