//! Vulnerability scanning: the requests of workers, the operators' settings, and queries of the results.
//!
//! ```text
//! find, report, exceptions   searches; one image's findings; exceptions
//! status, leader             the queue and its waits; backfills, and databases in a pull-through cache
//! results                    submitted results
//! jobs, documents            claims and leases; stores documents, and serves them to workers
//! database                   the advisory database
//! worker                     the calling worker, and how its commands are proposed
//! ```

pub mod database;
pub mod documents;
pub mod exceptions;
pub mod find;
pub mod jobs;
pub mod leader;
pub mod report;
pub mod results;
pub mod status;
pub mod worker;
