//! Sets up the OpenTelemetry SDK, which samples, queues and batches the spans of `runtime::trace`.
//!
//! ```text
//! server_spans   one span for each registry request and peer call
//! exporter       the resource, retries and warnings
//! transport      gRPC and HTTP
//! grpc_retry     which gRPC statuses are retried, and when
//! files          the headers file and the CA file
//! ```

mod exporter;
mod files;
mod grpc_retry;
mod server_spans;
mod transport;

use std::time::Duration;

use opentelemetry::global::{self, BoxedTracer};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider};

use super::logs::Logs;
use crate::config::keys::Tracing;
use exporter::Exporter;
use files::SetupError;
use transport::Transport;

pub use server_spans::{trace_peer_calls, trace_requests};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Further spans are dropped, so that no request waits for the receiver.
const QUEUED_SPANS_MAX: usize = 4096;
const BATCH_SPANS_MAX: usize = 512;
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// Owns the export threads, if tracing is on.
pub struct Traces(Option<SdkTracerProvider>);

impl Traces {
    /// Turns tracing on if an endpoint is configured. The receiver need not be reachable.
    pub fn start(config: &Tracing, logs: Logs) -> Result<Traces, SetupError> {
        let Some(transport) = Transport::new(config)? else { return Ok(Traces(None)) };
        let exporter = Exporter::new(transport, config.service_name.clone(), logs).map_err(|error| SetupError {
            key: "tracing.endpoint",
            problem: format!("failed to start the export thread: {error}"),
            hint: "check the process limits",
        })?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUED_SPANS_MAX)
            .with_max_export_batch_size(BATCH_SPANS_MAX)
            .with_scheduled_delay(BATCH_DELAY);
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.sample_ratio.0))))
            .with_span_processor(BatchSpanProcessor::new(exporter, batches.build()))
            .build();
        global::set_text_map_propagator(TraceContextPropagator::new());
        runtime::trace::enable(BoxedTracer::new(Box::new(provider.tracer("longshore"))));
        Ok(Traces(Some(provider)))
    }

    /// Validates the endpoint and the files without connecting.
    pub fn check(config: &Tracing) -> Result<(), SetupError> {
        Transport::new(config).map(drop)
    }

    /// Exports the queued spans, for at most two seconds.
    pub(crate) async fn flush(self) {
        let Some(provider) = self.0 else { return };
        let flushing = runtime::spawn_blocking(move || provider.shutdown_with_timeout(FLUSH_TIMEOUT));
        // The SDK's own timeout does not cover the wait for its thread to exit.
        if !matches!(tokio::time::timeout(FLUSH_TIMEOUT, flushing).await, Ok(Ok(Ok(())))) {
            tracing::warn!(code = "trace_spans_dropped", "the OTLP receiver did not take the last spans in time");
        }
    }
}
