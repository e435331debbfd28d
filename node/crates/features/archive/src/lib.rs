//! Layer 1: image formats on disk, for imports and exports. All I/O blocks.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! chart              the README and values of a Helm chart
//! empty_layer        recognizes a layer without files
//! destination        writes and resumes an export
//! tree               reads an untrusted directory or tar file
//! docker             the archives of `docker save`
//! tarball            the tar format
//! compressed         gzip and zstd
//! index, inventory   the names in an OCI layout; lists of digests
//! provenance         where and when an export was taken
//! layout, storage    paths in an OCI layout, and in the storage of CNCF distribution
//! verify             digest checks
//! slice              a range of a file
//! ```

pub mod chart;
pub mod compressed;
pub mod destination;
pub mod docker;
pub mod empty_layer;
pub mod index;
pub mod inventory;
pub mod layout;
pub mod provenance;
pub mod slice;
pub mod storage;
pub mod tarball;
pub mod tree;
pub mod verify;
