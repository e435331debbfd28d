//! Applies the limits to a request body while it arrives, because its length may be unknown.

use std::sync::Arc;

use blobs::handle::{SessionKey, SessionStatus};
use domain::Digest;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use super::LocalSessions;
use super::quota::Demand;
use crate::upload::model::{Body, BodyError, Error};

/// The distance between two checks.
const STEP_BYTES: u64 = 1024 * 1024;
/// The disk space that a body claims ahead. It covers the next step, and the bytes that are not written yet.
const AHEAD_BYTES: u64 = 8 * STEP_BYTES;

/// Counts an upload as running until dropped.
pub(super) struct Meter {
    local: LocalSessions,
    demand: Demand,
    refusal: Arc<Mutex<Option<Error>>>,
}

impl LocalSessions {
    pub(super) fn meter(&self, key: SessionKey, status: &SessionStatus, digest: Option<Digest>) -> Meter {
        let demand = Demand { key, repository: status.repository.clone(), size: status.offset, digest };
        if demand.size > 0 {
            self.running.lock().insert(key, (demand.repository.clone(), demand.size));
        }
        Meter { local: self.clone(), demand, refusal: Arc::default() }
    }
}

impl Meter {
    /// Returns the same body, which fails once it exceeds a quota.
    pub(super) fn wrap(&self, body: Body) -> Body {
        let start = (body, self.local.clone(), self.demand.clone(), Arc::clone(&self.refusal), self.demand.size);
        let metered = stream::unfold(start, |(mut body, local, mut demand, refusal, mut checked)| async move {
            if demand.size - checked >= STEP_BYTES {
                checked = demand.size;
                local.running.lock().insert(demand.key, (demand.repository.clone(), demand.size));
                if let Err(error) = local.check_quotas(&demand).await {
                    *refusal.lock() = Some(error);
                    body = Box::pin(stream::iter([Err(BodyError::from_peer("the quota is exceeded"))]));
                } else {
                    local.replication.free_space_for(AHEAD_BYTES).await;
                }
            }
            let piece = body.next().await?;
            demand.size += piece.as_ref().map_or(0, |bytes| bytes.len() as u64);
            Some((piece, (body, local, demand, refusal, checked)))
        });
        Box::pin(metered.fuse())
    }

    /// Why the body was cut short, if it was.
    pub(super) fn take_refusal(self) -> Option<Error> {
        self.refusal.lock().take()
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.local.running.lock().remove(&self.demand.key);
    }
}
