//! Logs, metrics and traces.

mod access_log;
mod logs;
mod metrics;
mod names;
mod requests;
mod samples;
mod traces;
mod writer;

pub use logs::Logs;
pub use metrics::Metrics;
pub(crate) use names::DNS_ANSWERS;
pub use requests::instrument;
pub use traces::{Traces, trace_peer_calls, trace_requests};
pub use writer::flush as flush_logs;
