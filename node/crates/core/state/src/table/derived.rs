//! In-memory indexes that are derived from the rows. Each is loaded once for an open database, when something first
//! needs it. After that, each batch updates it from the rows that it changes, and commits both together.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use kv::database::{Derived, Snapshot};

use super::Error;
use super::read::ReadState;

/// The position of each index in [`Slots`].
pub(crate) enum Slot {
    Access,
    Zones,
    RowCounts,
    Gates,
}

/// Commits that leave an index unchanged share its slot, so loading it for one of them loads it for all.
#[derive(Default)]
pub(super) struct Slots(pub(super) [Derived; 4]);

impl Slots {
    pub(super) fn into_derived(self) -> Derived {
        filled(Arc::new(self))
    }
}

/// A clone must take constant time, because readers keep the versions of earlier commits.
pub(crate) trait DerivedIndex: Any + Clone + Send + Sync {
    const SLOT: Slot;

    fn depends_on(key: &[u8]) -> bool;

    fn load(rows: &Snapshot) -> Result<Self, Error>;

    /// Reads a changed row again. The order of updates must not matter.
    fn update(&mut self, state: &impl ReadState, key: &[u8]) -> Result<(), Error>;
}

fn filled(value: Arc<dyn Any + Send + Sync>) -> Derived {
    Arc::new(OnceLock::from(value))
}

fn slot_of<T: DerivedIndex>(rows: &Snapshot) -> Derived {
    let slots = rows.derived().get_or_init(|| Arc::new(Slots::default()) as Arc<dyn Any + Send + Sync>);
    slots.downcast_ref::<Slots>().map(|slots| Arc::clone(&slots.0[T::SLOT as usize])).unwrap_or_default()
}

/// The index of a snapshot.
pub(crate) fn read<T: DerivedIndex>(rows: &Snapshot) -> Result<Arc<T>, Error> {
    let slot = slot_of::<T>(rows);
    if let Some(index) = slot.get().and_then(|index| Arc::clone(index).downcast::<T>().ok()) {
        return Ok(index);
    }
    let index = Arc::new(T::load(rows)?);
    slot.get_or_init(|| index.clone() as Arc<dyn Any + Send + Sync>);
    Ok(index)
}

/// The index of a batch.
pub(super) struct BatchIndex<T> {
    /// `None` until the batch first needs it.
    current: RefCell<Option<Arc<T>>>,
    /// The changed rows that `current` does not reflect yet.
    pending: RefCell<BTreeSet<Vec<u8>>>,
}

impl<T: DerivedIndex> BatchIndex<T> {
    pub(super) fn new() -> Self {
        BatchIndex { current: RefCell::new(None), pending: RefCell::default() }
    }

    pub(super) fn record_change(&mut self, key: &[u8]) {
        if T::depends_on(key) {
            self.pending.get_mut().insert(key.to_vec());
        }
    }

    /// `batch` is `base` with the recorded changes.
    pub(super) fn get(&self, base: &Snapshot, batch: &impl ReadState) -> Result<Arc<T>, Error> {
        let mut index = self.current.take().map_or_else(|| read::<T>(base), Ok)?;
        for key in self.pending.take() {
            T::update(Arc::make_mut(&mut index), batch, &key)?;
        }
        self.current.replace(Some(Arc::clone(&index)));
        Ok(index)
    }

    /// The slot that goes with the batch's rows. An index that is not loaded stays so.
    pub(super) fn next_slot(&self, base: &Snapshot, batch: &impl ReadState) -> Result<Derived, Error> {
        let slot = slot_of::<T>(base);
        if self.current.borrow().is_none() && self.pending.borrow().is_empty() {
            return Ok(slot);
        }
        if slot.get().is_none() {
            return Ok(Derived::default());
        }
        let index: Arc<T> = self.get(base, batch)?;
        Ok(filled(index))
    }
}
