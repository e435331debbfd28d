//! `lease`, `timing` and `leader`: the cluster-wide settings that affect the latency of reads, writes and failovers.

pub(crate) mod leader;
pub(crate) mod lease;
mod rpc;
pub(crate) mod timing;
