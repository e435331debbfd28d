//! Tests of the blob store through its public interface. They share one program, because each program costs a link
//! step. A test that changes a limit of the whole process needs its own program, like `shortage.rs`.

#![allow(clippy::unwrap_used, reason = "test code")]

mod common;
mod crash;
mod disk_full;
mod downloads;
mod finalize;
mod incoming;
mod inventory;
mod reads;
mod small;
mod uploads;
