//! Gives a stopped node another blob store, and keeps its metadata and its vote.
//!
//! When the node opens that store, the cluster closes the previous one and the member backfills. The identity file is
//! written last, so an interrupted change keeps the node from starting until it is repeated.

use domain::{ClusterId, Revision, StoreId};
use state::view::{Freshness, View};

use super::compact::lock_databases;
use super::files::{self, read_identity_header, storage_error};
use super::identity_file::{self, IdentityFile};
use super::{Error, FormatStore, UnconfirmedMarker, store_applicant};
use crate::log::layout::METADATA;
use crate::model::Config;

/// Returns true if the store differs from the previous one. `relabel` may first mark an unlabelled directory as the
/// previous store. Blocking.
pub fn adopt_store(
    config: &Config,
    relabel: impl FnOnce(StoreId, ClusterId) -> std::io::Result<()>,
    format: FormatStore,
) -> Result<bool, Error> {
    let Some(identity) = identity_file::read(&config.data)? else {
        let detail = format!("{} is not the data directory of a cluster member", config.data.display());
        return Err(Error::Identity { detail });
    };
    let [(state, _), (log, _)] = lock_databases(config)?;
    let expected = identity.identity_header();
    for header in [read_identity_header(&state, "stamp")?, read_identity_header(&log, METADATA)?] {
        if header.as_deref().and_then(without_store) != without_store(&expected) {
            let detail = format!("the log or state does not match the identity file; {}", identity.rejoin_hint());
            return Err(Error::Identity { detail });
        }
    }
    let view = View::new(state.read().map_err(storage_error)?, Revision(0), Freshness::Local);
    let applicant = store_applicant(&view, identity.member)?;
    relabel(identity.store, identity.cluster).map_err(storage_error)?;
    let store = format(identity.cluster, applicant).map_err(storage_error)?.id;
    if view.store(store).map_err(storage_error)?.is_some_and(|row| row.member != identity.member) {
        let detail = format!("blob store {store} belongs to another member; mount this member's disk, or an empty one");
        return Err(Error::Identity { detail });
    }
    drop(view);
    UnconfirmedMarker::new(&config.data).create().map_err(storage_error)?;
    let next = IdentityFile { store, ..identity.clone() };
    files::write_headers(&log, &state, &next)?;
    identity_file::write(&config.data, &next)?;
    Ok(store != identity.store)
}

/// The store is the last field of an identity header.
fn without_store(header: &[u8]) -> Option<&[u8]> {
    header.rsplitn(2, |byte| *byte == b'.').nth(1)
}
