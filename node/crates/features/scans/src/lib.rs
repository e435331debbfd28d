//! Layer 1: the documents of vulnerability scanning, and the protocol between nodes and scan workers. It does no I/O.
//!
//! A worker catalogs an image once, which gives an SBOM in CycloneDX and Trivy's [`Analysis`]. The packages and the
//! analysis form a [`PackageSet`], which many images share. Matching it against a database gives [`Findings`]. Nodes
//! store SBOMs, package sets and findings as gzip blobs.
//!
//! ```text
//! protocol, trivy, vex          the worker's messages; Trivy's report and database metadata; OpenVEX statements
//! search                        names and versions as users write them
//! findings, package_set         the stored documents
//! aliases, analysis, purl       the other ids of advisories; the input of matching; package URLs
//! document                      compression and limits
//! ```

pub mod aliases;
pub mod analysis;
pub mod document;
pub mod findings;
pub mod package_set;
pub mod protocol;
pub mod purl;
pub mod search;
pub mod trivy;
pub mod vex;

pub use analysis::Analysis;
pub use document::{Error, compress, decompress};
pub use findings::{Finding, Findings};
pub use package_set::{OperatingSystem, Package, PackageSet};
