//! Summarizes several runs as a Markdown page with a chart of recovery times.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use tests::history::Outcome;

use crate::canary::LEADER_FAILOVER_PREFIX;
use crate::checker::display::format_count;
use crate::checker::{Verdict, VerdictStatus};
use crate::journal::{Injection, Journal, Recovery, RecoveryKind, percentile};
use crate::observations::Observations;

use super::markup::escape;

#[derive(Debug)]
pub(crate) struct RunSummary {
    scenario: String,
    /// True if the scenario uses wide-area latencies.
    is_wide: bool,
    seed: u64,
    /// Length of the main phase.
    seconds: u64,
    requests: usize,
    faults: usize,
    is_broken: bool,
    measurements: Measurements,
}

/// For each measurement, its durations in nanoseconds and its number of failures.
type Measurements = BTreeMap<String, (Vec<u64>, usize)>;

impl RunSummary {
    pub(crate) fn new(
        journal: &Journal,
        observations: &Observations,
        verdicts: &[Verdict],
        is_wide: bool,
    ) -> RunSummary {
        let mut measurements = Measurements::new();
        for recovery in &journal.recoveries {
            add(
                &mut measurements,
                &recovery.span.name,
                recovery.succeeded.then(|| recovery.span.end - recovery.span.begin),
            );
        }
        for recovery in journal.recoveries.iter().filter(|recovery| recovery.kind == RecoveryKind::LeaderFailover) {
            let fault = recovery.span.name.trim_start_matches(LEADER_FAILOVER_PREFIX);
            let name = format!("reads in healthy regions during failover: {fault}");
            failover_read_latencies(journal, observations, recovery)
                .for_each(|took| add(&mut measurements, &name, took));
        }
        RunSummary {
            scenario: journal.scenario.clone(),
            is_wide,
            seed: journal.seed,
            seconds: journal.main_seconds(),
            requests: observations.requests,
            faults: journal.faults.iter().filter(|fault| fault.outcome == Injection::Done).count(),
            is_broken: verdicts.iter().any(|verdict| matches!(verdict.status, VerdictStatus::Broken(_))),
            measurements,
        }
    }

    fn name(&self) -> String {
        format!("`{}` with seed {}", self.scenario, self.seed)
    }
}

fn add(measurements: &mut Measurements, name: &str, took: Option<u64>) {
    let (times, failures) = measurements.entry(name.to_owned()).or_default();
    match took {
        Some(took) => times.push(took),
        None => *failures += 1,
    }
}

/// Latencies in nanoseconds of the reads that started in healthy members during a leader failover. A failed read yields
/// `None`.
fn failover_read_latencies<'a>(
    journal: &'a Journal,
    observations: &'a Observations,
    recovery: &'a Recovery,
) -> impl Iterator<Item = Option<u64>> + 'a {
    let (begin, end) = (recovery.span.begin, recovery.span.end);
    let is_hit = move |member_index: usize| {
        let injected = journal.faults.iter().filter(move |fault| fault.span.begin <= end && begin <= fault.span.end);
        injected.flat_map(|fault| &fault.members).any(|member| Some(member) == observations.members.get(member_index))
    };
    let events = observations.rounds.iter().flat_map(|round| &round.events);
    events
        .filter(move |event| {
            event.request.is_read() && (begin..end).contains(&event.start) && !is_hit(event.region_index)
        })
        .map(|event| matches!(event.outcome, Outcome::Answered(_)).then(|| event.end - event.start))
}

/// One measurement across all runs, with its times sorted.
struct Row {
    name: String,
    times: Vec<u64>,
    failures: usize,
}

fn rows(runs: &[RunSummary]) -> Vec<Row> {
    let mut all: BTreeMap<(bool, &str), (Vec<u64>, usize)> = BTreeMap::new();
    for run in runs {
        for (name, (times, failures)) in &run.measurements {
            let row = all.entry((run.is_wide, name)).or_default();
            row.0.extend(times);
            row.1 += failures;
        }
    }
    let row = |((is_wide, name), (mut times, failures)): ((bool, &str), (Vec<u64>, usize))| {
        times.sort_unstable();
        Row { name: format!("{name}{}", if is_wide { " (WAN)" } else { "" }), times, failures }
    };
    all.into_iter().map(row).collect()
}

/// Formats a duration with two or three significant digits.
fn format_duration(ns: u64) -> String {
    let ms = ns as f64 / 1e6;
    if ms < 10.0 {
        format!("{ms:.1} ms")
    } else if ms < 1000.0 {
        format!("{ms:.0} ms")
    } else {
        format!("{:.1} s", ms / 1000.0)
    }
}

/// With fewer samples above it, a percentile depends on single outliers.
const SAMPLES_ABOVE_MIN: usize = 5;

/// The percentile of `sorted`, or `None` if the sample is too small for it.
fn supported_percentile(sorted: &[u64], percent: usize) -> Option<u64> {
    percentile(sorted, percent).filter(|_| sorted.len() * (100 - percent) >= 100 * SAMPLES_ABOVE_MIN)
}

