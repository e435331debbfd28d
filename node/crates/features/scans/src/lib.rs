//! Layer 1: the documents of vulnerability scanning, and the protocol between nodes and scan workers. It does no I/O.
//!
//! A worker catalogs an image once, which gives an SBOM in CycloneDX. The SBOM reduces to a [`PackageSet`], which many
//! images share. Matching a package set against a database gives [`Findings`]. Nodes store all three as gzip blobs.
//!
//! ```text
//! protocol, trivy, vex          the worker's messages; Trivy's report and database metadata; OpenVEX statements
//! findings, package_set         the stored documents
//! document, time                compression and limits; timestamps
//! ```

pub mod document;
pub mod findings;
pub mod package_set;
pub mod protocol;
pub mod time;
pub mod trivy;
pub mod vex;

pub use document::{Error, compress, decompress};
pub use findings::{Finding, Findings};
pub use package_set::{OperatingSystem, Package, PackageSet};
