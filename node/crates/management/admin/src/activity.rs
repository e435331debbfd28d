//! The audit log, events and webhooks.

pub mod audit;
pub mod events;
pub(crate) mod webhooks;
