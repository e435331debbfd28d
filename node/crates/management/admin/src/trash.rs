//! Admin operations that delete repositories, images and tags, and that list, restore and purge the trash.

mod gated;
mod listing;
mod wording;

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency};
use domain::{Digest, Reference, RepositoryName, Revision};
use itertools::Itertools as _;
pub use proto::admin::{
    DeleteImageRequest, DeleteRepositoryRequest, DeleteTagsRequest, ListTrashRequest, ListTrashResponse,
    PurgeTrashRequest, RestoreTrashRequest, ShowTrashOperationRequest, TrashItem, TrashOperation,
};
use runtime::clock;
use state::command::{Command, TrashChange};
use state::outcome::Refusal;
use state::rows::{TrashAction, TrashReport};
use state::{Outcome, View};

pub use self::listing::{find, page};
use self::wording::{Target, describe_job};
use crate::error::{Error, ErrorKind};
use crate::parse::{parse_repository, parse_tag};
use crate::phase::Services;
use crate::preview;
use crate::visibility::Visibility;

/// How long a change waits for the regions that the repository's durability requires.
const DURABILITY_WAIT: Duration = Duration::from_secs(5);
/// Tags in one deletion.
pub const TAGS_MAX: usize = 100;

type OperationResult = Result<TrashOperation, Error>;

#[boxed]
pub async fn delete_repository(
    services: &Services,
    origin: Origin,
    request: DeleteRepositoryRequest,
) -> OperationResult {
    let target = parse_target(TrashAction::Delete, &request.repository, None)?;
    run(services, with_dry_run(origin, request.dry_run), &target, target.change(None)).await
}

#[boxed]
pub async fn delete_image(services: &Services, origin: Origin, request: DeleteImageRequest) -> OperationResult {
    let target = parse_target(TrashAction::Delete, &request.repository, Some(&request.reference))?;
    let origin = with_dry_run(origin, request.dry_run);
    fetch_from_source(services, &origin, &target).await?;
    run(services, origin, &target, target.change(None)).await
}

#[boxed]
pub async fn delete_tags(services: &Services, origin: Origin, request: DeleteTagsRequest) -> OperationResult {
    if !(1..=TAGS_MAX).contains(&request.tags.len()) {
        let message = format!("cannot delete {} tags in one request", request.tags.len());
        return Err(Error::invalid(message, "name between 1 and 100 tags"));
    }
    let tags: Vec<_> = request.tags.iter().unique().map(|tag| parse_tag(tag)).collect::<Result<_, _>>()?;
    let target = Target { tags: tags.clone(), ..parse_target(TrashAction::Delete, &request.repository, None)? };
    let change = TrashChange::DeleteTags { repository: target.repository.clone(), tags };
    let origin = with_dry_run(origin, request.dry_run);
    fetch_from_source(services, &origin, &target).await?;
    let result = run_with_warnings(services, origin.clone(), &target, change, Vec::new()).await;
    let kinds = [ErrorKind::NotFound, ErrorKind::PermissionDenied, ErrorKind::FailedPrecondition];
    match result {
        Err(error) if target.tags.len() > 1 && kinds.contains(&error.kind) => {
            Err(name_obstacles(services, origin, &target, error).await)
        }
        result => result,
    }
}

/// `apply` stops at the first tag that cannot be deleted. This tries each tag, so that the error names them all.
async fn name_obstacles(services: &Services, origin: Origin, target: &Target, error: Error) -> Error {
    let origin = with_dry_run(origin, true);
    let mut obstacles = Vec::new();
    for tag in &target.tags {
        let change = TrashChange::DeleteTags { repository: target.repository.clone(), tags: vec![tag.clone()] };
        let result = services.metadata.propose(origin.clone(), Command::Trash(change)).await;
        if let Err(ProposeError::Refused(refusal)) = result {
            obstacles.push((tag, refusal));
        }
    }
    Error { message: target.explain_obstacles(&obstacles).unwrap_or(error.message), ..error }
}

/// During a cutover, an image may exist only at the source. Deleting it leaves a tombstone only once it is stored here.
async fn fetch_from_source(services: &Services, origin: &Origin, target: &Target) -> Result<(), Error> {
    if origin.is_dry_run {
        return Ok(());
    }
    let references = Vec::from_iter(target.tags.iter().cloned().map(Reference::Tag).chain(target.reference.clone()));
    for reference in references {
        if !services.metadata.local_view()?.contains(&target.repository, &reference)? {
            let stored = services.cache.store_for_deletion(&target.repository, &reference).await;
            stored.map_err(|error| Error::unavailable(error, "retry when the import's source is reachable"))?;
        }
    }
    Ok(())
}

#[boxed]
pub async fn restore(services: &Services, origin: Origin, request: RestoreTrashRequest) -> OperationResult {
    let RestoreTrashRequest { repository, reference, since, dry_run, earlier } = request;
    if reference.is_some() && since.is_some() {
        return Err(Error::invalid("--since applies only to whole repositories", "omit it, or omit the tag or digest"));
    }
    let target = parse_target(TrashAction::Restore, &repository, reference.as_deref())?;
    let since = since.map(Revision);
    let to_change = |name: &String| parse_target(TrashAction::Restore, name, None).map(|other| other.change(since));
    let earlier = earlier.iter().filter(|_| dry_run).map(to_change).collect::<Result<_, _>>()?;
    run_with_warnings(services, with_dry_run(origin, dry_run), &target, target.change(since), earlier).await
}

