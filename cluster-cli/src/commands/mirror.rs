//! `mirror`: manages push replication to other registries.

use clap::{Args, Subcommand};
use domain::RegionName;
use health::remotes::{mirror_settings, mirror_summary, seconds, url};
use proto::admin::change_mirror_request::Change;
use proto::admin::{AddMirrorRequest, ChangeMirrorRequest, MirrorSettings, MirrorStatus, ShowMirrorsRequest};

use super::remote::connection::Connection;
use super::remote::follow::{self, Job};
use super::remote::{CONNECT, Named, TRANSFER, not_found, or_empty, render_facts, render_problems, state_cell, time};
use crate::client::omitted;
use crate::output::units::{bytes, count, thousands};
use crate::output::{Cell, shell_word, table, warn};
use crate::value_parsers::{region_name, repository};
use crate::{Client, CommonArgs, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Push the images under a prefix to another registry, now and after every change
    Create(Box<MirrorPush>),
    /// List mirrors and their lag
    #[command(after_help = "Examples:\n  cluster-cli mirror list --json")]
    List(CommonArgs),
    /// Show a mirror's lag, counters, last error and failed images
    #[command(after_help = "Examples:\n  cluster-cli mirror status team --wait")]
    Status {
        /// Mirror name. Default: all mirrors
        name: Option<String>,
        /// Wait until the target is up to date. Exit with code 1 if the mirror is paused or something fails
        #[arg(long, requires = "name")]
        wait: bool,
        /// Refresh every second. With --json, print one object per line
        #[arg(long, short, requires = "name", conflicts_with = "wait")]
        watch: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Stop pushing until `mirror resume`
    #[command(after_help = "Examples:\n  cluster-cli mirror pause team")]
    Pause(Named),
    /// Continue a paused mirror, including the changes that it missed
    #[command(after_help = "Examples:\n  cluster-cli mirror resume team")]
    Resume {
        #[command(flatten)]
        mirror: Named,
        /// Show what would be overwritten or deleted at the target, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Compare every tag with the target, and push what differs. Asks before the target loses an image
    #[command(after_help = "Examples:\n  cluster-cli mirror sync team --wait")]
    Sync {
        #[command(flatten)]
        mirror: Named,
        /// Wait until the target is up to date
        #[arg(long)]
        wait: bool,
    },
    /// Delete a mirror. The target keeps its images
    #[command(after_help = "Examples:\n  cluster-cli mirror remove team")]
    Remove(Named),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli mirror create team https://backup.example.com --username ci --password-file token.txt
  cluster-cli mirror create / https://old.example.com --name rollback --prune --via paris --wait")]
pub(crate) struct MirrorPush {
    /// Repository prefix, or / for all repositories
    #[arg(value_parser = prefix)]
    prefix: String,
    /// URL of the target registry. A path in it replaces PREFIX. With --replace, omit it to keep the target
    #[arg(required_unless_present = "replace")]
    url: Option<String>,
    /// Mirror name. Default: the prefix with hyphens for slashes, or `all`
    #[arg(long)]
    name: Option<String>,
    /// Also delete at the target what is deleted here, if this mirror sent it
    #[arg(long = "prune")]
    deletes: bool,
    /// Remove PREFIX from the names at the target
    #[arg(long)]
    strip_prefix: bool,
    /// Push from this region. Default: the cluster chooses
    #[arg(long, value_name = "REGION", value_parser = region_name)]
    via: Option<RegionName>,
    /// Change an existing mirror. Omitted settings are kept, but a new URL drops the connection options
    #[arg(long)]
    replace: bool,
    /// Wait until the target is up to date
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    connection: Connection,
}

/// An empty argument is refused, so that an unset shell variable cannot publish every repository.
fn prefix(text: &str) -> Result<String, String> {
    match text {
        "" => Err("expected a prefix, or / for all repositories".to_owned()),
        "/" => Ok(String::new()),
        _ => Ok(repository(text.trim_end_matches('/'))?.to_string()),
    }
}

pub(super) fn default_name(prefix: &str) -> String {
    if prefix.is_empty() { "all".to_owned() } else { prefix.replace('/', "-") }
}

pub(crate) async fn run(command: MirrorCommand) -> Result<(), Failure> {
    let (mirror, change, outcome, wait) = match command {
        MirrorCommand::Create(options) => return push(*options).await,
        MirrorCommand::List(common) => return show_all(common, render_list).await,
        MirrorCommand::Status { name: None, common, .. } => return show_all(common, follow::render_each).await,
        MirrorCommand::Status { name: Some(name), wait, watch, common } => {
            let mirror = Named { name, common };
            if watch {
                return follow::watch(mirror.common.output, async || fetch(&mirror).await).await;
            }
            return if wait {
                wait_until_current(&mirror).await
            } else {
                fetch(&mirror).await?.print(mirror.common.output)
            };
        }
        MirrorCommand::Pause(mirror) => (mirror, Change::Pause(true), "is paused", false),
        MirrorCommand::Resume { mirror, dry_run: true } => {
            let request = ChangeMirrorRequest { name: mirror.name.clone(), change: Some(Change::PreviewResume(true)) };
            let endpoints = mirror.common.endpoints.clone().quiet();
            return mirror.print_preview(&endpoints.call(TRANSFER, &request, Client::change_mirror).await?);
        }
        MirrorCommand::Resume { mirror, dry_run: false } => (mirror, Change::Pause(false), "is resumed", false),
        MirrorCommand::Sync { mirror, wait } => (mirror, Change::Sync(true), "will run a full sync", wait),
        MirrorCommand::Remove(mirror) => {
            (mirror, Change::Remove(true), "is removed; the target keeps its images", false)
        }
    };
    let request = ChangeMirrorRequest { name: mirror.name.clone(), change: Some(change) };
    let change = mirror.common.endpoints.call(WRITE, &request, Client::change_mirror).await?;
    if wait {
        return wait_until_current(&mirror).await;
    }
    mirror.print_change(&change, &format!("mirror {} {outcome}", mirror.name))
}

async fn push(options: MirrorPush) -> Result<(), Failure> {
    let MirrorPush { prefix, url, name, deletes, strip_prefix, via, replace, wait, common, connection } = options;
    let name = name.unwrap_or_else(|| default_name(&prefix));
    let settings = Some(MirrorSettings { prefix, deletes, strip_prefix, via: or_empty(via) });
    let connection = connection.resolve(url)?;
    let request = AddMirrorRequest { name: name.clone(), connection, settings, replace, keep: omitted::settings() };
    let change = common.endpoints.call(CONNECT, &request, Client::add_mirror).await?;
    if wait {
        warn(&change.warnings);
        return wait_until_current(&Named { name, common }).await;
    }
    let text = format!("mirror {name} is configured; follow it with `cluster-cli mirror status {}`", shell_word(&name));
    Named { name, common }.print_change(&change, &text)
}

async fn fetch(Named { name, common }: &Named) -> Result<MirrorStatus, Failure> {
    let request = ShowMirrorsRequest { name: name.clone() };
    let mirrors = common.endpoints.clone().quiet().call(READ, &request, Client::show_mirrors).await?.mirrors;
    mirrors.into_iter().find(|mirror| mirror.name == *name).ok_or_else(|| not_found("mirror", name))
}

async fn wait_until_current(mirror: &Named) -> Result<(), Failure> {
    let status = follow::wait(async || fetch(mirror).await).await?;
    status.print(mirror.common.output)?;
    let name = shell_word(&mirror.name);
    let (problem, hint) = match (status.state.as_str(), status.failed_images.len() as u64) {
        ("paused", _) => ("is paused".to_owned(), format!("run `cluster-cli mirror resume {name}`")),
        ("failing", _) => {
            (format!("is failing: {}", status.last_error), "repair the target; the mirror keeps retrying".to_owned())
        }
        (_, 0) => return Ok(()),
        (_, failed) => (
            format!("could not push {}", count(failed, "image")),
            format!("fix the causes, then run `cluster-cli mirror sync {name}`"),
        ),
    };
    Err(Failure::failed(format!("mirror {name} {problem}"), hint))
}

async fn show_all(common: CommonArgs, render: fn(&[MirrorStatus], bool) -> String) -> Result<(), Failure> {
    let mirrors = common.endpoints.call(READ, &ShowMirrorsRequest::default(), Client::show_mirrors).await?.mirrors;
    common.output.print_each(&mirrors, |colour| match mirrors.as_slice() {
        [] => "no mirrors are configured; add one with `cluster-cli mirror create PREFIX URL`\n".to_owned(),
        mirrors => render(mirrors, colour),
    })
}

fn render_list(mirrors: &[MirrorStatus], colour: bool) -> String {
    let row = |mirror: &MirrorStatus| {
        let prefix = mirror.settings.as_ref().map(|settings| settings.prefix.as_str());
        vec![
            Cell::from(&mirror.name),
            prefix.filter(|prefix| !prefix.is_empty()).unwrap_or("/").into(),
            url(&mirror.remote).into(),
            state_cell(&mirror.state),
            Cell::from(health::cluster::describe_member(&mirror.region, &mirror.member)),
            Cell::number(thousands(mirror.pending_events)),
            Cell::number(seconds(mirror.lag_seconds)),
            Cell::number(mirror.failed_images.len().to_string()),
        ]
    };
    let heading = ["NAME", "PREFIX", "TARGET", "STATE", "REGION", "PENDING", "LAG", "FAILED"];
    table::render(&heading, mirrors.iter().map(row), colour)
}

impl Job for MirrorStatus {
    fn state(&self) -> &str {
        &self.state
    }

    fn is_busy(&self) -> bool {
        self.state != "active" || self.pending_events > 0
    }

    fn progress(&self) -> (String, u64, u64) {
        (mirror_summary(self), 0, 0)
    }

    fn render(&self, colour: bool) -> String {
        let pushed =
            [count(self.manifests_pushed, "manifest"), count(self.blobs_pushed, "blob"), bytes(self.bytes_pushed)];
        let mut facts = mirror_settings(self);
        facts.extend([
            ("Pending events", thousands(self.pending_events)),
            ("Lag", seconds(self.lag_seconds)),
            ("Pushed", pushed.join(", ")),
            ("Deleted", thousands(self.deleted)),
            (
                "Not deleted",
                or_empty((self.kept > 0).then(|| thousands(self.kept) + " (not sent by this mirror, or in use there)")),
            ),
            ("Last full sync", time(self.last_full_sync_ms)),
            ("Last error", self.last_error.clone()),
        ]);
        render_facts(&format!("mirror {}", self.name), &self.state, facts, colour)
            + &render_problems(&self.failed_images, 0)
    }
}
