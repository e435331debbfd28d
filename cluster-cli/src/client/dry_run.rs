//! `--dry-run` for any command that makes a change. The client asks the node for the plan instead of making the
//! change, prints it, and ends the command. So a command needs no code for it, and cannot write by mistake.

use std::sync::OnceLock;

use clap::{Arg, ArgAction, ArgMatches};
use domain::text::escape;
use proto::admin::Change;
use serde_json::json;

use crate::failure::{Exit, Failure};
use crate::output::{errln, outln, print_json};

const ID: &str = "plan_only";

/// Set in a dry run.
static PRINTS_JSON: OnceLock<bool> = OnceLock::new();

pub(crate) fn flag() -> Arg {
    Arg::new(ID).long("dry-run").action(ArgAction::SetTrue).help("Show what would change, without changing anything")
}

pub(crate) fn configure(matches: &ArgMatches) {
    let is_set = |id| matches!(matches.try_get_one(id), Ok(Some(true)));
    match matches.subcommand() {
        Some((_, matches)) => configure(matches),
        None if is_set(ID) => _ = PRINTS_JSON.set(is_set("json")),
        None => {}
    }
}

pub(crate) fn is_requested() -> bool {
    PRINTS_JSON.get().is_some()
}

/// Prints the plan, and returns [`Exit::DryRun`].
pub(super) fn finish(Change { changed, summary, details, warnings, deletions }: &Change) -> Result<(), Failure> {
    if PRINTS_JSON.get() == Some(&true) {
        let warnings = Vec::from_iter(warnings.iter().map(|warning| &warning.text));
        print_json(&json!({
            "dry_run": true,
            "changed": changed,
            "summary": summary,
            "details": details,
            "warnings": warnings,
            "deletions": deletions,
        }))?;
    } else {
        outln!("{}", escape(summary));
        details.iter().for_each(|line| outln!("  {}", escape(line)));
    }
    warnings.iter().for_each(|warning| errln!("warning: {}", escape(&warning.text)));
    Err(Failure::new(Exit::DryRun, "dry run: nothing was changed", ""))
}
