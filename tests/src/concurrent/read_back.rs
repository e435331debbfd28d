//! Reads what a client has just written, in one region or in all.

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;

use super::actor::Actor;
use crate::client::HttpRequest;
use crate::history::{Name, Put, Read, ReadConsistency, ReadTarget, Request};

/// A slower read is abandoned, so that one unreachable region does not slow down the reads of the others.
const READ_TIMEOUT: Duration = Duration::from_millis(300);
/// Separates the numbers of one client's concurrent reads, because each client of a history is sequential.
const READER_ID_STRIDE: usize = 100;

/// The resource that a write changed, and its path within the repository.
fn changed_by(written: &Request) -> Option<(ReadTarget, String)> {
    let tag = |tag: &Name| (ReadTarget::Tag(tag.clone()), format!("manifests/{tag}"));
    Some(match written {
        Request::PutManifest(Put { tags, .. }) if !tags.is_empty() => tag(&tags[0]),
        Request::DeleteTag { tag: deleted, .. } => tag(deleted),
        Request::PutManifest(Put { digest, .. }) | Request::DeleteManifest { digest, .. } => {
            (ReadTarget::Manifest(digest.clone()), format!("manifests/{digest}"))
        }
        Request::PushBlob { digest, .. } | Request::MountBlob { digest, .. } | Request::DeleteBlob { digest, .. } => {
            (ReadTarget::GetBlob(digest.clone()), format!("blobs/{digest}"))
        }
        Request::Read(_) => return None,
    })
}

impl Actor {
    /// Reads a write back from a random region with local consistency. Only the minimum revision guarantees that it is
    /// visible.
    pub(super) async fn read_own_write(&mut self, written: &Request, revision: u64) {
        let Some((target, path)) = changed_by(written) else { return };
        let repository = written.repository().clone();
        let http_request = HttpRequest::new(Method::GET, format!("/v2/{repository}/{path}"))
            .header("longshore-consistency", "local")
            .header("longshore-min-revision", revision.to_string());
        let (consistency, min_revision) = (ReadConsistency::Local, Some(revision));
        let request = Request::Read(Read { repository, target, consistency, min_revision });
        let region = self.pick(&self.regions.clone());
        self.recorder.send_recorded((self.number, &region), &self.fixtures, request, http_request).await;
    }

    /// Reads a write back from all regions in parallel, before most have applied it. Then reads that name in a random
    /// repository, which a lease holder may serve without waiting for other clients' writes.
    pub(super) async fn read_in_all_regions(&mut self, written: &Request) {
        let Some((target, path)) = changed_by(written) else { return };
        let (method, target) = match target {
            // A GET would wait for the blob's bytes to cross the network.
            ReadTarget::GetBlob(digest) => (Method::HEAD, ReadTarget::HeadBlob(digest)),
            target => (Method::GET, target),
        };
        let other = self.pick(&self.fixtures.repositories.clone());
        for repository in [written.repository().clone(), other] {
            let http_request = HttpRequest::new(method.clone(), format!("/v2/{repository}/{path}"))
                .header("longshore-consistency", "strict");
            let consistency = ReadConsistency::Strict;
            let request = Request::Read(Read { repository, target: target.clone(), consistency, min_revision: None });
            let mut reads = Vec::new();
            for region in &self.regions {
                let client = (self.number + READER_ID_STRIDE * (region.index + 1), region);
                let read = self.recorder.send_recorded(client, &self.fixtures, request.clone(), http_request.clone());
                reads.push(tokio::time::timeout(READ_TIMEOUT, read));
            }
            join_all(reads).await;
        }
    }
}
