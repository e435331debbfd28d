//! A concurrent workload. Clients push, mount, tag, delete and list the same content, and record every response for
//! [`crate::history`] to check.

mod actor;
mod fixtures;
mod read_back;
mod recorder;
mod uploads;

pub use actor::{Actor, CLIENT_ID_STRIDE};
pub use fixtures::{BlobFixture, Fixtures, ManifestFixture};
pub use recorder::{FaultSettings, Recorder, RegionClient};
