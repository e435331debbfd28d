//! `repo delete`, `image delete` and `tags delete`, and the options and progress that `trash` shares with them.

use std::time::Duration;

use clap::Args;
use domain::{RepositoryName, Tag};
use proto::admin::{
    DeleteImageRequest, DeleteRepositoryRequest, DeleteTagsRequest, ShowTrashOperationRequest, TrashOperation,
};
use tokio::time::Instant;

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
    pub(crate) async fn finish(&self, mut operation: TrashOperation) -> Result<(), Failure> {
        let (repository, revision) = (operation.repository.clone(), operation.revision);
        let (request, endpoints) = (ShowTrashOperationRequest { repository, revision }, self.endpoints.clone().quiet());
        let (mut progressed, mut printed) = (Instant::now(), Instant::now());
        if operation.state == "running" {
            // Only the first summary has the warnings of the preview.
            errln!("{}", operation.summary);
        }
        while operation.state == "running" {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Calls fail during an election, after which the new leader continues.
            match endpoints.call(READ, &request, Client::show_trash_operation).await {
                Ok(current) if current != operation => (operation, progressed) = (current, Instant::now()),
                _ if Instant::now() < progressed + STALL_TIMEOUT => {}
                _ => {
                    let hint = "it continues while the cluster has a leader; follow it with `cluster-cli trash list`";
                    return Err(Failure::unavailable("the operation has reported no progress for two minutes", hint));
                }
            }
            if Instant::now() >= printed + PROGRESS_INTERVAL && operation.state == "running" {
                errln!("{}", operation.summary);
                printed = Instant::now();
            }
        }
        self.output.print(&operation, |_| render(&operation))?;
        if operation.state == "failed" {
            return Err(Failure::refused(
                "the operation stopped early",
                "remove the cause, then run the command again",
            ));
        }
        Ok(())
    }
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
