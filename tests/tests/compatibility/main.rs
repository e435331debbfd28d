//! This build opens the data, backups and exports of every release, and keeps the interface of the newest one.
//!
//! `releases/COMMIT` holds what the script `record` got from that commit's programs. Those files never change.

mod data;
mod dev;
mod exports;
mod fields;
mod interface;
mod level;
mod migration;
mod openapi;
mod release;
