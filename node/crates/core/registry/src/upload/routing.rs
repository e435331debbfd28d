//! Routes a request to the node that has its upload session.
//!
//! The id names the node that opened the session. If that node is unreachable or has handed the session over, the other
//! nodes are asked for it. If none has it, and the request needs no earlier bytes, the upload continues on this node.

use std::time::Duration;

use blobs::handle::Uploader;
use boxed::boxed;
use consensus::ReadConsistency;
use domain::{Digest, NodeId, RepositoryName};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use state::scope::ReadTarget;

use super::Uploads;
use super::model::{BlobCommit, CloseRequest, Error, Patch, Session};
use super::reclaimable_body::ReclaimableBody;
use super::remote::RemoteSessions;
use super::session_id::{SessionContent, SessionId};
use crate::fault::ReadFault;

enum Owner {
    Local,
    Remote(Box<RemoteSessions>),
}

/// True if, after this error from the original owner, another node may have the session.
fn may_be_elsewhere(error: &Error) -> bool {
    matches!(error, Error::Moved | Error::OwnerUnreachable { .. })
}

fn is_empty_blob_digest(digest: &Digest) -> bool {
    digest.algorithm().digest(b"") == *digest
}

/// A node that could take over the sessions of this one.
struct Successor {
    node: NodeId,
    is_sibling: bool,
    is_cordoned: bool,
    round_trip: Option<Duration>,
}

/// Prefers siblings, so that the rest of each upload stays in the region. A cordoned sibling is probably the next to
/// stop. One without a round trip may have just restarted, as in a rolling upgrade.
fn rank_successors(mut nodes: Vec<Successor>) -> Vec<NodeId> {
    nodes.retain(|node| node.is_sibling || node.round_trip.is_some());
    nodes.sort_by_key(|node| {
        (!node.is_sibling, node.round_trip.is_none(), node.is_sibling && node.is_cordoned, node.round_trip)
    });
    nodes.iter().map(|node| node.node).collect()
}

impl Uploads {
    /// A session's durable offset.
    #[boxed]
    pub async fn status(&self, repository: &RepositoryName, id: &str) -> Result<Session, Error> {
        let (id, content) = self.verify(id, repository)?;
        let (id, offset) = match self.status_at(id, repository).await {
            // Never assume offset 0 for an unreachable owner: the client may be using a `Location` from before its
            // first chunk.
            Err(error) if may_be_elsewhere(&error) => {
                let id = self.locate(id, content, repository, error).await?;
                (id, self.status_at(id, repository).await?)
            }
            offset => (id, offset?),
        };
        self.session(id, repository, offset)
    }

    /// Appends a chunk.
    #[boxed]
    pub async fn append(
        &self,
        repository: &RepositoryName,
        id: &str,
        uploader: &Uploader,
        patch: Patch,
    ) -> Result<Session, Error> {
        let (id, content) = self.verify(id, repository)?;
        self.check_resident(repository).await?;
        let Patch { chunk, length, budget, body } = patch;
        let (body, unread) = ReclaimableBody::lend(body);
        let error = match self.append_at(id, repository, Patch { chunk, length, budget: budget.clone(), body }).await {
            Err(error) if may_be_elsewhere(&error) => error,
            offset => return self.session(id, repository, offset?),
        };
        let Some(body) = unread.take() else { return Err(error) };
        let is_first_chunk = content == SessionContent::Empty && chunk.is_none_or(|chunk| chunk.offset == 0);
        let id = match self.locate(id, content, repository, error).await {
            Err(error @ Error::OwnerUnreachable { .. }) if is_first_chunk => {
                let local_id = id.reopened_at(self.node());
                self.check_accepts_uploads().await.map_err(|_| error)?;
                self.local.reopen(local_id, repository, uploader).await?;
                local_id
            }
            located => located?,
        };
        let offset = self.append_at(id, repository, Patch { chunk, length, budget, body }).await?;
        self.session(id, repository, offset)
    }

    /// Completes an upload. A retry after success also succeeds, on any node and even if the owner is down.
    #[boxed]
    pub async fn close(
        &self,
        repository: &RepositoryName,
        id: &str,
        uploader: &Uploader,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        let (id, content) = self.verify(id, repository)?;
        self.check_resident(repository).await?;
        let digest = request.digest;
        match self.close_anywhere(id, content, repository, uploader, request).await {
            Err(error) if error.may_follow_success(&digest) => self.succeed_if_stored(repository, digest, error).await,
            other => other,
        }
    }

