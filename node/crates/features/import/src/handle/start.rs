//! Validates a request to start an import, and then stores it or carries out a dry run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use parking_lot::Mutex;
use proto::admin::{
    ChangeRemoteResponse, ImportSettings, PlanImportResponse, PlannedRepository, PlannedRestore, RemoteConnection,
    StartImportRequest,
};
use remotes::OperationError;
use state::access::covers;
use state::rows::{ImportJob, Region, Remote, RemoteKind};
use state::{View, view};

use super::compare_backup::compare;
use super::{DRY_RUNS_MAX, Handle, paused_message, set_job};
use crate::job::Job;
use crate::pass::{ListedRepository, Pass};
use crate::services::{is_storage, location};
use crate::settings::{ExportId, Options, Settings, parse_names};
use crate::source::SourceKind;
use crate::source::storage::BACKUP_PREFIX;
use crate::tally::{self, LISTED_MAX, Tally, printable};

/// The `created` of a job that is not stored yet. Everything that exists is older.
const NOT_CREATED: domain::Revision = domain::Revision(u64::MAX);
/// A listing that takes longer is left to the worker.
const FIRST_LISTING_TIMEOUT: Duration = Duration::from_secs(5);
const LOST_BLOCKS_LISTED_MAX: usize = 100;
pub(super) const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(55 * 60);
/// How long `import start` and `import resume` compare the source before they proceed.
pub(super) const PREVIEW_TIME_MAX: Duration = Duration::from_secs(8);

/// Source errors carry their own advice.
fn unusable(error: impl std::fmt::Display) -> OperationError {
    OperationError::invalid(error.to_string(), "")
}

/// Says whether the backup, the export or a newer export decides the tags of a restore.
fn restore_notices(job: &Job, pass: &Pass) -> Result<Vec<String>, OperationError> {
    let Some(own) = pass.replay().map_err(unusable)? else {
        let notice = "the metadata is at least as new as the export: only blobs are copied, and tags stay as they are";
        return Ok(Vec::from_iter(job.settings.options.restore.then(|| notice.to_owned())));
    };
    let newer = pass.newer_replays().map_err(unusable)?;
    let names: BTreeSet<_> = newer.iter().map(|(name, _)| name).collect();
    let overtaken = names.into_iter().map(|name| {
        format!(
            "import `{name}` has loaded a newer export: for its repositories, only blobs are copied, and tags stay as \
             they are"
        )
    });
    let notice =
        "the export is newer than the backup: tags follow the export, and the backup's other images are deleted";
    let decides_tags = !newer.iter().any(|(_, replay)| replay.contains(&own));
    let lost = if decides_tags { pass.lost_blocks().map_err(unusable)? } else { Vec::new() };
    let unblocked = lost.iter().take(LOST_BLOCKS_LISTED_MAX).map(|image| {
        format!("{image} was blocked after the backup; to refuse another push of it, repeat `cluster-cli block create`")
    });
    Ok(decides_tags.then(|| notice.to_owned()).into_iter().chain(overtaken).chain(unblocked).collect())
}

/// True if the first pass may delete images, or move tags that the job has not set.
fn may_change_images(view: &View, job: &Job) -> Result<bool, view::Error> {
    let Settings { options, export, replays, .. } = &job.settings;
    let is_replacing = job.row.created != NOT_CREATED;
    let may_change =
        if options.restore { !replays.is_empty() } else { export.is_some() || (options.prune && is_replacing) };
    Ok(may_change && view.next_repository_under(&job.row.names.prefix, None)?.is_some())
}

