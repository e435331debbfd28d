//! Exports, and imports from OCI layouts, saved images and the storage of CNCF distribution.

mod export;
mod fixture;
mod layout;
mod saved;
mod series;
mod storage;
