//! The Prometheus registry. Most metrics are computed from the live state at scrape time.

use std::fmt;
use std::sync::Arc;

use admin::phase::PhaseCell;
use node_http::Limits;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{self, Registry};
use runtime::histogram::HistogramSnapshot;

use super::names::{self, Metric};
use super::samples::{Number, Value, samples};
use crate::certificate::Certificate;

/// The metrics of a node. Cheap to clone.
#[derive(Clone)]
pub struct Metrics(Arc<Mutex<Registry>>);

impl Metrics {
    pub fn new(phase: PhaseCell, limits: Limits, certificate: Option<Certificate>) -> Self {
        let metrics = Metrics(Arc::default());
        let started = runtime::clock::wall_ms() / 1_000;
        metrics.observe(move || samples(&phase.get(), &limits, certificate.as_ref()));
        metrics.observe(move || vec![(names::PROCESS_START, started.into())]);
        metrics
    }

    pub(crate) fn observe_backups(&self, phase: PhaseCell) {
        self.observe(move || {
            let status = phase.get().services().map(|it| it.backups.status.lock().clone()).unwrap_or_default();
            vec![
                (names::BACKUP_SUCCESS, (status.last_success_ms / 1_000).into()),
                (names::BACKUP_FAILURES, status.failures.into()),
                (names::BACKUP_INTERVAL, status.interval.unwrap_or_default().as_secs().into()),
                (names::BACKUP_PENDING, status.pending_bytes.into()),
                (names::BACKUP_SENT, status.sent_bytes.into()),
                (names::BACKUP_REPAIRS, status.repaired_blobs.into()),
            ]
        });
    }

    pub(crate) fn observe_lost_secrets(&self, count: impl Fn() -> usize + Send + Sync + 'static) {
        self.observe(move || vec![(names::LOST_SECRETS, count().into())]);
    }

    pub(crate) fn observe_split_brain(&self, count: impl Fn() -> usize + Send + Sync + 'static) {
        self.observe(move || vec![(names::SPLIT_BRAIN_NODES, count().into())]);
    }

    /// Calls `read` at every scrape.
    fn observe(&self, read: impl Fn() -> Samples + Send + Sync + 'static) {
        self.0.lock().register_collector(Box::new(NodeCollector(Box::new(read))));
    }

    /// Lets another module register its own metrics.
    pub(crate) fn register(&self, metric: Metric, value: &(impl registry::Metric + Clone)) {
        self.0.lock().register(metric.name, metric.help, value.clone());
    }

    /// Renders the OpenMetrics text format.
    pub fn render(&self) -> Result<String, fmt::Error> {
        let mut rendered = String::new();
        text::encode(&mut rendered, &self.0.lock())?;
        Ok(rendered)
    }
}

type Samples = Vec<(Metric, Value)>;

#[derive(derive_more::Debug)]
#[debug("NodeCollector")]
struct NodeCollector(Box<dyn Fn() -> Samples + Send + Sync>);

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (metric, value) in (self.0)() {
            let mut line = encoder.encode_descriptor(metric.name, metric.help, None, metric.kind)?;
            match value {
                Value::Single(number) => encode_number(line, metric.kind, number)?,
                Value::Series(series) => {
                    for (labels, number) in series {
                        encode_number(line.encode_family(&labels)?, metric.kind, number)?;
                    }
                }
                Value::Durations(HistogramSnapshot { buckets, count, sum }) => {
                    line.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
                }
            }
        }
        Ok(())
    }
}

fn encode_number(line: MetricEncoder<'_>, kind: MetricType, number: Number) -> Result<(), fmt::Error> {
    match (kind, number) {
        (MetricType::Counter, Number::Integer(value)) => ConstCounter::new(value).encode(line),
        (MetricType::Counter, Number::Float(value)) => ConstCounter::new(value).encode(line),
        (_, Number::Integer(value)) => ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(line),
        (_, Number::Float(value)) => ConstGauge::new(value).encode(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::names::METRICS;
    use node_http::Settings;

    #[test]
    fn starting_node_reports_not_ready() {
        let rendered = Metrics::new(PhaseCell::default(), Limits::new(Settings::default()), None).render().unwrap();
        assert!(rendered.contains("\nlongshore_ready 0\n"), "{rendered}");
        assert!(rendered.contains("# HELP longshore_ready 1 when this node serves pulls"), "{rendered}");
    }

    #[test]
    fn metric_names_are_prefixed_and_unique() {
        // Process metrics use the standard Prometheus names.
        let has_prefix = |name: &str| name.starts_with("longshore_") || name.starts_with("process_");
        let mut names: Vec<&str> = METRICS.iter().map(|metric| metric.name).collect();
        assert!(names.iter().all(|name| has_prefix(name) && !name.ends_with("_total")));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), METRICS.len());
    }

    fn markdown_table() -> String {
        let mut table = "| Metric | Type | Meaning |\n| --- | --- | --- |\n".to_owned();
        for metric in METRICS {
            let (suffix, kind) = match metric.kind {
                MetricType::Counter => ("_total", "counter"),
                MetricType::Gauge => ("", "gauge"),
                MetricType::Histogram => ("", "histogram"),
                other => panic!("undocumented metric type {other:?}"),
            };
            table.push_str(&format!("| `{}{suffix}` | {kind} | {} |\n", metric.name, metric.help));
        }
        table
    }

    #[test]
    fn documented_metrics_are_up_to_date() {
        crate::config::tests::reference::assert_generated("metrics.md", &markdown_table());
    }
}
