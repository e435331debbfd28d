//! `audit`, `events`, `pulls` and `webhook`: the records of what happens in a cluster, and their delivery.

pub(crate) mod audit;
pub(crate) mod events;
pub(crate) mod pulls;
pub(crate) mod webhook;
