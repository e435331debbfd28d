//! Data that a node keeps in memory, outside the replicated state.

pub mod availability;
pub mod backups;
pub mod contents;
pub mod export_activity;
pub mod findings_index;
pub mod inventory_index;
pub mod scan_activity;
pub mod service;
