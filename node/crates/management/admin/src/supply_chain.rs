//! Scans, signers, gates and blocks.

mod base_image;
pub mod blocks;
pub mod derived;
pub mod gates;
pub mod scan;
pub mod signers;
