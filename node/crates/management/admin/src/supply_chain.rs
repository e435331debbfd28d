//! Scans, signers, gates and blocks.

pub mod blocks;
pub mod gates;
pub mod scan;
pub mod signers;
