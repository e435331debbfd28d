//! Admin operations that delete repositories, images and tags, and that list, restore and purge the trash.

mod backups;
mod gated;
mod image_job;
mod listing;
mod request;
mod risk;
mod wording;

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency};
use domain::{Reference, RepositoryName, Revision};
use runtime::{clock, pipeline};
use state::command::{Command, TrashChange};
use state::outcome::Refusal;
use state::rows::{Actions, TrashAction, TrashReport};
use state::{Outcome, Resource, View};
use tokio::sync::Semaphore;

use self::request::parse_target;
use self::wording::{Target, describe_job};
use crate::error::{Remedy, Step};
use crate::parse::{parse_repository, parse_tag};
use crate::policies::preview;
use crate::{Context, Error, ErrorKind, Mutation, Operation, Plan, Services, Visibility, Write};
pub use proto::admin::{ListTrashRequest, ListTrashResponse, ShowTrashOperationRequest, TrashItem, TrashOperation};

pub use self::listing::{find, page};
pub use self::request::{Scope, TAGS_MAX, TrashRequest};

/// How long a change waits for the regions that the repository's durability requires.
const DURABILITY_WAIT: Duration = Duration::from_secs(5);

/// Images that one deletion fetches from an import's source at the same time.
const FETCHES_MAX: usize = 16;

/// The previews of jobs read whole repositories. They take turns, so that the first of many ends early.
static JOB_PREVIEWS: Semaphore = Semaphore::const_new(4);

type OperationResult = Result<TrashOperation, Error>;

#[boxed]
impl Mutation<TrashOperation> for TrashRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        let (operation, needed) = match self.scope {
            Scope::Repository => (Operation::DeleteRepository, Actions::DELETE),
            Scope::Image(_) => (Operation::DeleteImage, Actions::DELETE),
            Scope::Tag(_) | Scope::Tags(_) => (Operation::DeleteTags, Actions::DELETE),
            Scope::Restore { .. } => (Operation::RestoreTrash, Actions::PUSH),
            Scope::Purge(_) => (Operation::PurgeTrash, Actions::ALL),
        };
        caller.authorize_repository(&self.repository, needed, operation)?;
        self.target().map(drop)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        let repository = parse_repository(&self.repository).ok()?;
        match &self.scope {
            Scope::Repository | Scope::Tags(_) => Some(Resource::Repository(repository)),
            // A digest has no versions.
            Scope::Image(tag) | Scope::Tag(tag) => Some(Resource::Tag(repository, parse_tag(tag).ok()?)),
            Scope::Restore { .. } | Scope::Purge(_) => None,
        }
    }

    async fn plan(&self, context: &Context) -> Result<Plan<TrashOperation>, Error> {
        let (target, change) = self.target()?;
        if target.action == TrashAction::Delete && !context.viewer().is_operator() {
            // A missing repository must look like a hidden one.
            context.existing_repository(&self.repository)?;
        }
        if matches!(self.scope, Scope::Restore { reference: None, since: None, .. }) {
            let repository = target.repository.clone();
            context.blocking(move |context| check_attachments(context, &repository)).await?;
        }
        let changes = match &self.scope {
            Scope::Restore { reference: Some(_), since: Some(_), .. } => {
                let message = "--since applies only to whole repositories";
                return Err(Error::invalid(message, "omit it, or omit the tag or digest"));
            }
            Scope::Restore { since, earlier, .. } => {
                let restore = |name: &String| -> Result<TrashChange, Error> {
                    Ok(parse_target(TrashAction::Restore, name, None)?.change(since.map(Revision)))
                };
                let earlier = earlier.iter().filter(|name| context.is_dry_run() && context.visibility().covers(name));
                let changes = earlier.map(restore).chain([Ok(change)]);
                changes.map(|change| confine(context, change?)).collect::<Result<_, Error>>()?
            }
            Scope::Tag(_) | Scope::Tags(_) => vec![change],
            _ => Vec::new(),
        };
        let command = self.command().flag_if(self.is_forced, "--force");
        let plan = Plan::with_sentence(String::new(), command).deleting(&preview::of_trash(context, changes).await?);
        Ok(self.with_risk(context, plan).await?.returning(TrashOperation::default()))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<TrashOperation>) -> Result<u64, Error> {
        let (target, change) = self.target()?;
        let target = Target { visibility: write.visibility().clone(), ..target };
        let needed = if target.action == TrashAction::Restore { Actions::PUSH } else { Actions::DELETE };
        let origin = Origin { is_forced: self.is_forced, ..write.origin() };
        let done = commit(write.services(), origin, &target, confine(write, change)?).await;
        let mut done = done.map_err(|error| write.explain_denial(&target.repository, needed, error))?;
        mention_backups(write.services(), &mut done).await;
        let change = &mut plan.change;
        // Clients of these operations read the warnings in the summary.
        done.summary.extend(change.warnings.drain(..).map(|warning| format!(" Afterwards, {warning}.")));
        change.summary.subject.clone_from(&done.summary);
        change.changed = done.manifests + done.tags > 0 || done.skipped_tags == 0 || done.state != "done";
        change.result = done;
        Ok(change.result.revision)
    }
}