impl Handle {
    /// Creates or changes a job, and requests a pass.
    #[boxed]
    pub async fn start(
        &self,
        origin: Origin,
        request: StartImportRequest,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        let should_list = !request.connection.as_ref().is_some_and(|connection| connection.skip_check);
        let mut job = Box::pin(self.build_job(origin.clone(), request)).await?;
        let tally: Arc<Mutex<Tally>> = Arc::default();
        let pass = self.open_plan(&mut job, tally.clone()).await?;
        let mut notices = Vec::new();
        if let Some(replay) = pass.replay().map_err(unusable)? {
            notices = restore_notices(&job, &pass)?;
            job.settings.record_replay(replay);
        }
        let mut samples = Vec::new();
        if should_list {
            match tokio::time::timeout(FIRST_LISTING_TIMEOUT, pass.select_repositories()).await {
                Ok(Ok(names)) => samples = location::samples(&*self.services.reads.zones()?, names.values()),
                Ok(Err(failure)) if failure.is_permanent() => return Err(unusable(failure)),
                _ => {}
            }
        }
        let mut warnings = self.services.check_location(&job, &samples)?;
        warnings.extend(job.row.is_paused.then(|| paused_message(&job.row.name)).into_iter().chain(notices));
        warnings.append(&mut tally.lock().notices);
        if should_list && may_change_images(&self.services.reads.local_view()?, &job)? {
            warnings.extend(Box::pin(self.preview_pass(job.clone(), PREVIEW_TIME_MAX)).await);
        }
        let revision = self.services.propose(origin, set_job(&job)).await?.0;
        Ok(ChangeRemoteResponse { revision, warnings })
    }

    /// Reads the source's listings and manifests, and changes nothing.
    #[boxed]
    pub async fn plan(&self, request: StartImportRequest) -> Result<PlanImportResponse, OperationError> {
        let busy = |_| OperationError::Conflict(format!("this node already runs {DRY_RUNS_MAX} dry runs; retry later"));
        let _permit = self.dry_runs.try_acquire().map_err(busy)?;
        let mut job =
            Box::pin(self.build_job(Origin::system(), StartImportRequest { replace: true, ..request })).await?;
        let tally: Arc<Mutex<Tally>> = Arc::default();
        let pass = self.open_plan(&mut job, tally.clone()).await?;
        let notices = restore_notices(&job, &pass)?;
        let restore = Box::pin(self.plan_restore(&job)).await?;
        let late = |_| OperationError::invalid("the dry run exceeded 55 minutes", "select less with --include");
        let listed = tokio::time::timeout(DRY_RUN_TIMEOUT, pass.run()).await.map_err(late)?.map_err(unusable)?;
        let changes = if restore.is_some() { Vec::new() } else { tally.lock().describe_changes() };
        let Tally { counts, problems, notices: source_notices, .. } = std::mem::take(&mut *tally.lock());
        let problems = tally::to_messages(problems);
        let problem_count = counts.failed + counts.conflicts + counts.unavailable;
        let warnings = [
            (counts.pruned > 0).then(|| format!("tags that would be pruned: {}", counts.pruned)),
            (problem_count > LISTED_MAX as u64).then(|| format!("{LISTED_MAX} of {problem_count} problems are listed")),
        ];
        let samples = location::samples(&*self.services.reads.zones()?, listed.iter().map(|listed| &listed.target));
        let placement = self.services.check_location(&job, &samples)?;
        let to_planned = |listed: &ListedRepository| PlannedRepository {
            source: listed.source.to_string(),
            repository: listed.target.to_string(),
            tags: listed.tags,
        };
        Ok(PlanImportResponse {
            source_kind: job.settings.kind.to_string(),
            repositories: counts.repositories,
            tags: listed.iter().map(|listed| listed.tags).sum(),
            blobs: counts.blobs,
            bytes: counts.bytes,
            untagged_visible: job.settings.kind.lists_untagged(),
            planned: listed.iter().take(LISTED_MAX).map(to_planned).collect(),
            problems,
            restore,
            warnings: [notices, source_notices, warnings.into_iter().flatten().collect(), placement, changes].concat(),
        })
    }

    /// `None` unless the source is a backup.
    async fn plan_restore(&self, job: &Job) -> Result<Option<PlannedRestore>, OperationError> {
        let source = self.services.sources.open_backup(&self.services.reads, &job.row.remote.url).await;
        let Some(backup) = source.map_err(unusable)? else { return Ok(None) };
        let job = job.clone();
        Ok(Some(self.services.scan(move |view| compare(view, &backup, &job)).await?))
    }

