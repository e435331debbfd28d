//! Finds a blob that the cluster already holds and that a repository is entitled to.
//!
//! A source may answer 200 to a HEAD for any digest, so its word alone never adds a blob. It must also have delivered
//! those bytes before. Only its upstream can write under a cache prefix, so an entry under that prefix is the proof.

use domain::{Digest, RepositoryName};
use state::view::{self, View};

use super::context::Context;
use super::error::Error;
use super::flight::Flight;
use super::peers;

/// Beyond this many repositories of an upstream, a shared layer may be downloaded again.
const SEARCHED_REPOSITORIES_MAX: usize = 20_000;

/// Adds a held blob to the flight's repository if it is entitled to it. Returns whether the repository has it now.
pub(super) async fn reuse(context: &Context, flight: &Flight) -> Result<bool, Error> {
    let (source, digest, ingester) = (&flight.source, flight.digest, context.registry.ingest());
    if ingester.blob_size(&source.repository, &digest).map_err(Error::storage)?.is_some() {
        return Ok(true);
    }
    let view = context.reads.local_view()?;
    let from = if view.contains_blob(&source.repository, &digest)? {
        // Adding it again restarts the grace period of garbage collection.
        source.repository.clone()
    } else if source.is_fallback() {
        // Clients push to these repositories, so their entries prove nothing.
        return Ok(false);
    } else {
        let prefix = source.remote.prefix.clone();
        let search = runtime::spawn_blocking(move || find_under(&view, &prefix, &digest));
        let Some(from) = search.await.map_err(Error::storage)?? else { return Ok(false) };
        // The upstream decides which of its repositories contain the blob. After a failure, the GET gives the answer.
        if peers::head(context, source, digest).await.is_err() {
            return Ok(false);
        }
        from
    };
    Ok(ingester.add_blob_entry(source.origin(), Some(&from), &source.repository, digest).await.unwrap_or(false))
}

fn find_under(view: &View, prefix: &str, digest: &Digest) -> Result<Option<RepositoryName>, view::Error> {
    let mut last: Option<RepositoryName> = None;
    for _ in 0..SEARCHED_REPOSITORIES_MAX {
        let Some(next) = view.next_repository_under(prefix, last.as_ref().map(RepositoryName::as_str))? else { break };
        if view.contains_blob(&next, digest)? {
            return Ok(Some(next));
        }
        last = Some(next);
    }
    Ok(None)
}
