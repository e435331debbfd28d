//! Bounds the single sign-on logins that wait for each issuer, so that one that hangs does not block the others.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const LOGINS_PER_ISSUER_MAX: usize = 64;

/// Holds only the issuers with a login in progress.
#[derive(Default)]
pub(crate) struct LoginSlots(Mutex<HashMap<String, Arc<Semaphore>>>);

impl LoginSlots {
    pub(crate) fn try_acquire(&self, issuer: &str) -> Option<OwnedSemaphorePermit> {
        let mut issuers = self.0.lock();
        issuers.retain(|_, slots| slots.available_permits() < LOGINS_PER_ISSUER_MAX);
        let slots = issuers.entry(issuer.to_owned()).or_insert_with(|| Semaphore::new(LOGINS_PER_ISSUER_MAX).into());
        Arc::clone(slots).try_acquire_owned().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_issuer_does_not_block_another() {
        let slots = LoginSlots::default();
        let held: Vec<_> = (0..=LOGINS_PER_ISSUER_MAX).filter_map(|_| slots.try_acquire("hanging")).collect();
        assert_eq!(held.len(), LOGINS_PER_ISSUER_MAX);
        assert!(slots.try_acquire("working").is_some());
    }
}
