//! Finds the source of a repository in an in-memory copy of the upstream and import rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::{Reads, WatchTopic};
use domain::{RepositoryName, Revision};
use parking_lot::{Mutex, RwLock};
use registry::ReadFault;
use remotes::Remotes;
use runtime::Tasks;
use state::access::covers;
use state::command::Ingest;
use state::rows::{self, ImportJob, ImportPhase, NameMap, Upstream};
use state::view;
use tokio::sync::{Semaphore, watch};

use super::{Remote, Source};
use crate::health::Stats;
use crate::settings::Settings;

/// Different lookups that are running or waiting, for one remote on one node. Equal lookups count as one.
const LOOKUPS_MAX: usize = 4096;
const RUNNING_LOOKUPS_MAX: usize = 512;
/// How many tags are read to find the import that a repository came from.
const OWNER_TAGS_MAX: usize = 32;

pub(crate) enum Route {
    Local,
    /// The name is under this upstream's prefix, but its filters exclude it.
    Excluded(Arc<Remote>),
    Remote(Source),
}

/// Follows the local state, which may be stale. Cheap to clone.
#[derive(Clone)]
pub struct Sources {
    reads: Reads,
    clients: Remotes,
    tasks: Tasks,
    changes: watch::Receiver<u64>,
    table: Arc<RwLock<Arc<Table>>>,
}

#[derive(Default)]
struct Table {
    /// The value of `changes` before the rows were read.
    version: Option<u64>,
    upstreams: Arc<[Arc<Remote>]>,
    fallbacks: Vec<Arc<Remote>>,
}

/// The part of an import's settings that also applies to its fallback.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct ImportSettings {
    repositories: BTreeSet<String>,
    tags: Vec<String>,
    via: Option<String>,
}

impl Sources {
    pub(crate) fn new(reads: Reads, clients: Remotes, tasks: Tasks) -> Self {
        Sources { changes: reads.watch(WatchTopic::Remotes), reads, clients, tasks, table: Arc::default() }
    }

    pub fn upstreams(&self) -> Result<Arc<[Arc<Remote>]>, ReadFault> {
        Ok(self.table()?.upstreams.clone())
    }

    /// `None` if nothing may be fetched for this repository.
    pub fn resolve(&self, repository: &RepositoryName) -> Result<Option<Source>, ReadFault> {
        Ok(match self.route(repository)? {
            Route::Remote(source) => Some(source),
            Route::Local | Route::Excluded(_) => None,
        })
    }

    pub(crate) fn route(&self, repository: &RepositoryName) -> Result<Route, view::Error> {
        let table = self.table()?;
        let source_at = |remote: &Arc<Remote>| {
            let is_listed =
                |name: &RepositoryName| remote.repositories.is_empty() || remote.repositories.contains(name.as_str());
            let remote_name = remote.names.sources(repository).into_iter().find(is_listed)?;
            Some(Source { repository: repository.clone(), remote_name, remote: remote.clone() })
        };
        if let Some(remote) = table.upstreams.iter().find(|remote| covers(&remote.prefix, repository.as_str())) {
            return Ok(source_at(remote).map_or_else(|| Route::Excluded(remote.clone()), Route::Remote));
        }
        let mut candidates: Vec<Source> = table.fallbacks.iter().filter_map(source_at).collect();
        if candidates.is_empty() {
            return Ok(Route::Local);
        }
        let view = self.reads.local_view()?;
        if candidates.len() > 1 {
            let tags = view.tags(repository, None, OWNER_TAGS_MAX)?;
            let owner = tags.iter().find_map(|(_, row)| Ingest::job_of(&row.actor));
            candidates.sort_by_key(|source| owner != Some(source.remote.name.as_str()));
        }
        let source = candidates.swap_remove(0);
        match &source.remote.job {
            Some(job) if view.is_repository_deleted(job, repository)? => Ok(Route::Local),
            _ => Ok(Route::Remote(source)),
        }
    }

    fn table(&self) -> Result<Arc<Table>, view::Error> {
        let table = self.table.read().clone();
        if table.version == Some(*self.changes.borrow()) {
            return Ok(table);
        }
        let mut table = self.table.write();
        let version = Some(*self.changes.borrow());
        if table.version != version {
            *table = Arc::new(self.load(&table, version)?);
        }
        Ok(table.clone())
    }

    /// Unchanged remotes are kept, with their health.
    fn load(&self, previous: &Table, version: Option<u64>) -> Result<Table, view::Error> {
        let view = self.reads.local_view()?;
        let upstream = |row: Upstream| match previous.upstreams.iter().find(|remote| remote.name == row.name) {
            Some(remote) if remote.changed == row.changed && remote.connection == row.remote => remote.clone(),
            other => Arc::new(self.upstream(row, other.map(|remote| remote.stats.clone()).unwrap_or_default())),
        };
        let fallback = |job: ImportJob| match previous.fallbacks.iter().find(|remote| remote.changed == job.changed) {
            Some(remote) if remote.connection == job.remote => remote.clone(),
            _ => Arc::new(self.fallback(job)),
        };
        let has_fallback = |job: &ImportJob| job.phase == ImportPhase::Cutover && job.remote.url.starts_with("http");
        Ok(Table {
            version,
            upstreams: view.upstreams()?.into_iter().map(upstream).collect(),
            fallbacks: view.imports()?.into_iter().filter(has_fallback).map(fallback).collect(),
        })
    }

    fn upstream(&self, row: Upstream, stats: Arc<Stats>) -> Remote {
        let settings = Settings::decode(&row.settings);
        let (include, exclude) = (settings.allow.clone(), settings.deny.clone());
        let names = NameMap { prefix: row.prefix, include, exclude, ..NameMap::default() };
        Remote { stats, ..self.remote(row.name, names, settings, row.changed, row.remote) }
    }

    fn fallback(&self, job: ImportJob) -> Remote {
        let ImportSettings { via, repositories, tags } = serde_json::from_slice(&job.settings).unwrap_or_default();
        let settings = Settings::for_fallback(via.filter(|region| !region.is_empty()));
        let remote = self.remote(job.name.clone(), job.names.clone(), settings, job.changed, job.remote.clone());
        Remote { job: Some(job), tags: NameMap { include: tags, ..NameMap::default() }, repositories, ..remote }
    }

    fn remote(&self, name: String, names: NameMap, settings: Settings, changed: Revision, row: rows::Remote) -> Remote {
        Remote {
            name,
            prefix: names.prefix.clone(),
            names,
            settings,
            stats: Arc::default(),
            changed,
            health: Mutex::default(),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            running_lookups: Semaphore::new(RUNNING_LOOKUPS_MAX),
            warming: Arc::default(),
            job: None,
            tags: NameMap::default(),
            repositories: BTreeSet::new(),
            connection: row,
            clients: self.clients.clone(),
            tasks: self.tasks.clone(),
        }
    }
}
