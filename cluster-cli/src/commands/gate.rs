//! `gate`: manages what an image needs before a tag moves to it, or before it is pulled.

mod check;
mod overrides;

use clap::{Args, Subcommand};
use domain::Severity;
use policy::describe_prefix;
use proto::admin::{GatePreview, GateSettings, ListGatesRequest, ListGatesResponse, SetGateRequest};

use crate::client::omitted;
use crate::commands::listing::{self, ListOptions};
use crate::output::{Cell, Style, table, units, warn};
use crate::{Client, CommonArgs, Failure, WRITE};

const SET_HELP: &str = "\
Examples:
  cluster-cli gate set team --tags 'prod-*' --signed-by release --dry-run
  cluster-cli gate set team --tags 'prod-*' --signed-by release --deny critical --fixable
  cluster-cli gate set team --tags 'prod-*' --signed-by release --pulls --observe
  cluster-cli gate set team --clear observe

A gate needs --signed-by or --deny. Settings that you omit keep their values, and a list replaces the earlier list.
Every gate whose prefix covers a repository applies.";

#[derive(Debug, Subcommand)]
pub(crate) enum GateCommand {
    /// Create or change the gate of a prefix
    #[command(after_help = SET_HELP)]
    Set(GateSet),
    /// List the gates
    List(PrefixList),
    /// Remove the gate of a prefix
    Remove(GateTarget),
    /// Explain what the gates say about an image. Exits with 4 if one refuses it
    Check(check::GateCheck),
    /// Let one image pass every gate for a limited time
    Override(overrides::GateOverride),
    /// List the overrides that have not expired
    Overrides(PrefixList),
    /// End an override before it expires
    Revoke(overrides::GateRevoke),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GateTarget {
    /// Repository prefix, or / for all repositories
    #[arg(value_parser = listing::prefix)]
    prefix: String,
    /// Change nothing. For `gate set`, list the images used in the last 7 days that would not pass
    #[arg(long)]
    dry_run: bool,
    /// Change the team's gate instead of the operators'. Implied for a namespace's admin
    #[arg(long)]
    team: bool,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GateSet {
    /// Tags that can only move to an image that passes. !GLOB excludes. Repeatable. Default: all, or none with --pulls
    #[arg(long, value_name = "GLOB", value_delimiter = ',')]
    tags: Vec<String>,
    /// Require a signature by this signer. If repeated, any one of them is enough
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    signed_by: Vec<String>,
    /// Refuse findings of this severity or a higher one: critical, high, medium, low or unknown. Turns on scanning
    #[arg(long, value_name = "SEVERITY", value_parser = Severity::parse)]
    deny: Option<Severity>,
    /// Deny only the findings that have a fix
    #[arg(long)]
    fixable: bool,
    /// Accept Helm charts and other artifacts that are not container images. Images still need a complete scan
    #[arg(long)]
    allow_artifacts: bool,
    /// Accept an image that cannot be fully scanned, and a stale database
    #[arg(long)]
    allow_unscanned: bool,
    /// Also refuse pulls of every image under the prefix that does not pass, whatever its tags
    #[arg(long)]
    pulls: bool,
    /// Count and log what the gate would refuse, but refuse nothing
    #[arg(long)]
    observe: bool,
    #[command(flatten)]
    target: GateTarget,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct PrefixList {
    /// Only those that apply to a repository under this prefix
    #[arg(value_parser = listing::prefix)]
    prefix: Option<String>,
    #[command(flatten)]
    list: ListOptions,
}

pub(crate) async fn run(command: GateCommand) -> Result<(), Failure> {
    match command {
        GateCommand::Set(options) => set(options).await,
        GateCommand::List(PrefixList { prefix, list }) => {
            let prefix = prefix.unwrap_or_default();
            let request = |after, limit| ListGatesRequest { prefix: prefix.clone(), after, limit, with_teams: true };
            list.print(request, Client::list_gates, render_list).await
        }
        GateCommand::Remove(target) => change(target, None).await,
        GateCommand::Check(options) => check::run(options).await,
        GateCommand::Override(options) => overrides::add(options).await,
        GateCommand::Overrides(PrefixList { prefix, list }) => overrides::list(prefix.unwrap_or_default(), list).await,
        GateCommand::Revoke(options) => overrides::revoke(options).await,
    }
}

async fn set(options: GateSet) -> Result<(), Failure> {
    let GateSet { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe, target } = options;
    let deny = deny.map(|severity| severity.to_string()).unwrap_or_default();
    let settings = GateSettings { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe };
    change(target, Some(settings)).await
}

/// `None` removes the gate.
async fn change(target: GateTarget, settings: Option<GateSettings>) -> Result<(), Failure> {
    let GateTarget { prefix, dry_run, team, common } = target;
    let request =
        SetGateRequest { prefix, remove: settings.is_none(), settings, dry_run, team, keep: omitted::settings() };
    let response = common.endpoints.call(WRITE, &request, Client::set_gate).await?;
    let subject =
        format!("{} for {}", if response.team { "team gate" } else { "gate" }, describe_prefix(&request.prefix));
    warn(&response.warnings);
    let revision = units::thousands(response.revision);
    common.output.print(&response, |colour| match response.settings.as_ref().or(request.settings.as_ref()) {
        _ if dry_run => {
            let preview = response.preview.as_ref().map(|preview| render_preview(preview, colour));
            format!("{}dry run: nothing was changed\n", preview.unwrap_or_default())
        }
        Some(gate) => {
            let verb = if gate.observe { "observes" } else { "guards" };
            let rules = format!("{verb} {}, and requires {}", describe_targets(gate), describe_requirements(gate));
            format!("{subject} as of revision {revision}: {rules}\n")
        }
        None => format!("{subject} removed at revision {revision}\n"),
    })
}

fn describe_targets(gate: &GateSettings) -> String {
    let tags = (!gate.tags.is_empty()).then(|| format!("tags {}", gate.tags.join(", ")));
    Vec::from_iter(tags.into_iter().chain(gate.pulls.then(|| "all pulls".to_owned()))).join(" and ")
}

fn describe_requirements(gate: &GateSettings) -> String {
    let mut requirements = Vec::new();
    if !gate.signed_by.is_empty() {
        requirements.push(format!("a signature by {}", gate.signed_by.join(" or ")));
    }
    if !gate.deny.is_empty() {
        let fixable = if gate.fixable { "fixable " } else { "" };
        let unscanned = if gate.allow_unscanned { " (unscanned images pass)" } else { "" };
        let artifacts = if gate.allow_artifacts { " (charts and other artifacts pass)" } else { "" };
        requirements.push(format!("no {fixable}finding of severity {} or above{unscanned}{artifacts}", gate.deny));
    }
    requirements.join(" and ")
}

fn render_preview(preview: &GatePreview, colour: bool) -> String {
    let rows = preview.failing.iter().map(|image| {
        let name = format!("{}@{}", image.repository, image.digest);
        vec![Cell::from(name), Cell::from(listing::names(&image.tags, false)), Cell::from(&image.reason)]
    });
    let mut text = String::new();
    if !preview.failing.is_empty() {
        text = table::render(&["IMAGE", "TAGS", "REASON"], rows, colour);
    }
    format!("{text}{}\n", preview.summary)
}

fn render_list(response: &ListGatesResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|gate| {
        let settings = gate.settings.clone().unwrap_or_default();
        let requirements = describe_requirements(&settings);
        let requirements = match gate.missing_signers.as_slice() {
            [] => Cell::from(requirements),
            missing => Cell::styled(format!("{requirements}; removed: {}", missing.join(", ")), Style::Bad),
        };
        let prefix = if gate.prefix.is_empty() { "(all)" } else { gate.prefix.as_str() };
        let prefix = format!("{prefix}{}", if gate.team { " (team)" } else { "" });
        vec![Cell::from(prefix), Cell::from(describe_targets(&settings)), requirements, Cell::from(&gate.state)]
    });
    let empty = "no gates found; set one with `cluster-cli gate set PREFIX --tags GLOB --signed-by NAME`";
    table::render_or(empty, &["PREFIX", "GUARDS", "REQUIRES", "STATE"], rows, colour)
}
