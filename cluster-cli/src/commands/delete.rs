//! `repo delete`, `image delete` and `tags delete`, and the options and progress that `trash` shares with them.

use std::time::Duration;

use clap::Args;
use domain::{RepositoryName, Tag};
use itertools::Itertools as _;
use proto::admin::{
    DeleteImageRequest, DeleteRepositoryRequest, DeleteTagsRequest, ShowTrashOperationRequest, TrashOperation,
};
use tokio::time::Instant;

use crate::client::batch::OnRefusal;
use crate::output::{errln, units};
use crate::{Client, Endpoints, Failure, Output, READ, WRITE, value_parsers};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long to follow an operation that makes no progress.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args, Clone, Debug)]
pub(crate) struct ChangeOptions {
    /// Show what would happen without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    #[command(flatten)]
    output: Output,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli repo delete team/api --dry-run
  cluster-cli repo delete team/api --yes

`trash restore` undoes this for 7 days, unless a policy sets another period or turns the trash off. Repositories below
this one stay, and so do policies and grants.")]
pub(crate) struct RepositoryArgs {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = value_parsers::repository)]
    repository: RepositoryName,
    /// Also delete images that are reported as deployed
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli image delete team/api:v1 --dry-run
  cluster-cli image delete team/api:v1 --yes

This deletes every tag of the image, and the platform manifests, signatures and SBOMs that no other image uses.")]
pub(crate) struct ImageArgs {
    /// REPOSITORY:TAG or REPOSITORY@DIGEST
    #[arg(value_name = "IMAGE", value_parser = value_parsers::image_target)]
    image: (RepositoryName, String),
    /// Also delete images that are reported as deployed
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli tags delete team/api:pr-16
  cluster-cli tags delete team/api pr-17 pr-18

The images stay, and can be pulled by digest. To delete an image, use `image delete`.")]
pub(crate) struct TagsArgs {
    /// Repository name, with or without the first tag
    #[arg(value_name = "REPOSITORY[:TAG]", value_parser = value_parsers::repository_and_tag)]
    first: (RepositoryName, Option<Tag>),
    /// More tags of that repository, up to 100 in all. Either all are deleted, or none
    #[arg(value_name = "[REPOSITORY:]TAG")]
    others: Vec<String>,
    /// Also delete images that are reported as deployed
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

pub(crate) async fn repository(RepositoryArgs { repository, force, options }: RepositoryArgs) -> Result<(), Failure> {
    let request = DeleteRepositoryRequest { repository: repository.to_string(), dry_run: options.dry_run, force };
    options.finish(options.endpoints.call(WRITE, &request, Client::delete_repository).await?).await
}

pub(crate) async fn image(
    ImageArgs { image: (repository, reference), force, options }: ImageArgs,
) -> Result<(), Failure> {
    let request = DeleteImageRequest { repository: repository.to_string(), reference, dry_run: options.dry_run, force };
    options.finish(options.endpoints.call(WRITE, &request, Client::delete_image).await?).await
}

pub(crate) async fn tags(
    TagsArgs { first: (repository, first), others, force, options }: TagsArgs,
) -> Result<(), Failure> {
    let usage = |message: String| Failure::usage(message, "name tags of one repository, such as `team/api v1 v2`");
    let start = format!("{repository}:");
    let mut tags = Vec::from_iter(first.map(|tag| tag.to_string()));
    for text in &others {
        tags.push(value_parsers::tag(text.strip_prefix(&start).unwrap_or(text)).map_err(usage)?.to_string());
    }
    if tags.is_empty() {
        return Err(usage("the tag is missing".to_owned()));
    }
    let request = DeleteTagsRequest { repository: repository.to_string(), tags, dry_run: options.dry_run, force };
    options.finish(options.endpoints.call(WRITE, &request, Client::delete_tags).await?).await
}

impl ChangeOptions {
    /// Waits until the operation has ended, and prints its result.
    async fn finish(&self, operation: TrashOperation) -> Result<(), Failure> {
        self.finish_all(vec![Ok(operation)]).await
    }

    /// Waits until the operations that have started have ended, and prints their results. Then reports any failures.
    pub(crate) async fn finish_all(&self, started: Vec<Result<TrashOperation, Failure>>) -> Result<(), Failure> {
        let (mut operations, mut failures): (Vec<_>, Vec<_>) = started.into_iter().partition_result();
        failures.extend(self.follow(&mut operations).await.err());
        for operation in operations.iter().filter(|operation| !is_running(operation)) {
            self.output.print(operation, |_| render(operation))?;
        }
        if operations.iter().any(|operation| operation.state == "failed") {
            failures
                .push(Failure::refused("the operation stopped early", "remove the cause, then run the command again"));
        }
        let mut failures = failures.into_iter().dedup();
        let Some(mut first) = failures.next() else { return Ok(()) };
        first.details.extend(failures.map(|other| format!("also: {}", other.message)));
        Err(first)
    }

    /// Updates the operations until none is running.
    async fn follow(&self, operations: &mut [TrashOperation]) -> Result<(), Failure> {
        let endpoints = self.endpoints.clone().quiet();
        let mut progressed = Instant::now();
        let mut printed: Option<Instant> = None;
        loop {
            let mut running = Vec::from_iter(operations.iter_mut().filter(|operation| is_running(operation)));
            if running.is_empty() {
                return Ok(());
            }
            // Only the first summary has the warnings of the preview.
            if printed.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
                running.iter().for_each(|operation| errln!("{}", operation.summary));
                printed = Some(Instant::now());
            }
            if progressed.elapsed() >= STALL_TIMEOUT {
                let hint = "it continues while the cluster has a leader; follow it with `cluster-cli trash list`";
                return Err(Failure::unavailable("the operation has reported no progress for two minutes", hint));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let requests = Vec::from_iter(running.iter().map(|operation| ShowTrashOperationRequest {
                repository: operation.repository.clone(),
                revision: operation.revision,
            }));
            let update = |position: usize, result: Result<TrashOperation, Failure>| {
                // Calls fail during an election, after which the new leader continues.
                if let Some(current) = result.ok().filter(|current| *current != *running[position]) {
                    *running[position] = current;
                    progressed = Instant::now();
                }
            };
            endpoints.call_each(READ, OnRefusal::Continue, &requests, Client::show_trash_operation, update).await;
        }
    }
}

fn is_running(operation: &TrashOperation) -> bool {
    operation.state == "running"
}

/// Joins the first tags, and says how many others there are.
pub(crate) fn tag_list(names: &[String], count: u64, shown_max: usize) -> String {
    let shown = &names[..names.len().min(shown_max)];
    match count.saturating_sub(shown.len() as u64) {
        0 => shown.join(", "),
        more => format!("{} and {} more", shown.join(", "), units::thousands(more)),
    }
}

fn render(operation: &TrashOperation) -> String {
    let digest = operation.digest.as_ref().map(|digest| format!("  digest    {digest}\n"));
    let tags =
        (operation.tags > 0).then(|| format!("  tags      {}\n", tag_list(&operation.tag_names, operation.tags, 10)));
    let revision = (!operation.dry_run).then(|| format!("  revision  {}\n", operation.revision));
    let undo = commands("To undo this", &operation.undo_commands);
    let purge = commands("To free the space now, permanently", operation.purge_command.as_slice());
    [Some(format!("{}\n", operation.summary)), digest, tags, revision, undo, purge].into_iter().flatten().collect()
}

fn commands(purpose: &str, commands: &[String]) -> Option<String> {
    (!commands.is_empty()).then(|| format!("{purpose}:\n  {}\n", commands.join("\n  ")))
}