    async fn close_anywhere(
        &self,
        id: SessionId,
        content: SessionContent,
        repository: &RepositoryName,
        uploader: &Uploader,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        let CloseRequest { digest, chunk, length, budget, body, actor } = request;
        let with_body =
            |body| CloseRequest { digest, chunk, length, budget: budget.clone(), body, actor: actor.clone() };
        let (body, unread) = body.map(ReclaimableBody::lend).unzip();
        let error = match self.close_at(id, repository, with_body(body)).await {
            Err(error) if may_be_elsewhere(&error) => error,
            other => return other,
        };
        let body = match unread.map(ReclaimableBody::take) {
            Some(None) => return Err(error),
            body => body.flatten(),
        };
        let may_be_complete = content == SessionContent::Empty
            && chunk.is_none_or(|chunk| chunk.offset == 0)
            && (body.is_some() || is_empty_blob_digest(&digest));
        match self.locate(id, content, repository, error).await {
            Ok(id) => self.close_at(id, repository, with_body(body)).await,
            Err(error @ Error::OwnerUnreachable { .. })
                if may_be_complete && !self.contains_blob_locally(repository, &digest) =>
            {
                self.check_accepts_uploads().await.map_err(|_| error.clone())?;
                // The digest shows whether this body is the whole blob. If it is not, the owner may have the rest.
                let closed = self.upload_monolithic(repository, uploader, with_body(body)).await;
                closed.map_err(|other| if matches!(other, Error::Digest(_)) { error } else { other })
            }
            Err(error) => Err(error),
        }
    }

    /// Cancels a session and deletes its staged data.
    #[boxed]
    pub async fn cancel(&self, repository: &RepositoryName, id: &str) -> Result<(), Error> {
        let (id, content) = self.verify(id, repository)?;
        let existed = match self.cancel_at(id, repository).await {
            Err(error) if may_be_elsewhere(&error) => {
                self.cancel_at(self.locate(id, content, repository, error).await?, repository).await?
            }
            existed => existed?,
        };
        if existed { Ok(()) } else { Err(Error::Unknown) }
    }

    /// Moves active sessions to other nodes before shutdown, siblings first. Sessions that cannot be moved stay here.
    #[boxed]
    pub async fn hand_over(&self) {
        let metadata = &self.metadata;
        let Ok(view) = metadata.reads.local_view() else { return };
        let members = view.members().unwrap_or_default();
        let candidate = |store: state::rows::Store| {
            let member = members.iter().find(|member| member.id == store.member && member.counts_for_durability())?;
            Some(Successor {
                node: store.node,
                is_sibling: member.region == metadata.reads.region(),
                is_cordoned: member.cordoned,
                round_trip: metadata.peers.round_trip(store.node),
            })
        };
        let stores = view.stores().unwrap_or_default().into_iter();
        let candidates = stores.filter(|store| store.open && store.node != self.node()).filter_map(candidate).collect();
        let targets: Vec<RemoteSessions> =
            rank_successors(candidates).into_iter().filter_map(|node| self.remote(node, &view).ok()?).collect();
        drop(view);
        self.local.hand_over(&targets).await;
    }

    /// Searches the other nodes for a session after its original owner returned `error`.
    async fn locate(
        &self,
        id: SessionId,
        content: SessionContent,
        repository: &RepositoryName,
        error: Error,
    ) -> Result<SessionId, Error> {
        let stores = self.metadata.reads.local_view().and_then(|view| view.stores()).map_err(ReadFault::from)?;
        let others = stores.iter().filter(|store| store.open && store.node != id.node);
        let mut responses: FuturesUnordered<_> = others
            .flat_map(|store| id.continuations_at(store.node, content))
            .map(async |id| (id, self.status_at(id, repository).await))
            .collect();
        let mut all_responded = true;
        while let Some((id, response)) = responses.next().await {
            match response {
                Ok(_) | Err(Error::Ended { .. }) => return Ok(id),
                Err(busy @ Error::Busy { .. }) => return Err(busy),
                Err(Error::Unknown | Error::Moved) => {}
                Err(_) => all_responded = false,
            }
        }
        Err(if error == Error::Moved && all_responded { Error::Unknown } else { error })
    }

