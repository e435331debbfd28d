//! The identity of a span, and its form as a W3C `traceparent` header.

use std::collections::HashMap;

use opentelemetry::trace::{self as api, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use opentelemetry::{Context, global};

/// Longest accepted header. Version 00 has 55 bytes, and later versions may append fields.
const HEADER_BYTES_MAX: usize = 512;

/// OpenTelemetry's span context without `tracestate`, so that it has a fixed size and holds no client's text. Displayed
/// as a `traceparent` header.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq)]
#[display("00-{trace_id}-{span_id}-{flags:02x}")]
pub struct SpanContext {
    trace_id: TraceId,
    span_id: SpanId,
    flags: TraceFlags,
    is_remote: bool,
}

impl SpanContext {
    /// The name of the HTTP header and of the gRPC metadata key.
    pub const HEADER: &'static str = "traceparent";

    /// Returns `None` if the header is malformed or tracing is off.
    pub fn parse(header: &str) -> Option<Self> {
        // The SDK's propagator accepts fields of any width, and a leading plus sign.
        let widths = header.split('-').take(4).map(|field| if field.starts_with('+') { 0 } else { field.len() });
        if header.len() > HEADER_BYTES_MAX || !widths.eq([2, 32, 16, 2]) {
            return None;
        }
        let headers = HashMap::from([(Self::HEADER.to_owned(), header.to_owned())]);
        let context = global::get_text_map_propagator(|format| format.extract_with_context(&Context::new(), &headers));
        context.has_active_span().then(|| context.span().span_context().into())
    }

    /// The trace id as tracing backends show it.
    pub fn trace_id_hex(self) -> String {
        self.trace_id.to_string()
    }
}

impl Default for SpanContext {
    /// The invalid context, whose ids are zero.
    fn default() -> Self {
        (&api::SpanContext::empty_context()).into()
    }
}

impl From<&api::SpanContext> for SpanContext {
    fn from(span: &api::SpanContext) -> Self {
        let (trace_id, span_id) = (span.trace_id(), span.span_id());
        SpanContext { trace_id, span_id, flags: span.trace_flags(), is_remote: span.is_remote() }
    }
}

impl From<SpanContext> for api::SpanContext {
    fn from(span: SpanContext) -> Self {
        api::SpanContext::new(span.trace_id, span.span_id, span.flags, span.is_remote, TraceState::NONE)
    }
}
