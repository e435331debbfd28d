//! Scans, signers and gates.

pub mod gates;
pub mod scan;
pub mod signers;