/// Adds to the summary which images rules would delete after the `earlier` changes and this one.
async fn run_with_warnings(
    services: &Services,
    origin: Origin,
    target: &Target,
    change: TrashChange,
    earlier: Vec<TrashChange>,
) -> OperationResult {
    let is_client = state::access::client_name(&origin.actor).is_some();
    if !is_client {
        services.metadata.view(ReadConsistency::Pull, None).await?;
    }
    // A shared size limit can reach repositories that a client without a role may not see.
    let visibility = if is_client && !origin.uses_role {
        Visibility::under(&[target.repository.to_string()].into())
    } else {
        Visibility::all()
    };
    let changes = earlier.into_iter().chain([change.clone()]).collect();
    let warnings = preview::trash_warnings(services, changes, visibility).await?;
    let mut operation = run(services, origin, target, change).await?;
    operation.summary.extend(warnings.iter().map(|warning| format!(" Afterwards, {warning}.")));
    Ok(operation)
}

#[boxed]
pub async fn purge(services: &Services, origin: Origin, request: PurgeTrashRequest) -> OperationResult {
    let target = parse_target(TrashAction::Purge, &request.repository, request.reference.as_deref())?;
    run(services, with_dry_run(origin, request.dry_run), &target, target.change(None)).await
}

#[boxed]
pub async fn list(services: &Services, request: ListTrashRequest) -> Result<ListTrashResponse, Error> {
    let view = services.metadata.view(ReadConsistency::Pull, None).await?;
    runtime::spawn_blocking(move || page(&view, &Visibility::all(), &request)).await?
}

#[boxed]
pub async fn show_operation(services: &Services, request: ShowTrashOperationRequest) -> OperationResult {
    let view = services.metadata.view(ReadConsistency::Linearizable, None).await?;
    operation(&view, &parse_repository(&request.repository)?, request.revision)
}

/// The progress or result of an operation that continued in the background.
pub fn operation(view: &View, repository: &RepositoryName, revision: u64) -> OperationResult {
    let job = view.trash_job(repository, Revision(revision))?.ok_or_else(|| {
        let message = format!("no operation on `{repository}` started at revision {revision}");
        Error::new(ErrorKind::NotFound, message, "only the last 100 results are kept; see `cluster-cli trash list`")
    })?;
    Ok(describe_job(view, job))
}

fn with_dry_run(origin: Origin, is_dry_run: bool) -> Origin {
    Origin { is_dry_run: origin.is_dry_run || is_dry_run, ..origin }
}

fn parse_target(action: TrashAction, repository: &str, reference: Option<&str>) -> Result<Target, Error> {
    let reference = match reference {
        Some(text) if text.contains(':') => {
            Some(Reference::Digest(Digest::parse(text).map_err(|error| Error::invalid(error, "use the full digest"))?))
        }
        Some(text) => Some(Reference::Tag(parse_tag(text)?)),
        None => None,
    };
    Ok(Target { action, repository: parse_repository(repository)?, reference, tags: Vec::new() })
}

async fn run(services: &Services, origin: Origin, target: &Target, change: TrashChange) -> OperationResult {
    let is_dry_run = origin.is_dry_run;
    // Dry runs and previews use the local state, so bring it up to date. Only a dry run can do without a quorum.
    // The management API has already tried to, and its pages must not wait for a leader that has just failed.
    let is_from_api = state::access::client_name(&origin.actor).is_some();
    if !is_dry_run || (!is_from_api && services.metadata.quorum().has_quorum) {
        services.metadata.view(ReadConsistency::Linearizable, None).await?;
    }
    if let TrashChange::Repository { action, repository, since } = change.clone() {
        // The first step checks permissions. The preview finds what would stop the job halfway.
        let (revision, first) = propose(services, with_dry_run(origin.clone(), true), target, change.clone()).await?;
        if first.job.is_some() {
            let view = services.metadata.local_view()?;
            let preview = runtime::spawn_blocking(move || view.preview_trash_job(action, &repository, since));
            let report = preview.await??.map_err(|refusal| explain(services, target, refusal))?;
            if is_dry_run {
                return Ok(target.describe(revision, report, true));
            }
        }
    }
    let attested = Box::pin(gated::with_evidence(services, origin.clone(), &change)).await?;
    let (mut revision, mut report) = propose(services, attested, target, change).await?;
    if !is_dry_run {
        if target.action == TrashAction::Restore {
            let retry = Box::pin(gated::restore_skipped(services, &origin, &target.repository, &mut report));
            revision = retry.await?.unwrap_or(revision);
        }
        await_durability(services, &target.repository, revision).await?;
    }
    Ok(target.describe(revision, report, is_dry_run))
}

async fn propose(
    services: &Services,
    origin: Origin,
    target: &Target,
    change: TrashChange,
) -> Result<(Revision, TrashReport), Error> {
    let applied = services.metadata.propose(origin, Command::Trash(change)).await.map_err(|error| match error {
        ProposeError::Refused(refusal) => explain(services, target, refusal),
        other => other.into(),
    })?;
    match applied.outcome {
        Outcome::Trash(report) => Ok((applied.revision, *report)),
        other => Err(Error::new(ErrorKind::Internal, format!("unexpected outcome {other:?}"), "report this as a bug")),
    }
}

fn explain(services: &Services, target: &Target, refusal: Refusal) -> Error {
    services.metadata.local_view().map_or_else(Error::from, |view| target.explain(&view, refusal))
}

async fn await_durability(services: &Services, repository: &RepositoryName, revision: Revision) -> Result<(), Error> {
    let writes = &services.metadata.writes;
    let Some(need) = writes.required_log_replicas(repository)? else { return Ok(()) };
    writes.wait_for_log_replicas(revision, need, clock::now() + DURABILITY_WAIT).await.map_err(|have| {
        let message = format!("the change is applied, but only {have} of the {need} required regions have stored it");
        let hint = "it reaches the other regions when they return; see `cluster-cli status`";
        Error::new(ErrorKind::OutcomeUnknown, message, hint)
    })
}
