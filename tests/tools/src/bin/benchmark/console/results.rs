//! Collects the console's figures, and compares them with their targets.

use tests::cluster::Cluster;

use crate::report::Row;

#[derive(Default)]
pub(crate) struct Results {
    pub(crate) rows: Vec<Row>,
    pub(crate) missed: Vec<String>,
}

impl Results {
    /// Adds a figure that should stay below `limit`.
    pub(crate) fn add(&mut self, name: &str, value: f64, limit: f64, unit: &str) {
        self.rows.push(Row::new(name, format!("{value:.1} {unit}"), format!("{limit} {unit}")));
        if value >= limit {
            self.missed.push(name.to_owned());
        }
    }
}

/// The node's resident memory without its code, in megabytes.
pub(crate) fn memory_mb(cluster: &Cluster) -> f64 {
    let node = cluster.regions[0].process();
    node.resident().saturating_sub(node.resident_code()) as f64 / 1e6
}
