//! `trash`: lists, restores and purges deleted images, tags and repositories.

use clap::{Args, Subcommand};
use proto::admin::{ListTrashRequest, ListTrashResponse, PurgeTrashRequest, RestoreTrashRequest, Risk, TrashItem};

use super::delete::{ChangeOptions, tag_list};
use crate::client::batch::OnRefusal;
use crate::client::consent;
use crate::commands::listing;
use crate::output::{Cell, errln, table, units};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

const PAGE_ITEMS: u32 = 1_000;
/// Keeps a request within gRPC's message size.
const COMBINED_RESTORES_MAX: usize = 10_000;
/// Repositories that are restored or purged at the same time. A cluster keeps the results of this many jobs.
const OPERATIONS_MAX: usize = 100;

#[derive(Debug, Subcommand)]
pub(crate) enum TrashCommand {
    /// List deleted images, tags and repositories that can be restored
    #[command(after_help = "\
Examples:
  cluster-cli trash list
  cluster-cli trash list team/api --json")]
    List {
        /// Repository or prefix. Name a deleted repository to see its images. Default: all repositories
        #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
        prefix: Option<String>,
        /// Only list what was deleted at or after this revision
        #[arg(long, value_name = "REVISION")]
        since: Option<u64>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Restore a deleted image, tag or repository
    Restore(TrashRestore),
    /// Permanently remove deleted images now, to free their space or to remove a leaked secret
    Purge(TrashPurge),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Selection {
    /// REPOSITORY, REPOSITORY:TAG or REPOSITORY@DIGEST. With --recursive, a prefix or / for all repositories
    target: String,
    /// Include every repository under the prefix
    #[arg(long)]
    recursive: bool,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli trash restore team/api:v1                        an image with its tags, platforms and signatures
  cluster-cli trash restore team/api --dry-run                 a repository
  cluster-cli trash restore team --recursive --since 128417    undo the deletions under a prefix

Restoring an image undoes one deletion, so a tag or signature that was deleted separately stays in the trash. A tag that
now points to another image is not overwritten.")]
pub(crate) struct TrashRestore {
    #[command(flatten)]
    selection: Selection,
    /// Restore what was deleted at or after this revision. Default: the repository's last `repo delete`, or else 0
    #[arg(long, value_name = "REVISION")]
    since: Option<u64>,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli trash purge team/api:v1 --dry-run
  cluster-cli trash purge team --recursive --yes

An image is purged with the platform manifests and signatures that no other image uses, even if they were not deleted.
Layers that nothing else uses are removed from every region without a grace period. This also works for an image or a
repository that was deleted while the trash was off.")]
pub(crate) struct TrashPurge {
    #[command(flatten)]
    selection: Selection,
    /// Also delete images that are reported as deployed
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

pub(crate) async fn run(command: TrashCommand) -> Result<(), Failure> {
    match command {
        TrashCommand::List { prefix, since, common } => {
            list(prefix.unwrap_or_default(), since.unwrap_or(0), common).await
        }
        TrashCommand::Restore(options) => restore(options).await,
        TrashCommand::Purge(options) => purge(options).await,
    }
}

/// Fetches all pages.
async fn fetch(endpoints: &Endpoints, request: ListTrashRequest) -> Result<ListTrashResponse, Failure> {
    let (mut request, mut items) = (ListTrashRequest { limit: PAGE_ITEMS, ..request }, Vec::new());
    loop {
        let mut page = endpoints.call(READ, &request, Client::list_trash).await?;
        items.append(&mut page.items);
        let Some(next) = page.next else { return Ok(ListTrashResponse { items, ..page }) };
        request.after = next;
    }
}

async fn list(prefix: String, since: u64, CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let trash = fetch(&endpoints, ListTrashRequest { prefix, since, ..Default::default() }).await?;
    listing::warn_if_stale(&endpoints).await;
    output.print_each(&trash.items, |colour| render(&trash, colour))
}

fn describe_expiry(item: &TrashItem) -> String {
    match (item.kind.as_str(), item.kept_while.as_str()) {
        (_, "") => units::timestamp(item.expires_at_ms),
        ("repository", reason) => format!("{}, except {reason} images", units::timestamp(item.expires_at_ms)),
        (_, reason) => format!("not while {reason}"),
    }
}

fn render(trash: &ListTrashResponse, colour: bool) -> String {
    let running: String = trash.running.iter().flat_map(|operation| [operation.summary.as_str(), "\n"]).collect();
    if trash.items.is_empty() {
        return running + "nothing found in the trash\n";
    }
    let row = |item: &TrashItem| {
        let tags = if item.tag_names.is_empty() {
            units::count(item.tags, "tag")
        } else {
            tag_list(&item.tag_names, item.tags, 3)
        };
        vec![
            item.kind.clone().into(),
            item.repository.clone().into(),
            tags.into(),
            Cell::number(if item.manifests == 0 { units::DASH.to_owned() } else { units::bytes(item.bytes) }),
            units::timestamp(item.deleted_at_ms).into(),
            domain::actor::label(&item.deleted_by, &item.deleted_by_type).into(),
            // Omit thousands separators, so that the revision can be pasted into `--since`.
            Cell::number(item.deleted_revision.to_string()),
            describe_expiry(item).into(),
            item.digest.clone().unwrap_or(units::DASH.to_owned()).into(),
        ]
    };
    let heading = ["KIND", "REPOSITORY", "TAGS", "SIZE", "DELETED", "BY", "REVISION", "EXPIRES", "DIGEST"];
    format!(
        "{}\nthe trash holds {} and {}: {}, including layers that other images share\n{running}",
        table::render(&heading, trash.items.iter().map(row), colour),
        units::count(trash.total_manifests, "manifest"),
        units::count(trash.total_tags, "tag"),
        units::bytes(trash.total_bytes),
    )
}

impl Selection {
    /// The selected repositories, each with an optional tag or digest.
    async fn resolve(&self, endpoints: &Endpoints, since: u64) -> Result<Vec<(String, Option<String>)>, Failure> {
        if !self.recursive {
            let hint = "use REPOSITORY, REPOSITORY:TAG or REPOSITORY@DIGEST, or a prefix with --recursive";
            let (repository, reference) =
                domain::image_name::parse(&self.target).map_err(|error| Failure::usage(error, hint))?;
            return Ok(vec![(repository.to_string(), reference.map(|reference| reference.to_string()))]);
        }
        let hint = "with --recursive, use a prefix, or / for all repositories";
        let prefix = listing::prefix(&self.target).map_err(|error| Failure::usage(error, hint))?;
        let request = ListTrashRequest { prefix, since, by_repository: true, ..Default::default() };
        let items = fetch(endpoints, request).await?.items;
        if items.is_empty() {
            errln!("nothing found in the trash under this prefix");
        }
        Ok(items.into_iter().map(|item| (item.repository, None)).collect())
    }
}

async fn restore(TrashRestore { selection, since, options }: TrashRestore) -> Result<(), Failure> {
    if selection.recursive && since.is_none() {
        let hint = "take the revision from `cluster-cli trash list`, or restore everything with --since 0";
        return Err(Failure::usage("--recursive needs --since REVISION", hint));
    }
    let targets = selection.resolve(&options.endpoints, since.unwrap_or(0)).await?;
    let request = |position: usize, dry_run: bool| {
        let (repository, reference) = targets[position].clone();
        // The last dry run covers the combined result.
        let earlier = if dry_run && position + 1 == targets.len() { &targets[..position] } else { &[] };
        let earlier = earlier.iter().take(COMBINED_RESTORES_MAX).map(|(name, _)| name.clone()).collect();
        RestoreTrashRequest { repository, reference, since, dry_run, earlier }
    };
    let may_overlap = targets.len() < 2
        || consent::is_given()
        || obtain_combined_consent(&options.endpoints, request(targets.len() - 1, true)).await?;
    let requests = Vec::from_iter((0..targets.len()).map(|position| request(position, options.dry_run)));
    // Restores that overlap do not see each other in their plans, although together they may exceed a size limit.
    for requests in requests.chunks(if may_overlap { OPERATIONS_MAX } else { 1 }) {
        let started = options.endpoints.call_all(WRITE, OnRefusal::Stop, requests, Client::restore_trash).await;
        options.finish_all(started).await?;
    }
    Ok(())
}

/// Asks about the result of all restores, which the dry run `last` covers. False if that result is not known.
async fn obtain_combined_consent(endpoints: &Endpoints, last: RestoreTrashRequest) -> Result<bool, Failure> {
    // A restore that is refused reports that in its turn, after the others.
    while let Ok(risks) = endpoints.risks(std::slice::from_ref(&last), Client::restore_trash).await {
        if !consent::obtain(&risks)? {
            return Ok(last.earlier.len() < COMBINED_RESTORES_MAX);
        }
    }
    Ok(false)
}

async fn purge(TrashPurge { selection, force, options }: TrashPurge) -> Result<(), Failure> {
    let targets = selection.resolve(&options.endpoints, 0).await?;
    let dry_run = options.dry_run;
    let request = |(repository, reference)| PurgeTrashRequest { repository, reference, dry_run, force };
    let requests = Vec::from_iter(targets.into_iter().map(request));
    if selection.recursive && !consent::is_given() {
        let risks = options.endpoints.risks(&requests, Client::purge_trash).await?;
        let name = if matches!(selection.target.as_str(), "" | "/") { "all repositories" } else { &selection.target };
        consent::obtain(&Vec::from_iter(risks.into_iter().map(|risk| Risk { name_to_type: name.to_owned(), ..risk })))?;
    }
    for requests in requests.chunks(OPERATIONS_MAX) {
        let started = options.endpoints.call_all(WRITE, OnRefusal::Stop, requests, Client::purge_trash).await;
        options.finish_all(started).await?;
    }
    Ok(())
}
