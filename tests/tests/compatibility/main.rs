//! This build opens the data of every released commit, and keeps its interface.
//!
//! `releases/COMMIT` holds what the script `record` got from that commit's programs. Those files never change.

mod data;
mod fields;
mod interface;
mod migration;
mod openapi;
mod release;
