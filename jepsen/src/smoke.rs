//! Selects the scenarios of `jepsen smoke`.

use std::num::NonZeroUsize;

use clap::Args;

use crate::scenario::{SCENARIOS, Scenario};

/// The main phase of each scenario under `--all`, before it is extended until the run is conclusive.
const ALL_SECONDS: u64 = 25;

/// The options of `jepsen smoke`.
#[derive(Args, Debug, Default)]
pub(crate) struct Options {
    /// Seed for all random choices. Default: the process id
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Minimum duration of the faults in each scenario; a run continues until it is conclusive. Default: 40, or 25 with
    /// --all
    #[arg(long)]
    seconds: Option<u64>,
    /// Run only --count of the smoke scenarios. The same key always selects the same scenarios
    #[arg(long, value_name = "KEY", requires = "count")]
    rotate: Option<u64>,
    /// Number of scenarios that --rotate selects
    #[arg(long, value_name = "N", requires = "rotate")]
    count: Option<NonZeroUsize>,
    /// Run every scenario, not only the smoke scenarios
    #[arg(long, conflicts_with_all = ["rotate", "count"])]
    all: bool,
}

impl Options {
    /// The scenarios to run, and the smoke scenarios that the rotation leaves out.
    pub(crate) fn select(&self) -> (Vec<&'static Scenario>, Vec<&'static Scenario>) {
        let mut selected: Vec<_> = SCENARIOS.iter().filter(|scenario| self.all || scenario.smoke_seconds > 0).collect();
        let Some((key, count)) = self.rotate.zip(self.count) else { return (selected, Vec::new()) };
        let total = selected.len();
        let count = count.get().min(total);
        let key = usize::try_from(key % total as u64).expect("the remainder is less than a length");
        // Each key starts where the previous key ended, so that consecutive keys cover all scenarios soonest.
        selected.rotate_left(key * count % total);
        let left_out = selected.split_off(count);
        (selected, left_out)
    }

    /// The minimum duration of the main phase of `scenario`.
    pub(crate) fn seconds(&self, scenario: &Scenario) -> u64 {
        self.seconds.unwrap_or(if self.all { ALL_SECONDS } else { scenario.smoke_seconds })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(scenarios: &[&Scenario]) -> BTreeSet<&'static str> {
        scenarios.iter().map(|scenario| scenario.name).collect()
    }

    fn rotate(key: u64, count: usize) -> (Vec<&'static Scenario>, Vec<&'static Scenario>) {
        Options { rotate: Some(key), count: NonZeroUsize::new(count), ..Options::default() }.select()
    }

    #[test]
    fn rotation_selects_or_leaves_out_each_smoke_scenario() {
        let smoke = names(&Options::default().select().0);
        for (key, count) in [(0, 1), (7, 3), (u64::MAX, 4), (3, usize::MAX)] {
            let (selected, left_out) = rotate(key, count);
            assert_eq!(selected.len(), count.min(smoke.len()));
            assert_eq!(selected.len() + left_out.len(), smoke.len());
            assert_eq!(names(&[selected, left_out].concat()), smoke);
        }
    }

    #[test]
    fn consecutive_keys_cover_every_smoke_scenario() {
        let smoke = names(&Options::default().select().0);
        for count in 1..=smoke.len() {
            let keys = (1_000..).take(smoke.len().div_ceil(count));
            let covered: Vec<_> = keys.flat_map(|key| rotate(key, count).0).collect();
            assert_eq!(names(&covered), smoke, "--count {count}");
        }
    }

    #[test]
    fn all_selects_every_scenario_with_a_duration() {
        let options = Options { all: true, ..Options::default() };
        let (selected, left_out) = options.select();
        assert_eq!((selected.len(), left_out.len()), (SCENARIOS.len(), 0));
        assert!(selected.iter().all(|scenario| options.seconds(scenario) > 0));
    }
}
