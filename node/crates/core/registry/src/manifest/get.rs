//! Reads a manifest's metadata and body from the same view of the state.

use boxed::boxed;
use bytes::Bytes;
use domain::media_type::is_schema1;
use domain::{Digest, Reference, RepositoryName, Revision};
use state::View;
use state::scope::ReadTarget;

use super::{BLOCKING_BYTES_MIN, Manifests};
use crate::fault::{AsOf, ReadFault};
use crate::gate::Clearance;
use crate::lookup_cache::{self, ManifestHead};
use crate::read::{LookupResult, ReadOptions, blocking};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// Confirmed by a linearizable read at `revision`. HTTP 404 NAME_UNKNOWN.
    #[error("repository `{repository}` is not known")]
    UnknownRepository { repository: RepositoryName, revision: Revision },
    /// No such manifest or tag, as confirmed by a linearizable read at `revision`. HTTP 404 MANIFEST_UNKNOWN.
    #[error("`{reference}` is not known in `{repository}`")]
    Unknown { repository: RepositoryName, reference: Reference, revision: Revision },
    #[error(transparent)]
    Read(#[from] ReadFault),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredManifest {
    /// The digest under which the manifest was pushed.
    pub digest: Digest,
    pub media_type: String,
    /// The body's length in bytes.
    pub size: u64,
    /// Empty for a HEAD request of a stored manifest.
    pub body: Bytes,
    pub as_of: AsOf,
    pub clearance: Clearance,
}

impl Manifests {
    /// Looks up a manifest by tag or digest. With `is_head` the body is not read. Clients act on a tag's digest from
    /// HEAD, so operators can disable stale responses to it. The read does not count as a pull, and no gate applies.
    #[boxed]
    pub async fn get(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        options: ReadOptions,
        is_head: bool,
    ) -> Result<StoredManifest, GetError> {
        let options = if is_head && !self.serve_stale_head { options.strict() } else { options };
        let target = ReadTarget::Manifests(repository);
        let (found, view) =
            self.metadata.lookup_with_view(target, options, |view| look_up(view, repository, reference)).await?;
        let revision = view.revision();
        match found {
            Lookup::Found(head) => Ok(self.load(view, repository, head, is_head).await?),
            Lookup::NoManifest => {
                Err(GetError::Unknown { repository: repository.clone(), reference: reference.clone(), revision })
            }
            Lookup::NoRepository => Err(GetError::UnknownRepository { repository: repository.clone(), revision }),
        }
    }

    /// Like [`Manifests::get`], but a miss is not confirmed with a quorum, and so must not be reported as 404.
    #[boxed]
    pub async fn get_if_stored(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        options: ReadOptions,
        is_head: bool,
    ) -> Result<Option<StoredManifest>, ReadFault> {
        let options = if is_head && !self.serve_stale_head { options.strict() } else { options };
        let view = self.view(repository, options).await?;
        let Lookup::Found(head) = look_up(&view, repository, reference)? else { return Ok(None) };
        self.load(view, repository, head, is_head).await.map(Some)
    }

    /// A view in which the repository's manifests and tags have the requested consistency.
    #[boxed]
    pub async fn view(&self, repository: &RepositoryName, options: ReadOptions) -> Result<View, ReadFault> {
        Ok(self.metadata.lookup_with_view(ReadTarget::Manifests(repository), options, |_| Ok(Some(()))).await?.1)
    }

    async fn load(
        &self,
        view: View,
        repository: &RepositoryName,
        ManifestHead { digest, media_type, size, is_gated }: ManifestHead,
        is_head: bool,
    ) -> Result<StoredManifest, ReadFault> {
        let as_of = AsOf::from_view(&view);
        let clearance = match is_gated {
            false => Clearance::Ungated,
            true if lookup_cache::has_passed(&view, repository, digest) => Clearance::Passed,
            true => Clearance::Unchecked,
        };
        let body = if is_head {
            Bytes::new()
        } else if let Some(body) = self.verifier.cached(&digest).filter(|_| !is_schema1(&media_type)) {
            body
        } else {
            let read = read_body(view, repository.clone(), digest, size).await?;
            self.verify_body(digest, read).await?
        };
        Ok(StoredManifest { digest, media_type, size, body, as_of, clearance })
    }
}

/// Reads small bodies inline and large bodies on the blocking thread pool.
async fn read_body(view: View, repository: RepositoryName, digest: Digest, size: u64) -> Result<Bytes, ReadFault> {
    let read = move || view.manifest_body(&repository, &digest);
    let found = if size < BLOCKING_BYTES_MIN as u64 { read()? } else { blocking(read).await?? };
    found.ok_or_else(|| ReadFault::Internal { detail: format!("the body of `{digest}` is missing") })
}

enum Lookup {
    Found(ManifestHead),
    NoManifest,
    NoRepository,
}

impl LookupResult for Lookup {
    fn is_positive(&self) -> bool {
        matches!(self, Lookup::Found(..))
    }
}

fn look_up(view: &View, repository: &RepositoryName, reference: &Reference) -> Result<Lookup, state::view::Error> {
    let key = (repository.clone(), reference.clone());
    match lookup_cache::manifest(view, key, || read_head(view, repository, reference))? {
        Some(head) => Ok(Lookup::Found(head)),
        None => classify_miss(view, repository),
    }
}

fn read_head(
    view: &View,
    repository: &RepositoryName,
    reference: &Reference,
) -> Result<Option<ManifestHead>, state::view::Error> {
    let digest = match reference {
        Reference::Digest(digest) if view.is_hidden_part(repository, digest)? => return Ok(None),
        Reference::Digest(digest) => *digest,
        Reference::Tag(tag) => match view.tag(repository, tag)? {
            Some(row) => row.digest,
            None => return Ok(None),
        },
    };
    let Some(row) = view.manifest(repository, &digest)? else { return Ok(None) };
    let is_gated = lookup_cache::has_pull_gate(view, repository)? || view.block_of(repository, &digest)?.is_some();
    Ok(Some(ManifestHead { digest, media_type: row.media_type, size: row.size, is_gated }))
}

fn classify_miss(view: &View, repository: &RepositoryName) -> Result<Lookup, state::view::Error> {
    Ok(view.repository(repository)?.map_or(Lookup::NoRepository, |_| Lookup::NoManifest))
}
