//! Deduplicates retried requests. Each outcome is stored under `as_of ‖ request id` until it leaves the deduplication
//! window.

use std::ops::Bound;

use domain::Revision;

use super::CommandResponse;
use crate::command::Proposal;
use crate::table::cluster::RequestRow;
use crate::table::read::{Direction, ReadState};
use crate::table::space::{self, KeyBuilder, Space};
use crate::table::{Batch, Error};

/// Returns the recorded response if this request has been applied before.
pub(super) fn lookup(state: &Batch, proposal: &Proposal) -> Result<Option<CommandResponse>, Error> {
    let row: Option<RequestRow> = state.row(&space::request(proposal.as_of, proposal.request))?;
    Ok(row.map(|RequestRow { revision, outcome }| CommandResponse { revision, outcome }))
}

/// Stores the response for retries of this request.
pub(super) fn record(
    state: &mut Batch,
    proposal: &Proposal,
    response: &CommandResponse,
    is_legacy: bool,
) -> Result<(), Error> {
    let row = if is_legacy {
        RequestRow::legacy(response.revision)
    } else {
        RequestRow { revision: response.revision, outcome: response.outcome.clone() }
    };
    state.put(space::request(proposal.as_of, proposal.request), &row)
}

/// Deletes up to `limit` rows below `horizon`, the start of the deduplication window.
pub(super) fn prune(state: &mut Batch, horizon: Revision, limit: usize) -> Result<(), Error> {
    if horizon.0 == 0 {
        return Ok(());
    }
    let first = space::root(Space::Requests);
    // No rows are added below the horizon, so the scan can resume after the last pruned key.
    let lower = state.last_pruned.as_deref().map_or(Bound::Included(first.as_slice()), Bound::Excluded);
    let upper = KeyBuilder::new(Space::Requests).u64(horizon.0).build();
    let expired = state.entries(lower, Bound::Excluded(&upper), Direction::Ascending, limit)?;
    for (key, _) in expired {
        state.delete(key.clone())?;
        state.last_pruned = Some(key);
    }
    Ok(())
}
