//! The parts of the node that imports use.

pub(crate) mod location;

use std::sync::Arc;

use consensus::{Origin, ProposeError};
use domain::Revision;
use registry::ingest::Ingester;
use registry::residency::Residency;
use remotes::Remotes;
use state::command::RemoteChange;
use state::rows::{ImportJob, RemoteKind};
use state::view::Error;
use state::{Command, View};
use upstream::Catalog;

use crate::bandwidth::NodeBandwidth;
use crate::failure::Failure;
use crate::job::Job;
use crate::source::Source;
use crate::source::remote::RegistrySource;
use crate::source::series::add_bases;
use crate::source::storage::NodeSources;

pub(crate) struct Services {
    pub(crate) reads: consensus::Reads,
    pub(crate) writes: consensus::Writes,
    pub(crate) ingester: Ingester,
    pub(crate) remotes: Remotes,
    pub(crate) residency: Residency,
    pub(crate) sources: NodeSources,
    pub(crate) bandwidth: NodeBandwidth,
}

/// True for a path or a bucket, as opposed to a registry.
pub(crate) fn is_storage(location: &str) -> bool {
    location.starts_with(['/', '.']) || ["s3://", "gs://", "az://"].iter().any(|scheme| location.starts_with(scheme))
}

impl Services {
    pub(crate) async fn open(&self, job: &Job) -> Result<Arc<dyn Source>, Failure> {
        let (remote, options) = (&job.row.remote, &job.settings.options);
        if let Some(backup) = self.sources.open_backup(&self.reads, &remote.url).await? {
            return Ok(Arc::new(backup));
        }
        if is_storage(&remote.url) {
            let default_repository = options.repositories.first().unwrap_or(&job.row.name);
            let mut source = self.sources.open(&remote.url, default_repository).await?;
            let mut bases = Vec::new();
            for base in &options.bases {
                bases.push(self.sources.open(base, default_repository).await?);
            }
            add_bases(&mut *source, bases)?;
            return Ok(source.into());
        }
        let catalog = if options.uses_gitlab() {
            Catalog::GitLab { api: options.gitlab_api.clone(), path: options.gitlab_path.clone() }
        } else {
            Catalog::Registry
        };
        let client = self.client(&job.row)?;
        let client = if options.needs_current_source() { client.refuse_stale_reads() } else { client };
        Ok(Arc::new(RegistrySource::new(client, catalog, options.follow)))
    }

    pub(crate) fn client(&self, job: &ImportJob) -> Result<upstream::Client, upstream::Error> {
        self.remotes
            .client(&RemoteKind::Import.sealing_context(&job.name), &job.remote)
            .map(upstream::Client::for_copies)
    }

    /// Reads the job's row again, because a key rotation replaces its secrets.
    pub(crate) fn current_client(&self, job: &Job) -> Result<upstream::Client, upstream::Error> {
        let row = self.reads.local_view().and_then(|view| view.import(&job.row.name));
        let row = row.map_err(|error| upstream::Error::new(upstream::ErrorKind::Unavailable, error))?;
        self.client(row.as_ref().unwrap_or(&job.row))
    }

    pub(crate) fn cluster_time_ms(&self) -> Result<u64, Error> {
        Ok(self.reads.local_view()?.meta()?.map_or(0, |meta| meta.cluster_time_ms))
    }

    pub(crate) async fn propose(&self, origin: Origin, change: RemoteChange) -> Result<Revision, ProposeError> {
        Ok(Box::pin(self.writes.propose(origin, Command::Remote(change))).await?.revision)
    }

    /// Reads the local state on the blocking thread pool.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let view = self.reads.local_view()?;
        runtime::spawn_blocking(move || work(&view)).await.map_err(|error| Error { detail: error.to_string() })?
    }
}
