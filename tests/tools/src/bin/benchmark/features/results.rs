//! Prints what each operation has cost at both sizes, and the operations that miss a target.

use std::time::Duration;

use crate::options::{Distance, Interface};
use crate::report::{number, print_header};

/// The large input has this many times the items of the small one.
pub(super) const GROWTH: usize = 10;
const CPU_GROWTH_MAX: f64 = 13.0;
/// Below this CPU time for the large input, the nodes' background work distorts the growth.
const CPU_NOISE: Duration = Duration::from_millis(50);
/// For the large input, at a distance.
const TIME_MAX: Duration = Duration::from_secs(5);
const MIB: f64 = 1024.0 * 1024.0;

pub(super) struct Cost {
    pub(super) time: Duration,
    /// Of all nodes and the CLI.
    pub(super) cpu: Duration,
    pub(super) log_entries: u64,
    pub(super) connections: u64,
    pub(super) node_peak_bytes: u64,
    /// Zero without a CLI.
    pub(super) cli_peak_bytes: u64,
    /// The longest push of another client. `None` at a distance, and for a short operation.
    pub(super) other_wait: Option<Duration>,
}

pub(super) enum Outcome {
    Measured(Cost),
    TimedOut(Duration),
    Failed(String),
    /// An earlier step has not finished.
    NotRun,
}

/// One step through one interface, at one size.
pub(super) struct Sample {
    pub(super) step: String,
    pub(super) interface: Interface,
    pub(super) outcome: Outcome,
}

pub(super) struct Row {
    operation: String,
    interface: Interface,
    distance: Distance,
    /// In the small input.
    items: usize,
    /// The small and the large input.
    outcomes: [Outcome; 2],
}

impl Outcome {
    fn cost(&self) -> Option<&Cost> {
        match self {
            Outcome::Measured(cost) => Some(cost),
            Outcome::TimedOut(_) | Outcome::Failed(_) | Outcome::NotRun => None,
        }
    }

    fn describe_time(&self) -> String {
        match self {
            Outcome::Measured(cost) => number(cost.time.as_secs_f64()),
            Outcome::TimedOut(limit) => format!("over {}", limit.as_secs()),
            Outcome::Failed(_) => "failed".to_owned(),
            Outcome::NotRun => "not run".to_owned(),
        }
    }
}

/// Pairs the samples of both sizes.
pub(super) fn rows(
    feature: &str,
    distance: Distance,
    items: usize,
    small: Vec<Sample>,
    large: Vec<Sample>,
) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for (size, samples) in [small, large].into_iter().enumerate() {
        for Sample { step, interface, outcome } in samples {
            let operation = format!("`{feature}`: {step}");
            let found = rows.iter().position(|row| row.operation == operation && row.interface == interface);
            let position = found.unwrap_or(rows.len());
            if found.is_none() {
                rows.push(Row { operation, interface, distance, items, outcomes: [Outcome::NotRun, Outcome::NotRun] });
            }
            rows[position].outcomes[size] = outcome;
        }
    }
    rows
}

pub(super) fn print_heading(distance: Distance) {
    match distance {
        Distance::Near => println!("\n## Features, on one node"),
        Distance::Far => println!("\n## Features, 150 ms away"),
    }
    println!("\nEach cell has the small input, and then the tenfold one.");
    print_header(&[
        "Operation",
        "Interface",
        "Items",
        "Time, s",
        "CPU time, ms",
        "CPU growth",
        "Log entries",
        "Connections",
        "Node's peak, MiB",
        "CLI's peak, MiB",
        "Another client's push, ms",
    ]);
}

impl Row {
    pub(super) fn print(&self) {
        let mebibytes = |bytes: u64| if bytes == 0 { "–".to_owned() } else { format!("{:.0}", bytes as f64 / MIB) };
        let cells = [
            self.operation.clone(),
            self.interface.to_string(),
            format!("{}; {}", self.items, self.items * GROWTH),
            self.times(),
            self.both(|cost| number(cost.cpu.as_secs_f64() * 1e3)),
            self.cpu_growth().map_or("–".to_owned(), |growth| format!("{} ×", number(growth))),
            self.both(|cost| cost.log_entries.to_string()),
            self.both(|cost| cost.connections.to_string()),
            self.both(|cost| mebibytes(cost.node_peak_bytes)),
            self.both(|cost| mebibytes(cost.cli_peak_bytes)),
            self.both(|cost| cost.other_wait.map_or("–".to_owned(), |wait| number(wait.as_secs_f64() * 1e3))),
        ];
        println!("| {} |", cells.join(" | "));
    }

