//! Policies, retention, and previews of what a change deletes.

pub mod policy;
pub(crate) mod policy_changes;
pub mod preview;
pub mod residency;
pub mod retention;
