//! `restore`: imports a prefix from one of the cluster's own backups, waits for that, and removes the import again.

use clap::Args;
use domain::calendar::parse_past_time;
use policy::RiskKind;
use proto::admin::change_import_request::Change;
use proto::admin::{ImportSettings, ImportStatus, PlannedRestore, RemoteConnection, StartImportRequest};

use super::{START, approve_end, check_completed, render, send, wait};
use crate::client::consent;
use crate::commands::listing;
use crate::commands::policies::preview::Review;
use crate::commands::remote::{Named, TRANSFER, render_problems};
use crate::output::units::{bytes, count};
use crate::output::{Json, errln, shell_word, warn};
use crate::{Client, CommonArgs, Endpoints, Failure, Progress};

/// Precedes the time in the source of an import.
pub(super) const SOURCE_PREFIX: &str = "backup:";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli restore payments --at 3h --dry-run
  cluster-cli restore payments/api --at '2027-01-15 08:00'

Deleted images return, and tags move back. Tags that were created later stay, and so do all settings. To restore a
whole cluster, see `longshore-node restore --help`.")]
pub(crate) struct Restore {
    /// Namespace or repository to restore. Use / for all repositories
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: String,
    /// UTC time to return to, or an age such as 3h. Default: the time of the newest backup
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<String>,
    /// Show which tags would return or move, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Keeps the text, because an age counts from the node's clock, which has dated the backups.
fn time(text: &str) -> Result<String, &'static str> {
    parse_past_time(text, u64::MAX).map(|_| text.to_owned())
}

/// An import's name cannot have a slash.
fn import_name(prefix: &str) -> String {
    if prefix.is_empty() { "restore-all".to_owned() } else { format!("restore:{}", prefix.replace('/', ":")) }
}

fn request(prefix: &str, source: String, overwrite: bool) -> StartImportRequest {
    let include = if prefix.is_empty() { Vec::new() } else { vec![prefix.to_owned()] };
    StartImportRequest {
        name: import_name(prefix),
        connection: Some(RemoteConnection { url: source, ..Default::default() }),
        settings: Some(ImportSettings { include, overwrite, link_existing: true, ..Default::default() }),
        replace: true,
        keep: Vec::new(),
    }
}

/// Moves the nodes that take backups to the front, because only they can read them.
async fn prefer_backup_nodes(mut endpoints: Endpoints) -> Result<Endpoints, Failure> {
    if endpoints.list.len() > 1 {
        let cluster = endpoints.cluster().await?;
        let nodes = cluster.members().filter_map(|entry| entry.node()).filter(|node| node.backups.is_some());
        let addresses: Vec<&String> = nodes.map(|node| &node.peer_address).collect();
        endpoints.list.sort_by_key(|endpoint| !addresses.contains(&endpoint));
    }
    Ok(endpoints)
}

pub(crate) async fn run(Restore { prefix, at, dry_run, common }: Restore) -> Result<(), Failure> {
    let endpoints = prefer_backup_nodes(common.endpoints).await?;
    let import = Named { name: import_name(&prefix), common: CommonArgs { endpoints, output: common.output } };
    let CommonArgs { endpoints, output } = &import.common;
    let progress = Progress::stderr();
    progress.show("reading the backup");
    let wanted = request(&prefix, format!("{SOURCE_PREFIX}{}", at.unwrap_or_default()), true);
    let plan = endpoints.call(TRANSFER, &wanted, Client::plan_import).await?;
    drop(progress);
    let Some(restore) = &plan.restore else {
        return Err(Failure::unavailable(
            "the node's release cannot restore a prefix",
            "upgrade every node, and retry",
        ));
    };
    warn(&plan.warnings);
    if dry_run {
        let text = format!(
            "{}{}would restore {}, move {} back, and copy {} ({})\ndry run: nothing was changed\n",
            render::changed_tags(restore),
            render_problems(&plan.problems, 0),
            count(restore.restored_tags, "tag"),
            count(restore.moved_tags, "tag"),
            count(plan.blobs, "blob"),
            bytes(plan.bytes)
        );
        return output.print(&plan, |_| text);
    }
    render::changed_tags(restore).lines().for_each(|line| errln!("{line}"));
    let moves_tags = restore.moved_tags > 0;
    if moves_tags {
        let text = format!("the restore replaces the images of {}", count(restore.moved_tags, "tag"));
        consent::obtain(&[RiskKind::DeletesImages.of(text)])?;
    }
    let chosen = request(&prefix, restore.backup.clone(), moves_tags);
    endpoints.with_consent().call(START, &chosen, Client::start_import).await?;
    let status = wait(&import).await?;
    check_completed(&status)?;
    end_import(&import).await?;
    report(&import, restore, &status)
}

/// Retention skips the repositories until then, so this can need consent.
async fn end_import(import: &Named) -> Result<(), Failure> {
    let ended = async {
        approve_end(import, Review { dry_run: false }).await?;
        send(import, Change::Cancel(true)).await.map(drop)
    };
    ended.await.map_err(|failure| {
        failure.with_details(vec![format!(
            "the images are restored. Until `cluster-cli import cancel {}`, no rule deletes them, and the restored \
             repositories may refuse pushes",
            shell_word(&import.name)
        )])
    })
}

fn report(import: &Named, restore: &PlannedRestore, status: &ImportStatus) -> Result<(), Failure> {
    let progress = status.progress.unwrap_or_default();
    let text = format!(
        "{}restored {}, and copied {}\n",
        render_problems(&status.problems, health::remotes::import_problem_count(status)),
        count(progress.images_copied, "image"),
        count(progress.blobs_copied, "blob")
    );
    import.common.output.print(&Json::of(status).with("restore", restore), |_| text)?;
    match progress.images_failed {
        0 => Ok(()),
        failed => Err(Failure::failed(
            format!("{} could not be restored", count(failed, "image")),
            "fix the reported cause or choose another time, and run this command again",
        )),
    }
}