    fn times(&self) -> String {
        self.outcomes.each_ref().map(Outcome::describe_time).join("; ")
    }

    fn both(&self, describe: impl Fn(&Cost) -> String) -> String {
        self.outcomes.each_ref().map(|outcome| outcome.cost().map_or("–".to_owned(), &describe)).join("; ")
    }

    fn cpu_growth(&self) -> Option<f64> {
        let [small, large] = &self.outcomes;
        Some(large.cost()?.cpu.as_secs_f64() / small.cost()?.cpu.as_secs_f64())
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Failed(error) => {
                Some(format!("{}, {}, {}: {error}", self.operation, self.interface, self.distance))
            }
            Outcome::Measured(_) | Outcome::TimedOut(_) | Outcome::NotRun => None,
        })
    }

    /// The factor by which the row misses its worse target, and its figure. `None` if it meets both.
    fn gap(&self) -> Option<(f64, String)> {
        if self.outcomes.iter().any(|outcome| matches!(outcome, Outcome::TimedOut(_))) {
            return Some((f64::INFINITY, format!("{} s", self.times())));
        }
        let large = self.outcomes[1].cost()?;
        let growth = self.cpu_growth().filter(|_| large.cpu >= CPU_NOISE);
        let of_cpu = growth.map(|growth| (growth / CPU_GROWTH_MAX, format!("{} × the CPU time", number(growth))));
        let of_time = (self.distance == Distance::Far)
            .then(|| (large.time.as_secs_f64() / TIME_MAX.as_secs_f64(), format!("{} s", self.times())));
        of_cpu.into_iter().chain(of_time).filter(|(factor, _)| *factor > 1.0).max_by(|a, b| a.0.total_cmp(&b.0))
    }
}

pub(super) fn print_gaps(rows: &[Row]) {
    let mut gaps = Vec::from_iter(rows.iter().filter_map(|row| Some((row.gap()?, row))));
    gaps.sort_by(|((a, _), _), ((b, _), _)| b.total_cmp(a));
    println!("\n## Features that miss a target\n");
    println!("The tenfold input may take {CPU_GROWTH_MAX} × the CPU time, and {TIME_MAX:?} at a distance.");
    println!("{} of {} rows miss that. The worst come first.", gaps.len(), rows.len());
    print_header(&["Operation", "Interface", "Distance", "Result"]);
    for ((_, figure), row) in gaps {
        println!("| {} | {} | {} | {figure} |", row.operation, row.interface, row.distance);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_gap(distance: Distance, cpu_ms: [u64; 2], seconds: u64) -> bool {
        let [small, large] = cpu_ms.map(|cpu_ms| {
            let cost = Cost {
                time: Duration::from_secs(seconds),
                cpu: Duration::from_millis(cpu_ms),
                log_entries: 0,
                connections: 0,
                node_peak_bytes: 0,
                cli_peak_bytes: 0,
                other_wait: None,
            };
            vec![Sample { step: "List".to_owned(), interface: Interface::Api, outcome: Outcome::Measured(cost) }]
        });
        let paired = rows("tags", distance, 10, small, large);
        assert_eq!(paired.len(), 1);
        paired[0].gap().is_some()
    }

    #[test]
    fn cpu_time_is_a_gap_if_it_outgrows_the_input_and_the_noise() {
        assert!(is_gap(Distance::Near, [10, 140], 1));
        assert!(!is_gap(Distance::Near, [10, 120], 1));
        assert!(!is_gap(Distance::Near, [1, 20], 1));
    }

    #[test]
    fn time_is_a_gap_only_at_a_distance() {
        assert!(is_gap(Distance::Far, [10, 10], 6));
        assert!(!is_gap(Distance::Near, [10, 10], 6));
    }
}
