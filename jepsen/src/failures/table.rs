//! The layouts, the failures, and the service that the production checklist promises during each.

use clap::ValueEnum;

use crate::regions::Path;
use crate::scenario::Scenario;

/// The member that fails. It leads the cluster, which is the worst case.
pub(super) const VICTIM: usize = 0;
/// The member at which the client pushes. In no layout is it the witness.
pub(super) const ORIGIN: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Layout {
    /// One region in three availability zones
    Zones,
    /// Three regions with one node each
    ThreeRegions,
    /// Two regions and a witness
    Witness,
    /// Four regions
    FourRegions,
}

impl Layout {
    pub(super) fn scenario(self, failure: Failure) -> Scenario {
        let regions = match self {
            Layout::Zones => Scenario { members_per_region: 3, ..Scenario::wide_area(1) },
            Layout::ThreeRegions | Layout::Witness => Scenario::wide_area(3),
            Layout::FourRegions => Scenario::wide_area(4),
        };
        Scenario { has_buckets: failure == Failure::BucketFails, ..regions }
    }

    pub(super) fn path(self) -> Path {
        let round_trip_ms = if self == Layout::Zones { 2 } else { 80 };
        Path::new(100, round_trip_ms, 0.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Failure {
    /// A node is killed
    Killed,
    /// A node is frozen
    Frozen,
    /// A node restarts far behind the others
    FarBehind,
    /// A node is destroyed, and its replacement is backfilling
    Replaced,
    /// The link between two nodes is broken in both directions
    Link,
    /// The link between two nodes is broken in one direction
    OneWayLink,
    /// A node's blob disk fails
    DiskFails,
    /// A node cannot reach its bucket
    BucketFails,
    /// A node's blob disk is full
    DiskFull,
}

/// What the affected node must still do. All other nodes, except a witness, must take pushes and pulls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    Nothing,
    Pulls,
    Everything,
}

impl Failure {
    pub(super) fn service(self) -> Service {
        match self {
            Failure::Killed | Failure::Frozen | Failure::Replaced | Failure::DiskFails | Failure::BucketFails => {
                Service::Nothing
            }
            Failure::DiskFull => Service::Pulls,
            Failure::FarBehind | Failure::Link | Failure::OneWayLink => Service::Everything,
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn description(value: &impl ValueEnum) -> String {
        value.to_possible_value().unwrap().get_help().unwrap().to_string()
    }

    fn row(failure: &Failure) -> String {
        let (pushes, pulls) = match failure.service() {
            Service::Nothing => ("At the other nodes", "At the other nodes"),
            Service::Pulls => ("At the other nodes", "At every node"),
            Service::Everything => ("At every node", "At every node"),
        };
        format!("| {} | {pushes} | {pulls} |\n", description(failure))
    }

    #[test]
    fn checklist_promises_exactly_what_is_tested() {
        let page = include_str!("../../../docs/operating/production-checklist.md");
        let rows: String = Failure::value_variants().iter().map(row).collect();
        let table = format!("\n| Failure | Pushes work | Pulls work |\n| --- | --- | --- |\n{rows}\n");
        assert!(page.contains(&table), "the checklist needs this table:\n{table}");

        let section = page.split("\n## ").find(|section| section.starts_with("Choose a layout")).unwrap();
        let listed = section.lines().filter_map(|line| Some(line.strip_prefix("**")?.split_once("**")?.0));
        let tested = Layout::value_variants().iter().map(description);
        assert_eq!(Vec::from_iter(listed), Vec::from_iter(tested));
    }
}
