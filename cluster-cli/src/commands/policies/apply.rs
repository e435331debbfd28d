//! `apply`: makes the cluster's settings match a file, or exports them. See [`kinds`] for the kinds of entry.

mod diff;
mod document;
mod effects;
mod execute;
mod export;
mod fields;
mod file;
mod kinds;
mod plan;
mod resource;
mod review;
mod rpc;
mod steps;
mod team;
mod values;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use domain::encoding;
use domain::text::escape;
use proto::admin::{PreviewChangeResponse, Risk};
use serde::Serialize;

use self::effects::Effect;
use self::file::SettingsFile;
use self::kinds::Names;
use self::plan::{Plan, Status};
use self::review::Reviewer;
use self::values::Environment;
use crate::client::consent;
use crate::commands::listing::require_current;
use crate::commands::policies::policy::placement::render_scan;
use crate::commands::policies::preview::{self, Review};
use crate::failure::describe_io_error;
use crate::output::{errln, out, outln, print_json, shell_word, should_use_colour, units, warn};
use crate::{CommonArgs, Exit, Failure};

// The types that every kind of entry uses.
use self::document::{Problem, Table};
use self::fields::Fields;
use self::resource::{Entries, ResourceId, Section};
use self::steps::{Phase, Request, Step};

/// Above the export of a cluster that has as many accounts, groups and grants as it can.
const FILE_KIB_MAX: u64 = 128 * 1024;
/// For a secret or CA bundle that the file refers to.
const REFERENCED_FILE_KIB_MAX: u64 = 1024;
const PROBLEMS_LISTED_MAX: usize = 50;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli apply --export > settings.toml
  cluster-cli apply -f settings.toml --dry-run
  cluster-cli apply -f settings.toml --prune
  cluster-cli apply -f settings.toml --prune --check      detect drift

The whole file is validated before anything changes. See docs/reference/settings-file.md for its format.")]
pub(crate) struct Apply {
    /// TOML or JSON file with the settings, or - for standard input
    #[arg(short, long, value_name = "FILE", required_unless_present = "export")]
    file: Option<PathBuf>,
    #[command(flatten)]
    review: Review,
    /// Like --dry-run, but exit with code 5 if there is anything to change
    #[arg(long)]
    check: bool,
    /// Delete what the file does not declare. Affects only the kinds of entry that the file has
    #[arg(long)]
    prune: bool,
    /// Also apply the entries that the other party, a team or the operators, has changed or deleted. With --prune, the
    /// operators also delete the grants that teams have added
    #[arg(long, conflicts_with = "export")]
    take_over: bool,
    /// Print the secrets that this run generates for robots and webhooks
    #[arg(long)]
    show_secrets: bool,
    /// Print the current settings in the format of the file, without secrets
    #[arg(long, conflicts_with_all = ["file", "dry_run", "check", "prune", "show_secrets"])]
    export: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Default, Serialize)]
struct Report {
    dry_run: bool,
    #[serde(flatten)]
    plan: Plan,
    effects: Vec<Effect>,
    /// The caller's role does not permit the comparison.
    #[serde(skip)]
    has_uncompared_secrets: bool,
    /// The combined result of all changes to policies and upstreams.
    preview: PreviewChangeResponse,
    /// The effects of all changes that need consent.
    risks: Vec<Risk>,
    /// The highest revision of the requests that succeeded.
    revision: Option<u64>,
    /// By the name of each new webhook. `None` without `--show-secrets`.
    signing_secrets: BTreeMap<String, Option<String>>,
    /// By the name of each robot whose secret was generated. `None` without `--show-secrets`.
    robot_secrets: BTreeMap<String, Option<String>>,
}

pub(crate) async fn run(options: Apply) -> Result<(), Failure> {
    let Some(path) = &options.file else { return print_export(&options).await };
    let file = read_file(path)?;
    let is_needed = |section: &Section| file.sections.contains(section.name);
    let mut cluster = rpc::read_cluster(&options.common.endpoints, &file.teams, is_needed).await?;
    let endpoints = options.common.endpoints.clone().quiet();
    rpc::read_owners(&endpoints, &file.teams, &mut cluster.settings).await?;
    require_current(&endpoints).await?;
    let problems = team::problems(&file, &cluster.settings);
    if !problems.is_empty() {
        return Err(invalid_file(path, problems));
    }
    if cluster.settings.is_team {
        team::confine(&mut cluster.settings, Some(&file));
    }
    if options.take_over {
        plan::take_over(&mut cluster.settings, &file);
    }
    let dry_run = options.review.dry_run || options.check;
    let reviewer = Reviewer::new(&endpoints, &file, dry_run).await?;
    let mut report = reviewer.review(&mut cluster, options.prune).await?;
    if !report.plan.problems.is_empty() {
        return Err(invalid_file(path, report.plan.problems));
    }
    if !options.common.output.json {
        print_plan(&report);
    }
    if !dry_run && consent::obtain(&report.risks)? {
        for request in report.plan.previews.iter().filter(|request| request.policies.len() > 1) {
            preview::confirm_again(&endpoints, request).await?;
        }
    }
    let result = if dry_run { Ok(()) } else { execute::run(&endpoints, options.show_secrets, &mut report).await };
    if options.common.output.json {
        print_json(&report)?;
    } else {
        print_outcome(&report);
    }
    if options.check && plan::has_drift(&report.plan, &cluster.settings) {
        let message = format!("the cluster differs from {}", source_name(path));
        return Err(Failure::new(Exit::Drift, message, "update the file, or run this command without --check"));
    }
    if options.check && report.has_uncompared_secrets {
        let message = "the check is incomplete, because comparing the file's secrets needs the role `operate`";
        return Err(Failure::failed(message, "run it with that role, or check a file without secrets"));
    }
    result
}

