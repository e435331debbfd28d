//! Handles to the other subsystems, and the reasons why work can fail.

use std::sync::Arc;

use consensus::{Origin, ProposeError, ReadConsistency, ReadError};
use domain::Revision;
use remotes::Remotes;
use state::command::{Command, RemoteChange};
use state::rows::{PushMirror, Remote, RemoteKind};
use state::{View, view};
use tokio::sync::Semaphore;

use crate::settings::split_url;

/// Each read takes a thread, and hundreds of items can be ready together.
pub(crate) const CONCURRENT_READS: usize = 4;
/// How the reason for [`Error::ForeignImage`] starts. Checkpoints store it, so it must not change.
pub(crate) const FOREIGN_IMAGE: &str = "the target's tag points to an image that this registry does not have";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Target(#[from] upstream::Error),
    /// The local image cannot be sent.
    #[error("{0}")]
    Image(String),
    #[error(transparent)]
    State(#[from] view::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The target's tag has an image that this registry has never had. The field is the mirror's name.
    #[error("{FOREIGN_IMAGE}; import it, or overwrite it with `cluster-cli mirror sync {0}`")]
    ForeignImage(String),
    #[error("another worker has claimed the mirror")]
    Fenced,
}

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) reads: consensus::Reads,
    pub(crate) writes: consensus::Writes,
    pub(crate) registry: registry::Handle,
    pub(crate) remotes: Remotes,
    pub(crate) read_slots: Arc<Semaphore>,
}

impl Context {
    /// Reads the local state on the blocking thread pool.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _slot = self.read_slots.acquire().await;
        let view = self.reads.local_view()?;
        let result = runtime::spawn_blocking(move || work(&view)).await;
        result.map_err(|error| view::Error { detail: error.to_string() })?
    }

    /// The current state, provided that the claim in `row` still holds. The target knows no fencing tokens, so this
    /// precedes every request that overwrites or deletes.
    pub(crate) async fn confirm_claim(&self, row: &PushMirror) -> Result<View, Error> {
        let view = self.reads.view(ReadConsistency::Linearizable, None).await?;
        let holds = view.mirror(&row.name)?.is_some_and(|current| current.claim == row.claim);
        if holds { Ok(view) } else { Err(Error::Fenced) }
    }

    pub(crate) async fn propose(&self, origin: Origin, change: RemoteChange) -> Result<Revision, ProposeError> {
        Ok(self.writes.propose(origin, Command::Remote(change)).await?.revision)
    }

    /// The client takes complete names, because the URL's path can be a whole repository.
    pub(crate) fn client(&self, row: &PushMirror) -> Result<upstream::Client, upstream::Error> {
        let remote = Remote { url: split_url(&row.remote.url).0.to_owned(), ..row.remote.clone() };
        self.remotes.client(&RemoteKind::Mirror.sealing_context(&row.name), &remote).map(upstream::Client::for_copies)
    }
}
