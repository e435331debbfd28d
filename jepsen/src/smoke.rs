//! Selects the scenarios of `jepsen smoke`.

use clap::Args;

use crate::runner::DEFAULT_SEED;
use crate::scenario::{SCENARIOS, Scenario};

/// The main phase of each scenario under `--all`, before it is extended until the run is conclusive.
const ALL_SECONDS: u64 = 25;

/// The options of `jepsen smoke`.
#[derive(Args, Debug, Default)]
pub(crate) struct Options {
    /// Seed for all random choices
    #[arg(long, default_value_t = DEFAULT_SEED)]
    pub(crate) seed: u64,
    /// Minimum duration of the faults in each scenario; a run continues until it is conclusive. Default: 40, or 25 with
    /// --all
    #[arg(long)]
    seconds: Option<u64>,
    /// Run every scenario, not only the smoke scenarios
    #[arg(long)]
    all: bool,
}

impl Options {
    /// The scenarios to run.
    pub(crate) fn select(&self) -> impl Iterator<Item = &'static Scenario> {
        SCENARIOS.iter().filter(|scenario| self.all || scenario.smoke_seconds > 0)
    }

    /// The minimum duration of the main phase of `scenario`.
    pub(crate) fn seconds(&self, scenario: &Scenario) -> u64 {
        self.seconds.unwrap_or(if self.all { ALL_SECONDS } else { scenario.smoke_seconds })
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn all_selects_every_scenario_with_a_duration() {
        let options = Options { all: true, ..Options::default() };
        assert_eq!(options.select().count(), SCENARIOS.len());
        assert!(options.select().all(|scenario| options.seconds(scenario) > 0));
    }
}