async fn print_export(options: &Apply) -> Result<(), Failure> {
    let mut settings = rpc::read_cluster(&options.common.endpoints, &Names::new(), |_| true).await?.settings;
    rpc::read_owners(&options.common.endpoints, &Names::new(), &mut settings).await?;
    if settings.is_team {
        team::confine(&mut settings, None);
    }
    if options.common.output.json {
        export::notes(&settings).iter().for_each(|note| errln!("note: {}", escape(note)));
        print_json(&export::to_json(&settings))?;
    } else {
        out!("{}", export::to_toml(&settings));
    }
    require_current(&options.common.endpoints).await
}

fn source_name(path: &Path) -> String {
    if path == "-" { "<stdin>".to_owned() } else { path.display().to_string() }
}

fn read_file(path: &Path) -> Result<SettingsFile, Failure> {
    let text = if path == "-" {
        let _pause = spinner::pause_for_input();
        encoding::read_text(std::io::stdin(), FILE_KIB_MAX)
    } else {
        File::open(path).and_then(|file| encoding::read_text(file, FILE_KIB_MAX))
    };
    let text = text.map_err(|error| {
        let hint = "pass a TOML or JSON file; `cluster-cli apply --export` prints one";
        Failure::usage(format!("cannot read {}: {}", source_name(path), describe_io_error(&error)), hint)
    })?;
    let read_referenced = |name: &str| {
        let file = File::open(path.with_file_name(name));
        let text = file.and_then(|file| encoding::read_text(file, REFERENCED_FILE_KIB_MAX));
        let hint = "a relative path starts at the settings file";
        text.map_err(|error| format!("cannot read this file: {}; {hint}", describe_io_error(&error)))
    };
    let environment = Environment { variable: &|name| std::env::var(name).ok(), read_file: &read_referenced };
    file::parse(&text, &environment).map_err(|problems| invalid_file(path, problems))
}

fn invalid_file(path: &Path, mut problems: Vec<Problem>) -> Failure {
    problems.sort();
    problems.dedup();
    let name = source_name(path);
    let describe = |Problem { line, message }: &Problem| match line {
        0 => format!("not in the file: {}", escape(message)),
        _ => format!("{name}:{line}: {}", escape(message)),
    };
    let message = format!("{name} has {}; nothing was changed", units::count(problems.len() as u64, "problem"));
    Failure::usage(message, "correct the file; see docs/reference/settings-file.md")
        .with_details(problems.iter().take(PROBLEMS_LISTED_MAX).map(describe).collect())
}

fn print_plan(Report { plan, preview, .. }: &Report) {
    let colour = should_use_colour();
    out!("{}", diff::render_changes(plan, colour));
    out!("{}", preview::render(preview));
    for effect in &preview.effects {
        if let Some(scan) = &effect.replicas {
            outln!("{}", render_scan(&format!("replicas under {:?}", effect.prefix), scan, colour));
        }
    }
    warn(&plan.warnings);
    out!("{}", diff::render_summary(plan));
}

fn print_outcome(Report { dry_run, plan, revision, signing_secrets, robot_secrets, .. }: &Report) {
    if *dry_run {
        return outln!("dry run: nothing was changed");
    }
    if plan.changes.iter().any(|change| change.status != Status::Applied) {
        for change in &plan.changes {
            let status = match change.status {
                Status::Applied => "applied",
                Status::PartlyApplied => "partly applied",
                Status::Failed => "failed",
                Status::NotApplied => "not applied",
            };
            outln!("  {status:14}  {}", change.id);
        }
    } else if let Some(revision) = revision {
        let changes = units::count(plan.changes.len() as u64, "change");
        outln!("applied {changes} as of revision {}", units::thousands(*revision));
    }
    for (name, secret) in robot_secrets {
        match secret {
            Some(secret) => outln!("secret of robot {name} (shown only once): {secret}"),
            None => errln!("next: to get a secret for this robot, run `cluster-cli robot renew {}`", shell_word(name)),
        }
    }
    for (name, secret) in signing_secrets {
        match secret {
            Some(secret) => outln!("signing secret of webhook {name} (shown only once): {secret}"),
            None => errln!("next: to verify signatures, run `cluster-cli webhook rotate-secret {}`", shell_word(name)),
        }
    }
}

#[cfg(test)]
mod tests;
