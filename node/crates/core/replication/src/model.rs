//! Types shared by this crate's modules. They start no tasks and do no I/O.

pub(crate) mod backup;
pub(crate) mod chain;
pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod findings;
pub(crate) mod handoff;
pub(crate) mod metadata;
pub(crate) mod order;
pub(crate) mod receivers;
pub(crate) mod recent;
pub(crate) mod time_budget;
pub(crate) mod weak_table;
