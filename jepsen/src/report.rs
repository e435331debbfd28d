//! Writes and reads the output of a run: a self-contained HTML report, and the history for external checkers.

mod edn;
mod html;
mod markup;
mod plots;
mod points;
mod published;

use std::fs;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use crate::checker::Verdict;
use crate::journal::{self, Journal};
use crate::observations::Observations;

pub(crate) use self::plots::round_step;
pub(crate) use self::published::RunSummary;

pub(crate) const PAGE: &str = "report.html";

/// Writes `report.html`, `verdicts.json`, `told.json` and `history.edn` to the run's directory. Returns the path of the
/// HTML report.
///
/// `command` is the command line that reproduces the run.
pub(crate) fn write(
    run: &Path,
    journal: &Journal,
    observations: &Observations,
    verdicts: &[Verdict],
    command: &str,
) -> Result<PathBuf, String> {
    let save = |name: &str, text: &[u8]| {
        let path = run.join(name);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok::<_, String>(path)
    };
    let json = |error: serde_json::Error| error.to_string();
    save(VERDICTS, &serde_json::to_vec_pretty(verdicts).map_err(json)?)?;
    observations.write(run)?;
    save("history.edn", edn::history(observations).as_bytes())?;
    save(PAGE, html::page(journal, observations, verdicts, command).as_bytes())
}

const VERDICTS: &str = "verdicts.json";
/// The summary of several runs, and its chart.
const PUBLISHED: &str = "fault-report.md";
const CHART: &str = "recovery.svg";

/// Reads the saved journal of a run.
pub(crate) fn read_journal(run: &Path) -> Result<Journal, String> {
    read_json(&run.join(journal::FILE))
}

/// Reads the saved verdicts of a run.
pub(crate) fn read_verdicts(run: &Path) -> Result<Vec<Verdict>, String> {
    read_json(&run.join(VERDICTS))
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, String> {
    let text = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Writes a summary of several runs to `folder`, and returns the path of its page.
pub(crate) fn publish(folder: &Path, runs: &[RunSummary]) -> Result<PathBuf, String> {
    let save = |name: &str, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok::<_, String>(path)
    };
    fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    save(CHART, published::chart(runs))?;
    save(PUBLISHED, published::page(runs, CHART))
}

#[cfg(test)]
mod unit_tests;