impl TrashRequest {
    /// Only a trial shows what a deletion takes with it. A request that is its own consent saves that work.
    async fn with_risk(&self, context: &Context, mut plan: Plan) -> Result<Plan, Error> {
        let deletes_images = matches!(self.scope, Scope::Repository | Scope::Image(_) | Scope::Purge(_));
        if !deletes_images || (context.consent.is_none() && !context.is_dry_run()) {
            return Ok(plan);
        }
        let (target, change) = self.target()?;
        let target = Target { visibility: context.visibility().clone(), ..target };
        let origin = Origin { is_dry_run: true, is_forced: self.is_forced, ..context.viewer().origin("") };
        let planned = Box::pin(commit(context.services(), origin, &target, confine(context, change)?)).await;
        let planned = planned.map_err(|error| context.explain_denial(&target.repository, Actions::DELETE, error))?;
        plan.change.risks.push(risk::of(&planned));
        // A tag that moves before the commit names another image.
        Ok(if context.consent.is_some() { plan.pinned() } else { plan })
    }
}

/// Without `--since`, a repository's restore undoes several deletions. One of them may have withdrawn a signature.
fn check_attachments(context: &Context, repository: &RepositoryName) -> Result<(), Error> {
    let view = context.view();
    if !context.visibility().includes(repository) {
        return Ok(());
    }
    let whole = view.trash_usage(repository)?.repository_deleted;
    let visible = context.visibility().trash_start(view, repository)?;
    let since = whole.map(|deleted| Revision(deleted.0 + 1)).max(visible).unwrap_or_default();
    let Some(Revision(deleted)) = view.last_attachment_deletion(repository, since)? else { return Ok(()) };
    if view.first_deletion(repository)? == view.last_deletion(repository)?.map(|last| last.revision) {
        return Ok(());
    }
    let message = format!(
        "cannot restore repository {repository}: that would also bring back a signature or another attachment, which \
         was deleted by itself at revision {deleted}"
    );
    let hint = "restore each image by its tag or digest, or name the first revision to undo with --since";
    Err(Error::precondition(message, hint))
}

/// Limits a restore or purge to the deletions that the caller may see.
fn confine(context: &Context, mut change: TrashChange) -> Result<TrashChange, Error> {
    let view = context.view();
    let is_whole = matches!(change, TrashChange::Repository { .. });
    let (TrashChange::Image { action, repository, since, .. } | TrashChange::Repository { action, repository, since }) =
        &mut change
    else {
        return Ok(change);
    };
    let start = match action {
        TrashAction::Delete => None,
        TrashAction::Restore => context.visibility().trash_start(view, repository)?,
        // A purge also finds permanent deletions, which can be older than the trash.
        TrashAction::Purge => context.visibility().first_visible(view, repository, Revision(0))?,
    };
    if let Some(start) = start {
        let default = view.trash_usage(repository)?.repository_deleted;
        *since = since.or(default.filter(|_| is_whole && *action == TrashAction::Restore)).max(Some(start));
    }
    Ok(change)
}

/// `apply` stops at the first tag that cannot be deleted. This tries each tag, so that the error names them all.
async fn name_obstacles(services: &Services, origin: Origin, target: &Target, error: Error) -> Error {
    let origin = Origin { is_dry_run: true, ..origin };
    let mut obstacles = Vec::new();
    for tag in &target.tags {
        let change = TrashChange::DeleteTags { repository: target.repository.clone(), tags: vec![tag.clone()] };
        let result = services.metadata.propose(origin.clone(), Command::Trash(change)).await;
        if let Err(ProposeError::Refused(refusal)) = result {
            obstacles.push((tag, refusal));
        }
    }
    let Some(message) = target.explain_obstacles(&obstacles) else { return error };
    Error { message, message_without_cli: None, ..error }
}

/// During a cutover, an image may exist only at the source. Deleting it leaves a tombstone only once it is stored here.
async fn fetch_from_source(services: &Services, origin: &Origin, target: &Target) -> Result<(), Error> {
    if origin.is_dry_run {
        return Ok(());
    }
    let references = Vec::from_iter(target.tags.iter().cloned().map(Reference::Tag).chain(target.reference.clone()));
    for references in references.chunks(FETCHES_MAX) {
        let fetches = Vec::from_iter(references.iter().map(|it| fetch_image(services, &target.repository, it)));
        pipeline::try_run_all(fetches).await?;
    }
    Ok(())
}

