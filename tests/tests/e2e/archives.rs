//! Exports, and imports from OCI layouts and from the storage of CNCF distribution.

mod export;
mod fixture;
mod layout;
mod storage;
