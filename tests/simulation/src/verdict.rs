//! Records the first violated guarantee of a run.

use std::sync::{Arc, Mutex, PoisonError};

use crate::trace::Trace;

/// Clones share the same verdict.
#[derive(Clone, Debug, Default)]
pub struct Verdict(Arc<Mutex<Option<String>>>);

impl Verdict {
    fn lock(&self) -> std::sync::MutexGuard<'_, Option<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a violation, unless an earlier one exists.
    pub fn fail(&self, trace: &Trace, violation: String) {
        let mut first = self.lock();
        if first.is_none() {
            trace.log(&format!("VIOLATION: {violation}"));
            *first = Some(format!("{violation} (after {} ms)", trace.now_ms()));
        }
    }

    pub fn violation(&self) -> Option<String> {
        self.lock().clone()
    }
}
