//! `apply`: makes the cluster's policies, groups, grants, webhooks and rate limits match a file, or exports them.

mod diff;
mod document;
mod effects;
mod export;
mod file;
mod plan;
mod rpc;
mod settings;
mod steps;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use domain::encoding;
use domain::text::escape;
use proto::admin::check_setting_request::Setting;
use proto::admin::{CheckSettingResponse, PreviewChangeRequest, PreviewChangeResponse};
use serde::Serialize;

use self::document::Problem;
use self::effects::Effect;
use self::file::{Environment, SettingsFile};
use self::plan::{Plan, Status};
use self::settings::{ResourceId, Snapshot};
use self::steps::Step;
use crate::client::Endpoints;
use crate::commands::policies::policy::placement::render_scan;
use crate::commands::policies::preview::{self, Review};
use crate::failure::{Exit, Failure, describe_io_error};
use crate::options::{Output, read_text};
use crate::output::progress::Progress;
use crate::output::{errln, out, outln, print_json, shell_word, should_use_colour, units};

const FILE_KIB_MAX: u64 = 8 * 1024;
const PROBLEMS_LISTED_MAX: usize = 50;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli apply --export > settings.toml
  cluster-cli apply -f settings.toml --dry-run
  cluster-cli apply -f settings.toml --prune
  cluster-cli apply -f settings.toml --prune --check      detect drift

The whole file is validated before anything changes. See docs/operating/declarative-configuration.md for its format.")]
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
    /// Print the signing secrets of the webhooks that this run creates
    #[arg(long)]
    show_secrets: bool,
    /// Print the current settings in the format of the file, without secrets
    #[arg(long, conflicts_with_all = ["file", "dry_run", "check", "prune", "show_secrets"])]
    export: bool,
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(flatten)]
    output: Output,
}

#[derive(Default, Serialize)]
struct Report {
    dry_run: bool,
    #[serde(flatten)]
    plan: Plan,
    effects: Vec<Effect>,
    /// The combined result of all changes to policies.
    preview: PreviewChangeResponse,
    /// The revision of the last request that succeeded.
    revision: Option<u64>,
    /// By the name of each new webhook. `None` without `--show-secrets`.
    signing_secrets: BTreeMap<String, Option<String>>,
}

pub(crate) async fn run(options: Apply) -> Result<(), Failure> {
    let Some(path) = &options.file else {
        let settings = rpc::read_cluster(&options.endpoints).await?.settings;
        return options.output.print(&export::to_json(&settings), |_| export::to_toml(&settings));
    };
    let file = read_file(path)?;
    let mut cluster = rpc::read_cluster(&options.endpoints).await?;
    let (endpoints, dry_run) = (options.endpoints.clone().quiet(), options.review.dry_run || options.check);
    let is_allowed = rpc::may_check(&endpoints).await?;
    if !is_allowed && !dry_run {
        return Err(Failure::failed("applying a file needs the role `operate`", "ask an owner, or use --dry-run"));
    }
    let mut validator = Validator { endpoints: &endpoints, file: &file, is_allowed, problems: Vec::new() };
    let (mut plan, steps) = validator.plan(&mut cluster, options.prune).await?;
    if !validator.problems.is_empty() {
        return Err(invalid_file(path, validator.problems));
    }
    let policies = policy::plan(&cluster.settings.policies, &plan.target.policies);
    let preview = if policies.is_empty() {
        PreviewChangeResponse { complete: true, ..Default::default() }
    } else {
        preview::fetch(&endpoints, &PreviewChangeRequest { policies, ..Default::default() }).await?
    };
    plan.warnings.extend(preview.warnings.clone());
    let effects = effects::by_prefix(&preview, cluster.next_retention_ms);
    let mut report = Report { dry_run, plan, effects, preview, ..Report::default() };
    if !options.output.json {
        print_plan(&report);
    }
    if !dry_run && !options.output.json {
        options.review.confirm(&report.preview)?;
    }
    let result = if dry_run { Ok(()) } else { execute(&endpoints, &steps, options.show_secrets, &mut report).await };
    if options.output.json {
        print_json(&report)?;
    } else {
        print_outcome(&report);
    }
    if options.check && plan::has_drift(&report.plan, &cluster.settings) {
        let message = format!("the cluster differs from {}", source_name(path));
        return Err(Failure::new(Exit::Drift, message, "update the file, or run this command without --check"));
    }
    result
}

fn source_name(path: &Path) -> String {
    if path == "-" { "<stdin>".to_owned() } else { path.display().to_string() }
}

fn read_file(path: &Path) -> Result<SettingsFile, Failure> {
    let text = if path == "-" {
        encoding::read_text(std::io::stdin(), FILE_KIB_MAX)
    } else {
        File::open(path).and_then(|file| encoding::read_text(file, FILE_KIB_MAX))
    };
    let text = text.map_err(|error| {
        let hint = "pass a TOML or JSON file; `cluster-cli apply --export` prints one";
        Failure::usage(format!("cannot read {}: {}", source_name(path), describe_io_error(&error)), hint)
    })?;
    let environment = Environment {
        variable: &|name| std::env::var(name).ok(),
        read_file: &|name| read_text(&path.with_file_name(name)).map_err(|failure| failure.message),
    };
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
    Failure::usage(message, "correct the file; see docs/operating/declarative-configuration.md")
        .with_details(problems.iter().take(PROBLEMS_LISTED_MAX).map(describe).collect())
}