async fn fetch_image(services: &Services, repository: &RepositoryName, reference: &Reference) -> Result<(), Error> {
    if !services.metadata.local_view()?.contains(repository, reference)? {
        let stored = services.cache.store_for_deletion(repository, reference).await;
        stored.map_err(|error| Error::unavailable(error, "retry when the import's source is reachable"))?;
    }
    Ok(())
}

/// Makes the change, or checks it in a dry run.
async fn commit(services: &Services, origin: Origin, target: &Target, change: TrashChange) -> OperationResult {
    if target.action == TrashAction::Delete {
        fetch_from_source(services, &origin, target).await?;
    }
    let kinds = [ErrorKind::NotFound, ErrorKind::PermissionDenied, ErrorKind::FailedPrecondition];
    match run(services, origin.clone(), target, change).await {
        Err(error) if target.tags.len() > 1 && kinds.contains(&error.kind) => {
            Err(name_obstacles(services, origin, target, error).await)
        }
        result => result,
    }
}

#[boxed]
pub async fn show_operation(context: &Context, request: ShowTrashOperationRequest) -> OperationResult {
    let view = context.services().metadata.view(ReadConsistency::Linearizable, None).await?;
    let mut shown = operation(&view, context.visibility(), &parse_repository(&request.repository)?, request.revision)?;
    drop(view);
    mention_backups(context.services(), &mut shown).await;
    Ok(shown)
}

/// A purge does not reach into backups, so its result says how long they keep what it has removed.
pub(crate) async fn mention_backups(services: &Services, operation: &mut TrashOperation) {
    if operation.action == TrashAction::Purge.to_string()
        && operation.state != "failed"
        && let Some(sentence) = backups::describe_retention(services).await
    {
        operation.summary += &format!(" {sentence}");
    }
}

/// The progress or result of an operation that continued in the background.
pub fn operation(view: &View, visibility: &Visibility, repository: &RepositoryName, revision: u64) -> OperationResult {
    let is_visible = visibility.includes_at(view, repository, Revision(revision))?;
    let job = view.trash_job(repository, Revision(revision))?.filter(|_| is_visible).ok_or_else(|| {
        let message = format!("no operation on `{repository}` started at revision {revision}");
        Error::not_found(message, Step::Trash.by("only the last 100 results are kept; see `cluster-cli trash list`"))
    })?;
    Ok(describe_job(view, job))
}

async fn run(services: &Services, origin: Origin, target: &Target, change: TrashChange) -> OperationResult {
    let is_dry_run = origin.is_dry_run;
    if !is_dry_run {
        // The checks below use the local state. Only a dry run can do without a quorum.
        services.metadata.view(ReadConsistency::Linearizable, None).await?;
    }
    if let TrashChange::Repository { action, repository, since } = change.clone() {
        // The first step checks permissions. The preview finds what would stop the job halfway.
        let (revision, first) =
            propose(services, Origin { is_dry_run: true, ..origin.clone() }, target, change.clone()).await?;
        if first.job.is_some() {
            let _turn = JOB_PREVIEWS.acquire().await;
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
            let since = target.visibility.trash_start(&services.metadata.local_view()?, &target.repository)?;
            let retry = Box::pin(gated::restore_skipped(services, &origin, &target.repository, since, &mut report));
            revision = retry.await?.unwrap_or(revision);
        }
        await_durability(services, &target.repository, revision).await?;
    }
    let operation = target.describe(revision, report, is_dry_run);
    Ok(if is_dry_run { operation } else { target.with_next_steps(&services.metadata.local_view()?, operation) })
}

async fn propose(
    services: &Services,
    origin: Origin,
    target: &Target,
    change: TrashChange,
) -> Result<(Revision, TrashReport), Error> {
    let proposed = Box::pin(image_job::propose(services, origin, &target.repository, change)).await?;
    let applied = proposed.map_err(|error| match error {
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
    let Some(required) = writes.required_log_replicas(repository)? else { return Ok(()) };
    writes.wait_for_log_replicas(revision, required, clock::now() + DURABILITY_WAIT).await.map_err(|have| {
        let need = required.need;
        let message = format!("the change is applied, but only {have} of the {need} required regions have stored it");
        let hint = Remedy::command("it reaches the other regions when they return; see `cluster-cli status`");
        Error::new(ErrorKind::OutcomeUnknown, message, hint)
    })
}
