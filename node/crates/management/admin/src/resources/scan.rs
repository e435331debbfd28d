//! Vulnerability scanning: the routes of workers and of operators, and the results.

pub mod database;
pub mod exceptions;
pub mod find;
pub mod jobs;
pub mod report;
pub mod status;
pub mod verdicts;
