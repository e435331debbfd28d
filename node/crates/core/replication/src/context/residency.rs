//! The check that precedes every transfer of a stored blob to another node.

use std::collections::BTreeSet;

use domain::{Digest, NodeId};
use state::view::Error;

use super::Context;
use super::cluster::blocking;
use crate::model::error::FetchError;

pub(crate) const BARRED: &str = "strict residency keeps the blob out of this region";

impl Context {
    /// The `digests` that strict residency keeps out of a node's region.
    pub(crate) async fn barred_blobs(&self, node: NodeId, digests: &[Digest]) -> Result<BTreeSet<Digest>, Error> {
        let Some(reads) = self.cluster.reads() else { return Ok(BTreeSet::new()) };
        let zones = reads.zones()?;
        if !zones.has_strict() {
            return Ok(BTreeSet::new());
        }
        let view = reads.local_view()?;
        let row = view.node(node)?.ok_or_else(|| Error { detail: format!("node {node} is not known yet") })?;
        let region = view.region_of(row.member)?;
        if zones.excluding(region).next().is_none() {
            return Ok(BTreeSet::new());
        }
        let digests = digests.to_vec();
        blocking(move || view.barred_blobs(&zones, region, &digests)).await
    }

    /// False if strict residency keeps a repository's blobs out of the region of any of these nodes.
    pub(crate) fn may_receive(&self, receivers: &[NodeId], repository: &str) -> bool {
        let Some(zones) = self.cluster.reads().map(consensus::Reads::zones) else { return true };
        let nodes = self.nodes();
        let mut regions = receivers.iter().map(|node| Some(nodes.iter().find(|peer| peer.node == *node)?.region));
        zones.is_ok_and(|zones| regions.all(|region| region.is_some_and(|it| zones.of(repository).permits(it))))
    }

    /// Fails if strict residency keeps the blob out of this region.
    pub(crate) async fn check_permitted(&self, digest: Digest) -> Result<(), FetchError> {
        match self.barred_blobs(self.cluster.node(), &[digest]).await {
            Ok(barred) if barred.is_empty() => Ok(()),
            Ok(_) => Err(FetchError::Local { digest, detail: BARRED.to_owned() }),
            Err(error) => Err(FetchError::Local { digest, detail: error.to_string() }),
        }
    }

    /// Counts the `digests` that this node has cached from other members.
    pub(crate) async fn count_cached(&self, digests: &[Digest]) -> Result<u64, blobs::handle::ReadError> {
        let digests = BTreeSet::from_iter(digests);
        let cached = self.blobs.cached_blobs().await?;
        Ok(cached.iter().filter(|blob| !blob.is_from_bucket && digests.contains(&blob.digest)).count() as u64)
    }

    /// The `digests` that this node must not send to `receivers`, which only mTLS identifies. Outside a strict zone
    /// it hands over its own and inherited replicas, but passes on none from another member's part of a shared bucket.
    pub(crate) async fn withheld_blobs(
        &self,
        receivers: &[NodeId],
        digests: &[Digest],
    ) -> Result<BTreeSet<Digest>, Error> {
        let mut withheld = BTreeSet::new();
        for receiver in receivers {
            withheld.extend(self.barred_blobs(*receiver, digests).await?);
        }
        for digest in self.barred_blobs(self.cluster.node(), digests).await? {
            let info = self.cluster.blob_info(&digest)?;
            if info.local_replica.is_none() && info.shared_replica.is_none_or(|replica| !replica.is_inherited()) {
                withheld.insert(digest);
            }
        }
        Ok(withheld)
    }
}
