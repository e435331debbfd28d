//! Confirms that replicas exist now, so that another replica may be given up. Only the file or object counts, and only
//! in a healthy store.

use std::sync::Arc;
use std::time::Duration;

use domain::{Digest, NodeId};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::ReplicaHealth;
use crate::model::findings::{CheckOptions, ConfirmOptions, ReplicaCondition};
use crate::peers::network;

const BLOBS_PER_CALL: usize = 250;
/// Calls in flight to one node. A call that verifies contents runs alone, because its deadline assumes the whole disk.
const CONCURRENT_CALLS: usize = 4;
const CONCURRENT_PROBES: usize = 32;
const CONCURRENT_READS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(15);

impl ReplicaHealth {
    /// Asks a node, possibly this one, which of these blobs it confirms. Each blob comes with its size. Fails if the
    /// node is unreachable or its store is unhealthy, also for an empty list.
    pub(crate) async fn confirm_at(
        self: &Arc<Self>,
        node: NodeId,
        blobs: &[(Digest, u64)],
        options: ConfirmOptions,
    ) -> Result<Vec<Digest>, String> {
        if blobs.is_empty() {
            return self.confirm_page(node, blobs, options).await;
        }
        let calls = if options.deep { 1 } else { CONCURRENT_CALLS };
        let mut confirmed = Vec::new();
        for group in blobs.chunks(calls * BLOBS_PER_CALL) {
            let answers = try_join_all(group.chunks(BLOBS_PER_CALL).map(|page| self.confirm_page(node, page, options)));
            confirmed.extend(answers.await?.into_iter().flatten());
        }
        Ok(confirmed)
    }

    async fn confirm_page(
        self: &Arc<Self>,
        node: NodeId,
        page: &[(Digest, u64)],
        options: ConfirmOptions,
    ) -> Result<Vec<Digest>, String> {
        let digests: Vec<Digest> = page.iter().map(|(digest, _)| *digest).collect();
        let bytes: u64 = if options.deep { page.iter().map(|(_, size)| size).sum() } else { 0 };
        let limit = TIMEOUT + Duration::from_secs(bytes / network::READ_RATE_MIN);
        let conditions = if node == self.context.cluster.node() {
            let answer = tokio::time::timeout(limit, self.confirm(digests.clone(), options)).await;
            answer.map_err(|_| "its store does not respond".to_owned())??
        } else {
            network::confirm(&self.context, node, &digests, options, limit).await.map_err(|error| error.to_string())?
        };
        let intact = digests.into_iter().zip(conditions).filter(|(_, found)| *found == ReplicaCondition::Intact);
        Ok(intact.map(|(digest, _)| digest).collect())
    }

    /// Answers for this node's store.
    pub(crate) async fn confirm(
        self: &Arc<Self>,
        digests: Vec<Digest>,
        options: ConfirmOptions,
    ) -> Result<Vec<ReplicaCondition>, String> {
        self.require_healthy_store()?;
        let checks = stream::iter(digests).map(|digest| self.confirm_one(digest, options));
        let conditions =
            checks.buffered(if options.deep { CONCURRENT_READS } else { CONCURRENT_PROBES }).try_collect().await?;
        // These checks may have paused repair.
        self.require_healthy_store()?;
        Ok(conditions)
    }

    fn require_healthy_store(&self) -> Result<(), String> {
        if self.needs_confirmation() {
            return Err("its repair is paused".to_owned());
        }
        if let Some(fault) = self.context.blobs.disk_fault().filter(blobs::VolumeFault::blocks_reads) {
            return Err(format!("its blob disk {fault}"));
        }
        let failure = self.context.blobs.bucket_read_error().or_else(|| self.context.blobs.bucket_write_error());
        failure.map_or(Ok(()), |error| Err(format!("its bucket is failing: {error}")))
    }

    async fn confirm_one(
        self: &Arc<Self>,
        digest: Digest,
        options: ConfirmOptions,
    ) -> Result<ReplicaCondition, String> {
        let ConfirmOptions { deep, repair, shared } = options;
        let (info, _) = self.blob_info(&digest).map_err(|error| error.to_string())?;
        // A corrupt file exists too, so one that was found damaged has to be read again.
        let deep =
            deep || info.local_replica.is_some_and(|copy| self.state.lock().damage.contains_key(&(digest, copy)));
        match info.readable_replica(digest) {
            Some(replica) if self.is_suspect(replica.copy) => Ok(ReplicaCondition::Corrupt),
            Some(replica) if shared && replica.section.is_some() => {
                let exists = self.context.blobs.probe_shared(replica).await.map_err(|error| error.to_string())?;
                Ok(if exists { ReplicaCondition::Intact } else { ReplicaCondition::Missing })
            }
            _ => self.check(&digest, CheckOptions { deep, repair }).await.map_err(|error| error.to_string()),
        }
    }
}