    async fn status_at(&self, id: SessionId, repository: &RepositoryName) -> Result<u64, Error> {
        match self.owner(id.node).await? {
            Owner::Local => self.local.status(id, repository).await,
            Owner::Remote(remote) => remote.status(id, repository).await,
        }
    }

    async fn append_at(&self, id: SessionId, repository: &RepositoryName, patch: Patch) -> Result<u64, Error> {
        match self.owner(id.node).await? {
            Owner::Local => self.local.append(id, repository, patch).await,
            Owner::Remote(remote) if !remote.may_receive(&self.metadata, repository) => Err(Error::Unknown),
            Owner::Remote(remote) => {
                let repository = repository.clone();
                let operation = async move { remote.append(id, &repository, patch).await };
                // Keep the stream open after a client disconnect, so that the owner is notified of it.
                self.local.run_to_completion("forward chunk", operation).await
            }
        }
    }

    async fn close_at(
        &self,
        id: SessionId,
        repository: &RepositoryName,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        match self.owner(id.node).await? {
            Owner::Local => self.local.close(id, repository, request).await,
            Owner::Remote(remote) if !remote.may_receive(&self.metadata, repository) => Err(Error::Unknown),
            Owner::Remote(remote) => {
                // Even if the repository already has the blob, the session may still be open with different data. Only
                // the owner knows, so try it briefly.
                let contains_blob = self.contains_blob_locally(repository, &request.digest);
                let remote = if contains_blob { remote.with_short_timeout() } else { *remote };
                let repository = repository.clone();
                let operation = async move { remote.close(id, &repository, request).await };
                self.local.run_to_completion("forward closing PUT", operation).await
            }
        }
    }

    async fn cancel_at(&self, id: SessionId, repository: &RepositoryName) -> Result<bool, Error> {
        match self.owner(id.node).await? {
            Owner::Local => self.local.cancel(id, repository).await,
            Owner::Remote(remote) => remote.cancel(id, repository).await,
        }
    }

    /// Resolves a session's owner. Returns `Unknown` if a linearizable read shows that the node was removed or has no
    /// open store.
    async fn owner(&self, node: NodeId) -> Result<Owner, Error> {
        if node == self.node() {
            return Ok(Owner::Local);
        }
        match self.remote(node, &self.metadata.reads.local_view().map_err(ReadFault::from)?) {
            Ok(Some(remote)) => return Ok(Owner::Remote(Box::new(remote))),
            // The local state may predate the owner's removal.
            Ok(None) | Err(Error::OwnerUnreachable { .. }) => {}
            Err(error) => return Err(error),
        }
        let view = self.metadata.view_of(ReadTarget::Settings, ReadConsistency::Linearizable, None).await?;
        self.remote(node, &view)?.map(|remote| Owner::Remote(Box::new(remote))).ok_or(Error::Unknown)
    }

    fn remote(&self, node: NodeId, view: &state::View) -> Result<Option<RemoteSessions>, Error> {
        let stores = view.stores().map_err(ReadFault::from)?;
        let Some(store) = stores.iter().find(|store| store.node == node && store.open) else { return Ok(None) };
        let Some(member) = view.member(store.member).map_err(ReadFault::from)? else { return Ok(None) };
        let owner = member.name.clone();
        match RemoteSessions::new(
            &self.metadata,
            self.replication.links(),
            node,
            member,
            self.owner_wait_max,
            &self.owner_activity,
        ) {
            Some(remote) => Ok(Some(remote)),
            // The store is open, so the session may still exist.
            None => Err(Error::OwnerUnreachable { member: self.metadata.member().name, owner }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopping_node_hands_its_uploads_to_a_sibling_even_if_another_region_is_nearer() {
        let node = |node, is_sibling, is_cordoned, ms: Option<u64>| Successor {
            node: NodeId(node),
            is_sibling,
            is_cordoned,
            round_trip: ms.map(Duration::from_millis),
        };
        let nodes = vec![
            node(1, false, false, Some(1)),
            node(2, false, false, None),
            node(3, true, false, None),
            node(4, true, true, Some(2)),
            node(5, true, false, Some(3)),
        ];
        assert_eq!(rank_successors(nodes), [5, 4, 3, 1].map(NodeId));
    }
}
