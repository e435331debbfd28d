//! Selects the scenarios of `jepsen smoke`.

use clap::Args;
use tests::rotation::Rotation;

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
    #[command(flatten)]
    rotation: Rotation,
    /// Run every scenario, not only the smoke scenarios
    #[arg(long, conflicts_with_all = ["rotate", "count"])]
    all: bool,
}

impl Options {
    /// The scenarios to run, and the smoke scenarios that the rotation leaves out.
    pub(crate) fn select(&self) -> (Vec<&'static Scenario>, Vec<&'static Scenario>) {
        self.rotation.split(SCENARIOS.iter().filter(|scenario| self.all || scenario.smoke_seconds > 0).collect())
    }

    /// The minimum duration of the main phase of `scenario`.
    pub(crate) fn seconds(&self, scenario: &Scenario) -> u64 {
        self.seconds.unwrap_or(if self.all { ALL_SECONDS } else { scenario.smoke_seconds })
    }
}

#[cfg(test)]
mod test {
    use clap::FromArgMatches as _;

    use super::*;

    #[test]
    fn rotation_selects_among_the_smoke_scenarios() {
        let command = Options::augment_args(clap::Command::new("smoke"));
        let matches = command.get_matches_from(["smoke", "--rotate=7", "--count=3"]);
        let (selected, left_out) = Options::from_arg_matches(&matches).unwrap().select();
        assert_eq!(selected.len(), 3);
        assert_eq!(left_out.len(), Options::default().select().0.len() - 3);
        assert!(selected.iter().all(|scenario| scenario.smoke_seconds > 0));
    }

    #[test]
    fn all_selects_every_scenario_with_a_duration() {
        let options = Options { all: true, ..Options::default() };
        let (selected, left_out) = options.select();
        assert_eq!((selected.len(), left_out.len()), (SCENARIOS.len(), 0));
        assert!(selected.iter().all(|scenario| options.seconds(scenario) > 0));
    }
}
