//! Writes the report of a run: tables in Markdown, the plots, and the samples as CSV.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::journal::Totals;
use crate::plan::{LAYOUT, Plan};
use crate::plot;
use crate::resources::{END, GROWTH_PERCENT_MAX, MIDDLE, MINUTES_MIN, RESOURCES, Trend, Verdict, trend};
use crate::schedule::History;

const PLOTS: &str = "soak.svg";

/// `versions` are those before and after the upgrade.
pub(crate) fn write(
    directory: &Path,
    plan: Plan,
    versions: &[String; 2],
    totals: &Totals,
    history: &History,
) -> std::io::Result<()> {
    let sections = [summary(plan, versions, totals, history), operations(totals), faults(history), resources(history)];
    fs::write(directory.join("soak-report.md"), sections.join("\n"))?;
    fs::write(directory.join(PLOTS), plot::draw(history))?;
    fs::write(directory.join("samples.csv"), csv(history))
}

fn table(heading: &[&str], rows: impl IntoIterator<Item = String>) -> String {
    let mut lines = vec![heading.join(" | "), vec!["---"; heading.len()].join(" | ")];
    lines.extend(rows);
    format!("| {} |\n", lines.join(" |\n| "))
}

/// Adds thousands separators.
fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

fn machine() -> String {
    let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processors.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{cores} cores ({})", model.map_or(std::env::consts::ARCH, |(_, model)| model))
}

fn summary(plan: Plan, versions: &[String; 2], totals: &Totals, history: &History) -> String {
    let Plan { minutes, seed, reads_per_second } = plan;
    let flags = format!("--minutes {minutes} --seed {seed} --reads-per-second {reads_per_second}");
    let mut rows = vec![
        format!("Command | `cargo run --bin soak -- {flags}`"),
        format!("Machine | {} for all nodes, servers and clients", machine()),
        format!("Before the upgrade | {}", versions[0]),
        format!("After the upgrade | {}", versions[1]),
        format!(
            "Upgrade | From minute {:.1} to {:.1} of {:.1}",
            history.upgrade.start, history.upgrade.end, history.end
        ),
        format!("Faults | {}", history.faults.len()),
        format!("Checked operations | {}", grouped(totals.checked())),
        format!("Violations | {}", grouped(totals.violations.values().sum())),
    ];
    rows.extend(totals.violations.iter().map(|(subject, count)| format!("**{subject}** | {}", grouped(*count))));
    let table = table(&["Run", "Result"], rows);
    format!("# Soak report\n\nThis is the result of one run of the [soak test](testing.md#soak-test).\n\n{table}")
}

fn operations(totals: &Totals) -> String {
    let rows = totals.operations.iter().map(|(operation, counts)| {
        let cells = [counts.checked, counts.stale, counts.retryable].map(grouped);
        format!("{} | {}", operation.name(), cells.join(" | "))
    });
    format!("## Operations\n\n{}", table(&["Operation", "Checked", "Marked stale", "Retryable errors"], rows))
}

fn faults(history: &History) -> String {
    let mut counts: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    for (kind, target) in history.faults.iter().map(|(fault, _)| fault.describe()) {
        *counts.entry(kind).or_default().entry(target).or_default() += 1;
    }
    let rows = counts.iter().map(|(kind, targets)| {
        let targets = Vec::from_iter(targets.iter().map(|(target, count)| format!("{target} ({count})")));
        format!("{kind} | {}", targets.join(", "))
    });
    format!("## Faults\n\n{}", table(&["Fault", "Targets (times)"], rows))
}

fn resources(history: &History) -> String {
    let describe = |Trend { middle, end, verdict }: Trend| {
        let remark = match verdict {
            Verdict::LevelsOff => "",
            Verdict::Grows => " **grows**",
            Verdict::Restarted => " (restarted)",
            Verdict::TooShort => " (too short)",
        };
        format!("{middle:.1} → {end:.1}{remark}")
    };
    let rows = RESOURCES.iter().enumerate().map(|(index, resource)| {
        let trends = history.samples.iter().map(|samples| trend(index, samples, history.end));
        let cells = Vec::from_iter(trends.map(|trend| trend.map(describe).unwrap_or_default()));
        format!("{} | {} | {}", resource.name, resource.margin, cells.join(" | "))
    });
    let heading = Vec::from_iter(["Resource", "Margin"].into_iter().chain(LAYOUT.map(|member| member.name)));
    let [middle, end] = [MIDDLE, END].map(|part| format!("from {} to {} %", part.start(), part.end()));
    format!(
        "## Resources\n\n![The use of resources by each node over time]({PLOTS})\n\n\
         Each cell has the median {middle} of the run, and the median {end}. A resource levels off if it grows by at \
         most {GROWTH_PERCENT_MAX} % plus the margin.\nThe test decides nothing in a run of less than {MINUTES_MIN} \
         minutes, or if a restart may have hidden growth.\n\n{}",
        table(&heading, rows)
    )
}

fn csv(history: &History) -> String {
    let mut lines = vec![format!("Node,Minute,Process,{}", RESOURCES.map(|resource| resource.name).join(","))];
    for (member, samples) in LAYOUT.iter().zip(&history.samples) {
        for sample in samples {
            let values = sample.values.map(|value| format!("{value:.2}")).join(",");
            lines.push(format!("{},{:.2},{},{values}", member.name, sample.minute, sample.pid));
        }
    }
    lines.join("\n") + "\n"
}
