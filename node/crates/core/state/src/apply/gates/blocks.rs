//! Blocks, which refuse a manifest in every repository (format level 20 and later).

use domain::Digest;

use crate::apply::{ApplyContext, ApplyError, check_limit};
use crate::outcome::{GateError, LimitKind};
use crate::rows::Block;
use crate::table::cluster::Marker;
use crate::table::gates::{block_key, blocked_prefix};
use crate::table::read::ReadState as _;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    /// Removes the block if there is no `reason`.
    pub(super) fn set_block(
        &mut self,
        digest: &Digest,
        import: &str,
        reason: Option<&str>,
        parts: &[Digest],
    ) -> Result<(), ApplyError> {
        if reason.is_some_and(|reason| reason.trim_ascii().is_empty() || reason.len() > Block::REASON_BYTES_MAX) {
            return Err(GateError::Reason.into());
        }
        check_limit(LimitKind::Children, parts.len(), Block::PARTS_MAX)?;
        let key = block_key(digest, import);
        let before: Option<Block> = self.state.row(&key)?;
        if before.is_none() && reason.is_some() {
            self.check_room_in(Space::Blocks, LimitKind::Blocks, Block::COUNT_MAX)?;
        }
        let changed = self.last_change()?;
        let after = reason.map(|reason| Block { reason: reason.to_owned(), parts: parts.to_vec(), changed });
        for (block, marker) in [(&before, None), (&after, Some(&Marker))] {
            for refused in block.iter().flat_map(|block| block.parts.iter().chain([digest])) {
                self.state.set([blocked_prefix(refused), key.clone()].concat(), marker)?;
            }
        }
        self.state.set(key, after.as_ref())?;
        Ok(self.state.put(space::root(Space::BlocksRevision), &self.index)?)
    }
}
