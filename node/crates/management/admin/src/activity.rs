//! The audit log, the pull log, events and webhooks.

pub mod audit;
pub mod events;
pub mod pulls;
pub(crate) mod webhooks;
