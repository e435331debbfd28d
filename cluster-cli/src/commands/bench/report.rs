//! Benchmark results as text and JSON.

use serde::Serialize;

use super::target::Target;
use super::workers::{Timings, Workload};
use crate::output::units;

/// Request latencies in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p95: f64,
    pub(crate) p99: f64,
    pub(crate) slowest: f64,
}

impl Latency {
    /// Computes nearest-rank percentiles.
    pub(crate) fn from_micros(mut micros: Vec<u64>) -> Self {
        micros.sort_unstable();
        let rank = |percent: usize| {
            let position = (micros.len() * percent).div_ceil(100).max(1) - 1;
            micros.get(position).map_or(0.0, |micros| *micros as f64 / 1000.0)
        };
        Latency { p50: rank(50), p95: rank(95), p99: rank(99), slowest: rank(100) }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct BenchResult {
    /// `push`, `pull`, `blob heads`, `manifest puts` or `tag gets`.
    pub(crate) what: &'static str,
    pub(crate) targets: Vec<String>,
    pub(crate) connections: u16,
    pub(crate) count: u64,
    /// Size of one blob or manifest.
    pub(crate) size_bytes: u64,
    pub(crate) seconds: f64,
    pub(crate) per_second: f64,
    pub(crate) bytes_per_second: f64,
    pub(crate) latency_ms: Latency,
    /// The CPU time of the `--server-pid` processes per operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server_cpu_ms: Option<f64>,
}

impl BenchResult {
    /// Aggregates all rounds of a workload.
    pub(crate) fn from_rounds(workload: &Workload, rounds: Vec<Timings>) -> Self {
        let seconds: f64 = rounds.iter().map(|round| round.elapsed.as_secs_f64()).sum();
        let cpu_seconds: f64 = rounds.iter().map(|round| round.server_cpu_seconds).sum();
        let micros: Vec<u64> = rounds.into_iter().flat_map(|round| round.latencies_us).collect();
        let count = micros.len() as u64;
        BenchResult {
            what: workload.operation,
            targets: workload.targets.iter().map(Target::url).collect(),
            connections: workload.connections,
            count,
            size_bytes: workload.size_bytes,
            seconds,
            per_second: count as f64 / seconds,
            bytes_per_second: count as f64 * workload.size_bytes as f64 / seconds,
            latency_ms: Latency::from_micros(micros),
            server_cpu_ms: (!workload.server_pids.is_empty()).then_some(cpu_seconds * 1e3 / count as f64),
        }
    }

    pub(crate) fn to_text(&self) -> String {
        let BenchResult {
            what, targets, connections, count, size_bytes, seconds, per_second, bytes_per_second, ..
        } = self;
        let Latency { p50, p95, p99, slowest } = self.latency_ms;
        let [p50, p95, p99, slowest] = [p50, p95, p99, slowest].map(format_ms);
        let size = units::bytes(*size_bytes);
        let connection_count = units::count(u64::from(*connections), "connection");
        // Report bytes per second for large payloads, and operations per second for small ones.
        let speed = if *size_bytes >= 64 * 1024 {
            units::rate(*bytes_per_second)
        } else {
            format!("{}/s", units::thousands(per_second.round() as u64))
        };
        let cpu = self.server_cpu_ms.map(|ms| format!("\n  server CPU   {ms:.3} ms each")).unwrap_or_default();
        format!(
            "{what}: {speed}\n  {} of {size} in {seconds:.2} s over {connection_count} to {}\n  \
             latency   p50 {p50}   p95 {p95}   p99 {p99}   slowest {slowest}{cpu}",
            units::thousands(*count),
            targets.join(", "),
        )
    }
}

fn format_ms(ms: f64) -> String {
    if ms < 10.0 { format!("{ms:.2} ms") } else { format!("{ms:.0} ms") }
}

/// This machine's hash and disk throughput, in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct MachineThroughput {
    pub(crate) sha256: f64,
    pub(crate) blake3: f64,
    pub(crate) write_and_fsync: f64,
}

impl MachineThroughput {
    pub(crate) fn to_text(self) -> String {
        let [sha256, blake3, write] = [self.sha256, self.blake3, self.write_and_fsync].map(units::rate);
        format!("this machine, one thread: sha256 {sha256} · blake3 {blake3} · write+fsync {write}")
    }

    /// Push throughput relative to the slower of hashing and writing, which limits a push.
    pub(crate) fn push_ratio(&self, bytes_per_second: f64) -> f64 {
        bytes_per_second / self.sha256.min(self.write_and_fsync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_nearest_rank() {
        let latency = Latency::from_micros((1..=200).rev().map(|ms| ms * 1000).collect());
        assert_eq!(latency, Latency { p50: 100.0, p95: 190.0, p99: 198.0, slowest: 200.0 });
        assert_eq!(Latency::from_micros(vec![7000]), Latency { p50: 7.0, p95: 7.0, p99: 7.0, slowest: 7.0 });
        assert_eq!(Latency::from_micros(vec![]).p99, 0.0);
    }

    #[test]
    fn throughput_unit_depends_on_payload_size() {
        let mut result = BenchResult {
            what: "push",
            targets: vec!["http://127.0.0.1:5001".to_owned()],
            connections: 4,
            count: 16,
            size_bytes: 64 << 20,
            seconds: 3.2,
            per_second: 5.0,
            bytes_per_second: 335_544_320.0,
            latency_ms: Latency { p50: 512.0, p95: 801.2, p99: 801.2, slowest: 9.5 },
            server_cpu_ms: None,
        };
        let expected = "push: 336 MB/s\n  16 of 67.1 MB in 3.20 s over 4 connections to http://127.0.0.1:5001\n  \
                        latency   p50 512 ms   p95 801 ms   p99 801 ms   slowest 9.50 ms";
        assert_eq!(result.to_text(), expected);
        (result.what, result.size_bytes, result.per_second) = ("tag gets", 700, 12_345.6);
        assert!(result.to_text().starts_with("tag gets: 12,346/s\n"), "{}", result.to_text());
    }
}
