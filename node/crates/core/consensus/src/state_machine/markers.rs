//! Markers that record this node's divergence or removal. They are stored in the state file, outside the replicated
//! rows.

use domain::{NodeId, Revision};
use state::codec::{DecodeError, Reader, Row, Writer};

use crate::model::{DivergenceStatus, Removal};

/// Key of the divergence marker.
pub(crate) const DIVERGED: &[u8] = b"diverged";
/// Key of the removal marker.
pub(crate) const REMOVED: &[u8] = b"removed";

/// Records that a majority of the voters has a different state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DivergenceMarker {
    /// The log index at which the hashes differ.
    pub(crate) index: Revision,
    /// This node's hash.
    pub(crate) ours: [u8; 32],
    /// The majority's hash.
    pub(crate) theirs: [u8; 32],
    pub(crate) majority: Vec<NodeId>,
}

impl Row for DivergenceMarker {
    fn write(&self, to: &mut Writer) {
        to.u64(self.index.0);
        to.raw(&self.ours);
        to.raw(&self.theirs);
        to.list(&self.majority, |to, node| to.u64(node.0));
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (index, ours, theirs) = (from.revision()?, from.array()?, from.array()?);
        let majority = from.list(|from| from.u64().map(NodeId))?;
        Ok(DivergenceMarker { index, ours, theirs, majority })
    }
}

impl Row for Removal {
    fn write(&self, to: &mut Writer) {
        let Removal { successor, revision, reported_by } = self;
        to.option(successor.map(|node| node.0), Writer::u64);
        to.u64(revision.0);
        to.u64(reported_by.0);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let successor = from.option(Reader::u64)?.map(NodeId);
        Ok(Removal { successor, revision: from.revision()?, reported_by: NodeId(from.u64()?) })
    }
}

impl From<DivergenceMarker> for DivergenceStatus {
    fn from(marker: DivergenceMarker) -> Self {
        let DivergenceMarker { index, ours: _, theirs: _, majority } = marker;
        DivergenceStatus::Diverged { index, majority: majority.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use domain::digest::encode_hex;

    use super::*;

    fn line<R: Row + PartialEq + std::fmt::Debug>(name: &str, key: &[u8], row: &R) -> String {
        let value = row.encode();
        assert_eq!(R::decode(&value).as_ref(), Ok(row), "{name}");
        for length in 0..value.len() {
            assert!(R::decode(&value[..length]).is_err(), "{name} truncated to {length} bytes");
        }
        format!("{name} {} {}\n", encode_hex(key), encode_hex(&value))
    }

    /// Existing lines of `marks_golden.txt` (name, key, value) must never change. New lines may be added.
    #[test]
    fn encoding_matches_golden_bytes() {
        let majority = vec![NodeId(2), NodeId(3)];
        let diverged = DivergenceMarker { index: Revision(9), ours: [0x88; 32], theirs: [0x99; 32], majority };
        let removed = Removal { successor: Some(NodeId(4)), revision: Revision(9), reported_by: NodeId(1) };
        let lines = line("diverged", DIVERGED, &diverged) + &line("removed", REMOVED, &removed);
        assert_eq!(lines, include_str!("marks_golden.txt"), "\n{lines}");
    }
}