    /// Opens the source on this node, and records its kind in the job.
    async fn open_plan(&self, job: &mut Job, tally: Arc<Mutex<Tally>>) -> Result<Arc<Pass>, OperationError> {
        let bases = &job.settings.options.bases;
        if bases.iter().any(|base| !is_storage(base) || !is_storage(&job.row.remote.url)) {
            let hint = "use paths on a node, or s3://BUCKET";
            return Err(OperationError::invalid("--base applies only to exports", hint));
        }
        if job.settings.options.no_tags && !is_storage(&job.row.remote.url) {
            let message = "--no-tags needs a directory, a tar file or a bucket";
            return Err(OperationError::invalid(message, "omit it; the registry API lists only tagged images"));
        }
        if job.settings.options.follow && is_storage(&job.row.remote.url) {
            return Err(OperationError::invalid("--follow needs a registry", "use --every for a directory or bucket"));
        }
        let source = self.services.open(job).await.map_err(unusable)?;
        job.settings.export = ExportId::of(&*source);
        job.settings.export_prefix = source.provenance().and_then(|export| export.prefix.clone());
        if let Some(row) = self.services.reads.local_view()?.import(&job.row.name)? {
            check_export_order(&Job::decode(row)?, job)?;
        }
        job.settings.kind = source.kind();
        job.settings.home_node = is_storage(&job.row.remote.url).then(|| self.services.reads.identity().node.0);
        job.row.moves_imported_tags = source.kind() == SourceKind::Layout;
        Ok(Pass::plan(self.services.clone(), job.clone(), source, tally))
    }

    async fn build_job(&self, origin: Origin, request: StartImportRequest) -> Result<Job, OperationError> {
        let StartImportRequest { name, connection, settings, replace, keep } = request;
        let given = settings.unwrap_or_default();
        let (options, names) = (Options::parse(&given)?, parse_names(&given)?);
        let stored = self.find(&origin, &name).await?;
        let replays = stored.as_ref().filter(|_| options.restore).map(|job| job.settings.replays.clone());
        let existing = stored.filter(|job| !job.is_finished());
        self.check_region(&options.via)?;
        let new_job =
            || Job { row: ImportJob { name, created: NOT_CREATED, ..ImportJob::default() }, ..Job::default() };
        let mut job = existing.clone().unwrap_or_else(new_job);
        (job.row.names, job.row.overwrites, job.settings.options) = (names, given.overwrite, options);
        job.settings.replays = replays.unwrap_or_default();
        job.settings.generation += 1;
        if job.settings.options.follow && job.settings.default_site.is_empty() {
            job.settings.default_site = self.default_site(&job.row.name);
        }
        // Checks the name, the filters and the caller's role before the source is contacted.
        self.services.propose(Origin { is_dry_run: true, ..origin }, set_job(&job)).await?;
        // A request that lists what it keeps has a connection only if that changes.
        let is_changed = connection.is_some() && !keep.is_empty();
        let connection = connection.unwrap_or_default();
        if let Some(existing) = &existing
            && !is_changed
            && keeps_connection(&job.row.remote, &connection)
        {
            check_login_reuse(existing, &job)?;
        } else {
            job.row.remote = self.connect(&job, connection).await?;
        }
        if existing.is_some_and(|existing| !replace && !is_repetition(&existing, &job)) {
            return Err(OperationError::Conflict(format!(
                "import `{0}` already exists with another source or other settings; add --replace to change it, or \
                 run `cluster-cli import sync {0}` for another pass",
                job.row.name
            )));
        }
        Ok(job)
    }

    /// Differs between sites that were set up alike, and between the imports of one site.
    fn default_site(&self, import: &str) -> String {
        let region = self.services.reads.region_name().to_string();
        let cluster = self.services.reads.identity().cluster.to_string();
        format!("{region:.64}-{import:.50}-{cluster:.8}")
    }

