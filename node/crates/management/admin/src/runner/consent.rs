//! The risks that a user has accepted. The runner refuses a plan that has others.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use policy::risk;

use crate::Error;
use crate::types::Risk;

/// A request without a `Consent` accepts every risk, as a request to the API does.
pub struct Consent {
    accepted: BTreeSet<u64>,
    planned: Mutex<Vec<Risk>>,
}

impl Consent {
    /// `keys` are those of the risks that the user has seen.
    pub fn to(keys: impl IntoIterator<Item = u64>) -> Consent {
        Consent { accepted: keys.into_iter().collect(), planned: Mutex::default() }
    }

    /// The risks of the request's plans so far.
    pub fn planned(&self) -> Vec<Risk> {
        self.planned.lock().clone()
    }

    pub fn is_sufficient(&self) -> bool {
        risk::unaccepted(&self.planned.lock(), &self.accepted).is_empty()
    }

    /// Records the risks of a plan. A dry run needs no consent.
    pub(super) fn check(&self, risks: &[Risk], is_dry_run: bool) -> Result<(), Error> {
        self.planned.lock().extend_from_slice(risks);
        let unaccepted = risk::unaccepted(risks, &self.accepted);
        if is_dry_run || unaccepted.is_empty() {
            return Ok(());
        }
        let message = format!("nothing was changed, because the plan has grown: it {}", risk::describe(unaccepted));
        Err(Error::precondition(message, "repeat the change to review the new plan"))
    }
}