/// Has a node check every request, and collects the refusals as problems of the file.
struct Validator<'a> {
    endpoints: &'a Endpoints,
    file: &'a SettingsFile,
    is_allowed: bool,
    problems: Vec<Problem>,
}

impl Validator<'_> {
    async fn plan(&mut self, cluster: &mut Snapshot, prune: bool) -> Result<(Plan, Vec<Step>), Failure> {
        for (name, hook) in &self.file.settings.webhooks {
            if !hook.destination.url.is_empty() && cluster.settings.webhooks.contains_key(name) {
                let id = ResourceId::Webhook { name: name.clone() };
                let checked = self.check(&id, steps::set_webhook(name, Some(hook))).await?;
                cluster.changed_secrets.insert(name.clone(), checked.changed_secrets);
            }
        }
        let mut plan = plan::plan(self.file, cluster, prune);
        self.problems.extend(plan::validate(self.file, cluster, &plan.target));
        let steps = if self.problems.is_empty() { steps::steps(&plan, &cluster.settings) } else { Vec::new() };
        let progress = Progress::stderr();
        for (done, Step { change, request }) in steps.iter().enumerate() {
            progress.show(&format!("checked {done} of {} requests", steps.len()));
            let id = &plan.changes[*change].id;
            let warnings = self.check(id, request.clone()).await?.warnings;
            // The node would call a group empty that this file is about to fill.
            let group = id.group();
            if group
                .is_none_or(|name| cluster.settings.groups.contains_key(name) == plan.target.groups.contains_key(name))
            {
                plan.warnings.extend(warnings.iter().map(|warning| format!("{id}: {warning}")));
            }
        }
        if !self.is_allowed {
            let warning = "with the role `view`, no node checks the changes or compares the secrets of webhooks";
            plan.warnings.push(warning.to_owned());
        }
        Ok((plan, steps))
    }

    async fn check(&mut self, id: &ResourceId, request: Setting) -> Result<CheckSettingResponse, Failure> {
        if !self.is_allowed {
            return Ok(CheckSettingResponse::default());
        }
        match rpc::check(self.endpoints, request).await {
            Err(Failure { message, hint, exit, .. }) if exit != Exit::Unavailable => {
                let reason = self.endpoints.list.iter().find_map(|node| message.strip_prefix(&format!("{node}: ")));
                let reason = format!("{}; {hint}", reason.unwrap_or(&message));
                self.problems.push(self.file.problem(id, "", reason.trim_end_matches("; ")));
                Ok(CheckSettingResponse::default())
            }
            checked => checked,
        }
    }
}

/// Stops at the first failure, because later steps rely on earlier ones.
async fn execute(
    endpoints: &Endpoints,
    steps: &[Step],
    show_secrets: bool,
    report: &mut Report,
) -> Result<(), Failure> {
    let last_steps: BTreeMap<_, _> = steps.iter().enumerate().map(|(index, step)| (step.change, index)).collect();
    let (progress, mut interrupt) = (Progress::stderr(), std::pin::pin!(tokio::signal::ctrl_c()));
    for (index, step) in steps.iter().enumerate() {
        progress.show(&format!("sent {index} of {} requests", steps.len()));
        let change = &mut report.plan.changes[step.change];
        let sent = tokio::select! {
            sent = rpc::send(endpoints, &step.request) => sent,
            Ok(()) = &mut interrupt => Err(Failure::failed("interrupted; the change may have taken effect", "")),
        };
        let (revision, secret) = sent.map_err(|mut failure| {
            if change.status == Status::NotApplied {
                change.status = Status::Failed;
            }
            failure.message = format!("stopped at {}: {}", change.id, failure.message);
            // The node's hint may say that nothing was changed, which is true only of this request.
            failure.details.extend((!failure.hint.is_empty()).then(|| format!("for this change: {}", failure.hint)));
            Failure { hint: "run this command again; it applies only what is left".to_owned(), ..failure }
        })?;
        change.status = if last_steps[&step.change] == index { Status::Applied } else { Status::PartlyApplied };
        report.revision = Some(revision);
        if let (ResourceId::Webhook { name }, Some(secret)) = (&change.id, secret) {
            report.signing_secrets.insert(name.clone(), show_secrets.then_some(secret));
        }
    }
    Ok(())
}

fn print_plan(Report { plan, effects, preview, .. }: &Report) {
    let colour = should_use_colour();
    out!("{}", diff::render_changes(plan, colour));
    out!("{}", preview::render(preview));
    for effect in effects {
        if let Effect::Placement { prefix, preview } = effect {
            outln!("{}", render_scan(&format!("replicas under {prefix:?}"), preview, colour));
        }
    }
    plan.warnings.iter().for_each(|warning| errln!("warning: {warning}"));
    out!("{}", diff::render_summary(plan));
}

fn print_outcome(Report { dry_run, plan, revision, signing_secrets, .. }: &Report) {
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
    for (name, secret) in signing_secrets {
        match secret {
            Some(secret) => outln!("signing secret of webhook {name} (shown only once): {secret}"),
            None => errln!("next: to verify signatures, run `cluster-cli webhook rotate-secret {}`", shell_word(name)),
        }
    }
}

#[cfg(test)]
mod tests;
