//! The crate's public API. Requests for repositories without a source go straight to the registry.

use std::collections::HashMap;
use std::sync::Arc;

use consensus::{Reads, Writes};
use domain::{Reference, RepositoryName, Revision};
use parking_lot::Mutex;
use registry::manifest::{DeleteError, GetError, PutError};
use registry::{ReadFault, ReadOptions, listing};
use remotes::Remotes;
use remotes::supervisor::keep_running;
use runtime::Tasks;

use crate::blob::Blobs;
use crate::health::Failure;
use crate::lookup::Lookups;
use crate::names::Names;
use crate::source::{Route, Source, Sources};

mod attestations;
mod completion;
mod cutover;
mod gated;
mod lists;
mod manifests;
mod status;
mod upstreams;
mod warm;

pub use manifests::ManifestRequest;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// HTTP 404 NAME_UNKNOWN.
    #[error(
        "`{repository}` is not among the repositories that upstream `{upstream}` allows; ask an operator to add it"
    )]
    Excluded { repository: RepositoryName, upstream: String },
    /// HTTP 404 MANIFEST_UNKNOWN.
    #[error("`{reference}` is not known in `{repository}` at upstream `{upstream}`")]
    Unknown { repository: RepositoryName, reference: Reference, upstream: String },
    #[error(transparent)]
    Source(#[from] Failure),
    #[error(transparent)]
    Get(#[from] GetError),
    #[error(transparent)]
    Put(#[from] PutError),
    #[error(transparent)]
    Delete(#[from] DeleteError),
    #[error(transparent)]
    List(#[from] listing::Error),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

impl From<state::view::Error> for Error {
    fn from(error: state::view::Error) -> Self {
        Error::Read(error.into())
    }
}

/// Why a response may differ from the source's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warning {
    /// The source could not be asked.
    Stale,
    /// The source could not be asked, and the list has only the stored entries.
    Partial,
    /// The source answered 404.
    Gone,
}

#[derive(Debug)]
pub struct Served<T> {
    pub value: T,
    pub warning: Option<Warning>,
}

impl<T> From<T> for Served<T> {
    fn from(value: T) -> Self {
        Served { value, warning: None }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    reads: Reads,
    writes: Writes,
    registry: registry::Handle,
    remotes: Remotes,
    sources: Sources,
    names: Arc<Names>,
    blobs: Blobs,
    lookups: Arc<Lookups>,
    attestations: Arc<attestations::Queue>,
    /// The last measured size of each cache, by prefix.
    usage: Arc<Mutex<HashMap<String, state::view::CacheUsage>>>,
    /// The revision of that measurement. Locked while one runs.
    measured: Arc<tokio::sync::Mutex<Revision>>,
}

impl Handle {
    pub fn start(
        metadata: &consensus::Handle,
        registry: registry::Handle,
        store: blobs::Handle,
        remotes: Remotes,
        tasks: &Tasks,
    ) -> Self {
        let (reads, writes, peers) = (metadata.reads.clone(), metadata.writes.clone(), metadata.peers.clone());
        let sources = Sources::new(reads.clone(), remotes.clone(), tasks.clone());
        let blobs = Blobs::new(sources.clone(), registry.clone(), store, reads.clone(), peers, tasks.clone());
        blobs.start_cleanup();
        let lookups = Arc::new(Lookups::new(metadata, registry.clone(), blobs.clone(), tasks.clone()));
        let (usage, measured) = (Arc::default(), Arc::default());
        let names = Arc::new(Names::new(reads.clone()));
        let attestations = Arc::default();
        let handle =
            Handle { reads, writes, registry, remotes, sources, names, blobs, lookups, attestations, usage, measured };
        keep_running(tasks, "cache usage", handle.clone(), Handle::measure_periodically);
        keep_running(tasks, "saved tag lists", handle.clone(), |handle| {
            handle.lookups.saved_tags.clone().sweep_periodically(handle.reads, handle.sources)
        });
        keep_running(tasks, "login checks", handle.remotes.clone(), Remotes::watch_logins);
        keep_running(tasks, "cache completion", handle.clone(), Handle::complete_images);
        keep_running(tasks, "cache attestations", handle.clone(), Handle::fetch_attestations);
        handle
    }

    pub fn add_services(&self, routes: &mut tonic::service::RoutesBuilder) {
        self.blobs.add_services(routes);
        self.lookups.add_service(self.sources.clone(), routes);
    }

    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Imports and mirrors share these clients.
    pub fn remotes(&self) -> &Remotes {
        &self.remotes
    }

    pub fn names(&self) -> &Names {
        &self.names
    }

    pub fn blobs(&self) -> &Blobs {
        &self.blobs
    }

    /// Like [`Handle::source`], but only a linearizable read can show that a repository is excluded.
    ///
    /// Other answers are as new as the local state. A read brings that up to date, so it must ask again afterwards.
    async fn confirmed_source(&self, repository: &RepositoryName) -> Result<Option<Source>, Error> {
        match self.source(repository) {
            Err(Error::Excluded { .. }) => {}
            other => return other,
        }
        Box::pin(self.catch_up(repository)).await?;
        self.source(repository)
    }

    /// Waits until the local state has every acknowledged change that decides the repository's source.
    async fn catch_up(&self, repository: &RepositoryName) -> Result<(), ReadFault> {
        self.registry.manifests().view(repository, ReadOptions::default().strict()).await.map(drop)
    }

    /// The repository's source according to the local state.
    pub fn source(&self, repository: &RepositoryName) -> Result<Option<Source>, Error> {
        match self.sources.route(repository)? {
            Route::Local => Ok(None),
            Route::Remote(source) => Ok(Some(source)),
            Route::Excluded(remote) => {
                Err(Error::Excluded { repository: repository.clone(), upstream: remote.name.clone() })
            }
        }
    }
}