    async fn connect(&self, job: &Job, connection: RemoteConnection) -> Result<Remote, OperationError> {
        let url = connection.url.clone();
        let has_login = !connection.username.is_empty() || !connection.credential_helper.is_empty();
        if url.is_empty() {
            Err(OperationError::invalid("the import has no source", "pass --from with a URL, a path or s3://BUCKET"))
        } else if let Some(time) = url.strip_prefix(BACKUP_PREFIX) {
            let chosen = self.services.sources.choose_backup(self.services.reads.identity().cluster, time).await;
            Ok(Remote { url: chosen.map_err(unusable)?, ..Remote::default() })
        } else if !is_storage(&url) {
            self.services.remotes.prepare(&RemoteKind::Import.sealing_context(&job.row.name), connection).await
        } else if has_login || job.settings.options.uses_gitlab() {
            let hint = "omit them; a bucket's credentials belong in the [import] section of the node's configuration";
            Err(OperationError::invalid("a login and the GitLab options apply only to a registry", hint))
        } else {
            Ok(Remote { url, ..Remote::default() })
        }
    }

    fn check_region(&self, via: &str) -> Result<(), OperationError> {
        let regions = self.services.reads.local_view()?.regions()?;
        let takes_pushes = |region: &&Region| region.is_staying() && !region.is_witness();
        let names: Vec<_> = regions.iter().filter(takes_pushes).map(|row| row.name.as_str()).collect();
        if via.is_empty() || names.contains(&via) {
            return Ok(());
        }
        let message = format!("--via: `{}` is not a region that stores images", printable(via, 64));
        Err(OperationError::invalid(message, format!("use one of {}", names.join(", "))))
    }
}

/// True if a request repeats the job's command, possibly with the next export of a series or with other bases.
fn is_repetition(old: &Job, new: &Job) -> bool {
    let (before, after) = (&old.row.remote, &new.row.remote);
    let is_next_export = old.settings.kind == SourceKind::Layout && is_storage(&after.url);
    let settings = |job: &Job| ImportSettings { bases: Vec::new(), ..job.settings.options.to_message(&job.row) };
    (before.url == after.url || is_next_export)
        && (&before.username, &before.credential_helper) == (&after.username, &after.credential_helper)
        && settings(old) == settings(new)
}

/// A job forgets its earlier export, so it could not tell later which tags came from the newer one.
fn check_export_order(old: &Job, new: &Job) -> Result<(), OperationError> {
    let exports = old.settings.export.as_ref().zip(new.settings.export.as_ref());
    let prefixes = old.settings.export_prefix.as_ref().zip(new.settings.export_prefix.as_ref());
    let is_overlapping = old.row.names.prefix == new.row.names.prefix
        && prefixes.is_none_or(|(first, second)| covers(first, second) || covers(second, first));
    let is_backwards = exports.is_some_and(|(loaded, given)| loaded.is_newer_than(given)) && old.has_loaded_export();
    if !is_backwards || !is_overlapping || new.row.overwrites || new.settings.options.restore {
        return Ok(());
    }
    Err(OperationError::Conflict(format!(
        "import `{}` has loaded a newer export of the same cluster; choose another name to add only the missing \
         images, or add --overwrite --replace to move tags back",
        old.row.name
    )))
}

/// True if the request has no connection, or only repeats the address.
fn keeps_connection(stored: &Remote, given: &RemoteConnection) -> bool {
    ["", &stored.url].iter().any(|url| *given == RemoteConnection { url: (*url).into(), ..Default::default() })
}

/// The GitLab API receives the password, so only someone who knows the password may change its address.
fn check_login_reuse(old: &Job, new: &Job) -> Result<(), OperationError> {
    let (remote, api) = (&old.row.remote, &new.settings.options.gitlab_api);
    let has_login = !remote.username.is_empty() || !remote.credential_helper.is_empty();
    if has_login && !api.is_empty() && *api != old.settings.options.gitlab_api {
        let message = "the stored login is not sent to a new --gitlab-api address";
        return Err(OperationError::invalid(message, "pass the login again"));
    }
    Ok(())
}
