//! Admits a joining node by allocating its node and region ids.

use domain::{NodeId, RegionId};
use state::command::Command;
use state::outcome::Outcome;

use crate::model::{AppliedProposal, Origin, ProposeError};
use crate::propose::Proposer;

/// The outcome of a join request.
pub(crate) enum AdmissionOutcome {
    Admitted(NodeId, RegionId),
    /// The cluster rejected the request.
    Refused(String),
    /// The cluster cannot commit right now.
    Unavailable(String),
}

/// Proposes the command that admits a node. Works on any member. A retried join gets the same ids.
pub(crate) async fn admit(proposer: &Proposer, command: Command) -> AdmissionOutcome {
    match proposer.propose(Origin::new("join"), command).await {
        Ok(AppliedProposal { outcome: Outcome::NodeAdmitted { node, region }, .. }) => {
            AdmissionOutcome::Admitted(node, region)
        }
        Ok(_) => AdmissionOutcome::Refused("unexpected outcome of the join command".to_owned()),
        Err(ProposeError::Refused(refusal)) => AdmissionOutcome::Refused(refusal.to_string()),
        Err(error) => AdmissionOutcome::Unavailable(error.to_string()),
    }
}
