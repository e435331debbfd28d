//! Prints the rollout's table row by row, and then the causes of its failures.

use super::probes::{NodeObservation, Observation, Samples};
use super::{Direction, Load};
use crate::report::{number, print_header};

const COLUMNS: [&str; 15] = [
    "Situation",
    "Load",
    "Failed clients",
    "Concurrent transfers",
    "Duration, s",
    "Peak memory, MiB",
    "Peak descriptors",
    "Server's CPU, s",
    "Generator's CPU, s",
    "Second tenant",
    "Health, registry port",
    "Health, metrics port",
    "Raft",
    "Origin",
    "Longest waits, s",
];
const ABSENT: &str = "–";

pub(super) struct Table {
    failures: Vec<String>,
}

impl Table {
    pub(super) fn start(layer_bytes: u64) -> Table {
        let size = domain::units::exact_size(layer_bytes);
        println!("\n## Rollout\n\nEach client transfers three layers of {size} in parallel, at 0.25 to 1 MiB/s each.");
        println!("The probes' columns show the slowest sample in milliseconds; for health, of `/healthz` / `/readyz`.");
        print_header(&COLUMNS);
        Table { failures: Vec::new() }
    }

    pub(super) fn print_row(&mut self, situation: &str, load: &Load, observation: &Observation) {
        let Observation { outcome, node, .. } = observation;
        let action = if load.direction == Direction::Pull { "machines pull" } else { "jobs push" };
        let clients = format!("{} {action}", count(load.clients as u64));
        let of_node = |cell: fn(&NodeObservation) -> String| node.as_ref().map_or(ABSENT.to_owned(), cell);
        let cells: [String; COLUMNS.len()] = [
            situation.to_owned(),
            clients.clone(),
            count(outcome.failures.clients() as u64),
            count(outcome.peak_transfers as u64),
            number(outcome.duration.as_secs_f64()),
            count(observation.peak_memory_bytes >> 20),
            count(observation.peak_descriptors),
            number(observation.server_cpu_seconds),
            number(observation.generator_cpu_seconds),
            slowest(&observation.second_tenant),
            of_node(|node| node.registry_port.each_ref().map(slowest).join(" / ")),
            of_node(|node| node.metrics_port.each_ref().map(slowest).join(" / ")),
            of_node(raft),
            origin(load, observation),
            longest_waits(observation),
        ];
        println!("| {} |", cells.join(" | "));
        for cause in causes(observation) {
            let line = format!("{situation}, {clients}: {cause}");
            eprintln!("{line}");
            self.failures.push(line);
        }
    }

    pub(super) fn print_failures(self) {
        if !self.failures.is_empty() {
            println!("\nFailures:\n\n- {}", self.failures.join("\n- "));
        }
    }
}

fn count(value: u64) -> String {
    if value < 1000 { value.to_string() } else { number(value as f64) }
}

fn longest_waits(observation: &Observation) -> String {
    let waits = observation.outcome.longest_waits.iter();
    waits.map(|(step, wait)| format!("{step} {:.1}", wait.as_secs_f64())).collect::<Vec<_>>().join(", ")
}

fn slowest(samples: &Samples) -> String {
    let milliseconds = number(samples.slowest.as_secs_f64() * 1000.0);
    match samples.errors.len() {
        0 => milliseconds,
        failed => format!("{milliseconds} (**{failed} of {} failed**)", samples.count),
    }
}

fn raft(node: &NodeObservation) -> String {
    let term = match node.new_terms {
        Some(0) => "same term".to_owned(),
        Some(terms) => format!("**term +{terms}**"),
        None => "**no status**".to_owned(),
    };
    match node.lease.errors.len() {
        0 => format!("{term}, lease kept"),
        lost => format!("{term}, **no lease in {lost} of {} samples**", node.lease.count),
    }
}

fn origin(load: &Load, observation: &Observation) -> String {
    let traffic = observation.traffic;
    let mut parts = Vec::new();
    if load.direction == Direction::Pull && traffic.downloaded_bytes > 0 {
        parts.push(format!("{} × the image", number(traffic.downloaded_bytes as f64 / load.release.bytes() as f64)));
    }
    if traffic.requests > 0 {
        parts.push(format!("{} requests", count(traffic.requests)));
    }
    if parts.is_empty() { ABSENT.to_owned() } else { parts.join(", ") }
}

/// Why clients failed, and the first error of each probe.
fn causes(observation: &Observation) -> Vec<String> {
    let mut probes = vec![("second tenant", &observation.second_tenant)];
    if let Some(node) = &observation.node {
        probes.extend(node.registry_port.iter().map(|samples| ("registry port", samples)));
        probes.extend(node.metrics_port.iter().map(|samples| ("metrics port", samples)));
        probes.push(("lease", &node.lease));
    }
    let mut causes: Vec<String> = observation.outcome.failures.to_string().lines().map(str::to_owned).collect();
    causes
        .extend(probes.into_iter().filter_map(|(name, samples)| Some(format!("{name}: {}", samples.errors.first()?))));
    causes
}
