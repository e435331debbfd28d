//! Reads the few rows that a node needs before it can talk to its peers, to find out whether their pages are intact.

use kv::database::{Error, Snapshot};

use super::TABLE;
use super::batch::CLUSTER_SPACES;
use super::space::Space;

/// Reads the bookkeeping rows and the cluster's configuration, without decoding them. Their number does not depend on
/// the number of images. Blocking.
pub fn probe_cluster_rows(rows: &Snapshot) -> Result<(), Error> {
    for &space in [Space::Meta, Space::Hash, Space::LastApplied, Space::Membership].iter().chain(CLUSTER_SPACES) {
        rows.scan_prefix(TABLE, &[space as u8])?.try_for_each(|row| row.map(drop))?;
    }
    Ok(())
}
