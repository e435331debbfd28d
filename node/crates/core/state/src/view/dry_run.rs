//! Tries a sequence of commands, each on the state that the earlier ones would leave.

use std::collections::BTreeSet;

use super::{Error, View};
use crate::apply::apply;
use crate::command::{Command, Proposal};
use crate::outcome::{Outcome, Refusal};
use crate::table::Batch;

impl View {
    /// The position of the first proposal that would be refused, and the reason. Changes nothing. A manifest that would
    /// only have to wait for its blobs to replicate passes. This is slow, so use `spawn_blocking`.
    pub fn first_refusal(self, proposals: impl Iterator<Item = Proposal>) -> Result<Option<(usize, Refusal)>, Error> {
        let first_index = self.revision.0 + 1;
        let mut batch = Batch::dry_run(self.rows)?;
        let mut waiting = BTreeSet::new();
        for (position, mut proposal) in proposals.enumerate() {
            let mut manifest = None;
            if let Command::PutManifest(put) = &mut proposal.command {
                // A waiting manifest is not in the batch. It must not hide other reasons to refuse its index.
                put.children.retain(|child| !waiting.contains(&child.digest));
                manifest = Some(put.digest);
            }
            match apply(&mut batch, first_index + position as u64, &proposal)?.outcome {
                Outcome::Refused(Refusal::NotYetDurable { .. }) => waiting.extend(manifest),
                Outcome::Refused(refusal) => return Ok(Some((position, refusal))),
                _ => {}
            }
        }
        Ok(None)
    }
}
