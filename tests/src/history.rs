//! Checks that a history of concurrent requests is consistent with one sequential order.
//!
//! The registry reports the order itself in `Longshore-Revision`: the log index at which a write was applied, or whose
//! state a read saw. [`check()`] verifies that:
//!
//! - The reported order respects real time.
//! - Replaying the writes in that order through a sequential [`Model`] gives the same responses.
//! - Each read matches the state at its revision.
//! - A linearizable read may report a revision below one that was observed before it started, because a lease holder
//!   waits only for the writes in the read's scope. It must then also match every state up to the observed revision.
//! - Each response without a revision, such as a rejected write, matches some state between the request's start and
//!   end.
//!
//! This module does no I/O and reads no clock.

mod bounds;
mod check;
#[cfg(test)]
mod check_tests;
mod event;
mod model;
mod name;
mod replay;
mod search;
#[cfg(test)]
mod search_tests;

pub use check::{Contradiction, Summary, check};
pub use event::{
    Condition, Event, Outcome, Put, Read, ReadConsistency, ReadTarget, RecordedResponse, Request, ResponseDetail,
};
pub use model::{ExpectedResponse, ManifestCatalog, ManifestRefs, Model};
pub use name::Name;
