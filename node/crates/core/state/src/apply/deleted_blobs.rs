//! Limits the blobs that wait out their grace period (format level 18 and later).
//!
//! A blob without entries belongs to the repository that had the last one. Such blobs may take as much space again as
//! each byte quota of their owner. Beyond that they are *surplus*, and are collected early. So are those with a replica
//! outside their owner's strict placement, because placement moves skip them. The grace period protects running pushes,
//! so a blob stays if a manifest could still reference it where it is.

use domain::{Digest, RepositoryName};

use super::{ApplyContext, quota};
use crate::level::OWNERSHIP_LEVEL;
use crate::rows::{Placement, QuotaRow};
use crate::table::Error;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::team::{DeletedBlobRow, TeamTrash};
use crate::table::zones::resident_placement;

/// True if the deleted blobs exceed one of these quotas.
pub(crate) fn exceed_any(state: &impl ReadState, quotas: &[(String, QuotaRow)]) -> Result<bool, Error> {
    for (prefix, quota) in quotas {
        if TeamTrash::DeletedBytes.bytes_under(state, prefix)? > quota.allowed.bytes.unwrap_or(u64::MAX) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The repositories with a hidden entry for the blob.
pub(super) fn hidden_in(state: &impl ReadState, digest: &Digest) -> Result<Vec<RepositoryName>, Error> {
    state.keys(&TeamTrash::HiddenIn.blob_key(digest).build(), None, usize::MAX)
}

pub(crate) fn is_surplus(state: &impl ReadState, digest: &Digest) -> Result<bool, Error> {
    let Some(DeletedBlobRow { owner }) = state.row(&TeamTrash::DeletedBlobs.blob_key(digest).build())? else {
        return Ok(false);
    };
    if !exceed_any(state, &state.quotas_of(&owner)?)? && !is_misplaced(state, &owner, digest)? {
        return Ok(false);
    }
    for repository in hidden_in(state, digest)? {
        if quota::can_fit_hidden_entries(state, &repository)? && !is_misplaced(state, &repository, digest)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if the blob has a replica that the repository's strict residency forbids.
fn is_misplaced(state: &impl ReadState, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    let placement = resident_placement(state, repository.as_str())?;
    if placement == Placement::Everywhere {
        return Ok(false);
    }
    for (store, _) in state.holder_rows(digest)? {
        if let Some(store) = state.store(store)?
            && !placement.includes(state.region_of(store.member)?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

impl ApplyContext<'_> {
    pub(super) fn set_blob_owner(&mut self, digest: &Digest, size: u64, owner: &RepositoryName) -> Result<(), Error> {
        if self.meta.format_level < OWNERSHIP_LEVEL {
            return Ok(());
        }
        self.state.put(TeamTrash::DeletedBlobs.blob_key(digest).build(), &DeletedBlobRow { owner: owner.clone() })?;
        self.count_bytes(TeamTrash::DeletedBytes, owner, size, true)
    }

    pub(super) fn clear_blob_owner(&mut self, digest: &Digest, size: u64) -> Result<(), Error> {
        let key = TeamTrash::DeletedBlobs.blob_key(digest).build();
        let Some(DeletedBlobRow { owner }) = self.state.row(&key)? else { return Ok(()) };
        self.state.delete(key)?;
        self.count_bytes(TeamTrash::DeletedBytes, &owner, size, false)
    }
}
