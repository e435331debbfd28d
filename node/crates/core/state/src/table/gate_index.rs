//! Finds the gates that name a signer, or that refuse pulls, without reading the others.

use kv::database::Snapshot;
use rpds::RedBlackTreeSetSync;

use super::Error;
use super::derived::{DerivedIndex, Slot};
use super::read::{ReadState, parse_key};
use super::space::Space;
use crate::access::SortedMap;
use crate::rows::{Gate, GateRow};

/// Gates are named by their [`Gate::id`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GateIndex {
    signers_by_gate: SortedMap<Vec<String>>,
    /// Each item is a signer and a gate.
    gates_by_signer: RedBlackTreeSetSync<(String, String)>,
    refusing_pulls: RedBlackTreeSetSync<String>,
}

impl GateIndex {
    /// Sorted.
    pub(crate) fn naming(&self, signer: &str) -> Vec<String> {
        let following = self.gates_by_signer.range((signer.to_owned(), String::new())..);
        following.take_while(|(other, _)| other == signer).map(|(_, id)| id.clone()).collect()
    }

    pub(crate) fn refuses_pulls(&self) -> bool {
        !self.refusing_pulls.is_empty()
    }

    fn set(&mut self, id: String, gate: Option<Gate>) {
        for signer in self.signers_by_gate.get(&id).into_iter().flatten() {
            self.gates_by_signer.remove_mut(&(signer.clone(), id.clone()));
        }
        self.signers_by_gate.remove_mut(&id);
        self.refusing_pulls.remove_mut(&id);
        let Some(gate) = gate else { return };
        for signer in &gate.signed_by {
            self.gates_by_signer.insert_mut((signer.clone(), id.clone()));
        }
        if gate.pulls && !gate.observe {
            self.refusing_pulls.insert_mut(id.clone());
        }
        self.signers_by_gate.insert_mut(id, gate.signed_by);
    }
}

impl DerivedIndex for GateIndex {
    const SLOT: Slot = Slot::Gates;

    fn depends_on(key: &[u8]) -> bool {
        key.first() == Some(&(Space::Gates as u8))
    }

    fn load(rows: &Snapshot) -> Result<Self, Error> {
        let mut index = GateIndex::default();
        for (id, row) in rows.all::<String, GateRow>(Space::Gates)? {
            index.set(id, Some(row.gate));
        }
        Ok(index)
    }

    fn update(&mut self, state: &impl ReadState, key: &[u8]) -> Result<(), Error> {
        self.set(parse_key(key, 1)?, state.row::<GateRow>(key)?.map(|row| row.gate));
        Ok(())
    }
}