/// Renders the Markdown page. `chart` is the file name of its image.
pub(crate) fn page(runs: &[RunSummary], chart: &str) -> String {
    let mut text = String::from(
        "# Longshore under faults\n\n\
         Results of the [Jepsen-style harness](../../jepsen/src/main.rs), which injects faults into real nodes.\n\
         [Testing](testing.md) describes the invariants. `jepsen publish` generates the tables.\n\n\
         ## Runs\n\n\
         | Scenarios | Duration | Requests | Faults | Scenarios with a broken invariant |\n\
         | --: | --: | --: | --: | --- |\n",
    );
    let mut line = |line: String| {
        text.push_str(&line);
        text.push('\n');
    };
    let scenarios = BTreeSet::from_iter(runs.iter().map(|run| &run.scenario)).len();
    let minutes = runs.iter().map(|run| run.seconds).sum::<u64>() / 60;
    let requests = format_count(runs.iter().map(|run| run.requests).sum());
    let faults = format_count(runs.iter().map(|run| run.faults).sum());
    let broken = Vec::from_iter(runs.iter().filter(|run| run.is_broken).map(RunSummary::name));
    let broken = if broken.is_empty() { "None".to_owned() } else { broken.join(", ") };
    line(format!("| {scenarios} | {minutes} min | {requests} | {faults} | {broken} |"));
    line(format!(
        "\n## Recovery times\n\n\
         Rows marked *WAN* have round-trip times of up to 220 ms. The other rows have 2 ms.\n\
         Read latencies cover healthy regions, from the leader fault until the first successful write.\n\
         A few reads fail with a retryable error during that time. A p50 needs 10 samples.\n\n\
         ![Recovery times on a logarithmic scale]({chart})\n\n\
         | Measurement | Count | p50 | Max | Failed |\n\
         | --- | --: | --: | --: | --: |"
    ));
    for Row { name, times, failures } in rows(runs) {
        let [p50, max] = [supported_percentile(&times, 50), times.last().copied()]
            .map(|time| time.map_or_else(|| "–".to_owned(), format_duration));
        line(format!("| {name} | {} | {p50} | {max} | {failures} |", format_count(times.len())));
    }
    text
}

/// All dimensions are pixels.
const WIDTH: f64 = 960.0;
const LEFT: f64 = 400.0;
const PLOT: f64 = WIDTH - LEFT - 30.0;
const LINE: f64 = 24.0;
/// The range of the time axis, as log10 of milliseconds.
const DECADES: (f64, f64) = (0.0, 5.0);
/// Rows with more samples are downsampled.
const DOTS_MAX: usize = 400;

/// Renders an SVG strip plot with one row per measurement and a bar at the median.
pub(crate) fn chart(runs: &[RunSummary]) -> String {
    let rows = rows(runs);
    let x = |ns: u64| {
        let share = ((ns as f64 / 1e6).max(0.001).log10() - DECADES.0) / (DECADES.1 - DECADES.0);
        LEFT + PLOT * share.clamp(0.0, 1.0)
    };
    let bottom = 10.0 + LINE * rows.len() as f64;
    let height = bottom + 26.0;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height:.0}\" \
         font-family=\"system-ui, sans-serif\" \
         font-size=\"12\">\n<rect width=\"{WIDTH}\" height=\"{height:.0}\" fill=\"#ffffff\"/>\n"
    );
    let mut add = |part: std::fmt::Arguments<'_>| writeln!(text, "{part}").expect("writing to a string never fails");
    for (ms, label) in
        [(1, "1 ms"), (10, "10 ms"), (100, "100 ms"), (1000, "1 s"), (10_000, "10 s"), (100_000, "100 s")]
    {
        let (x, below) = (x(ms * 1_000_000), bottom + 17.0);
        add(format_args!("<path d=\"M{x:.1} 8V{bottom:.1}\" stroke=\"#e3e5e6\"/>"));
        add(format_args!("<text x=\"{x:.1}\" y=\"{below:.1}\" text-anchor=\"middle\" fill=\"#66707a\">{label}</text>"));
    }
    for (number, Row { name, times, .. }) in rows.iter().enumerate() {
        let y = 10.0 + LINE * (number as f64 + 0.5);
        let (name, below) = (escape(name), y + 4.0);
        add(format_args!(
            "<text x=\"{:.0}\" y=\"{below:.1}\" text-anchor=\"end\" fill=\"#1d2328\">{name}</text>",
            LEFT - 12.0
        ));
        // Start from the end, so that downsampling keeps the maximum.
        for time in times.iter().rev().step_by(times.len().div_ceil(DOTS_MAX).max(1)) {
            let x = x(*time);
            add(format_args!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"#4f8fba\" fill-opacity=\"0.35\"/>"));
        }
        if let Some(median) = supported_percentile(times, 50) {
            let (x, top) = (x(median), y - 8.0);
            add(format_args!("<path d=\"M{x:.1} {top:.1}v16\" stroke=\"#b3321e\" stroke-width=\"2\"/>"));
        }
    }
    text.push_str("</svg>\n");
    text
}

#[cfg(test)]
mod test {
    use super::supported_percentile;

    #[test]
    fn percentile_needs_five_samples_above_it() {
        let of = |count: u64, percent| supported_percentile(&Vec::from_iter(1..=count), percent);
        assert_eq!([of(0, 50), of(9, 50), of(10, 50)], [None, None, Some(5)]);
        assert_eq!([of(499, 99), of(500, 99)], [None, Some(495)]);
    }
}
