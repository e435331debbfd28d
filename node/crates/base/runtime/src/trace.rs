//! Spans for sampled requests, on top of the OpenTelemetry API. The node installs the SDK.
//!
//! The current span is a task-local, like the request id, so tracing is independent of the log filter. Outside a
//! sampled request a [`Span`] is empty: it allocates nothing and reads neither the clock nor random numbers.

mod context;

use std::fmt::Display;
use std::sync::OnceLock;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt as _;
use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::trace::{Span as _, SpanBuilder, Status, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use tokio_util::either::Either;

use crate::clock;

pub use context::SpanContext;
pub use opentelemetry::trace::SpanKind;

const TEXT_BYTES_MAX: usize = 300;

static TRACER: OnceLock<BoxedTracer> = OnceLock::new();

tokio::task_local! {
    static CURRENT: SpanContext;
}

/// Turns tracing on for this process. Only the first call has an effect.
pub fn enable(tracer: BoxedTracer) {
    TRACER.get_or_init(|| tracer);
}

pub fn is_enabled() -> bool {
    TRACER.get().is_some()
}

/// The current span, or `None` outside a sampled request.
pub fn current() -> Option<SpanContext> {
    CURRENT.try_with(|context| *context).ok()
}

/// Runs `work` with `context`, if any, as the current span.
pub fn scope<F: Future>(context: Option<SpanContext>, work: F) -> impl Future<Output = F::Output> {
    match context {
        Some(context) => Either::Left(CURRENT.scope(context, work)),
        None => Either::Right(work),
    }
}

/// A running span, which ends when it is dropped.
#[must_use]
pub struct Span(Option<Box<Running>>);

struct Running {
    span: BoxedSpan,
    error_type: Option<String>,
}

impl Span {
    /// Starts a child of the current span. It is empty if there is none.
    pub fn child(name: &'static str, kind: SpanKind) -> Span {
        current().map_or(Span(None), |parent| Span::start(name, kind, Some(parent)))
    }

    /// Starts a span, which is empty unless it is sampled. Without a parent, it begins a new trace.
    pub fn start(name: impl Display, kind: SpanKind, parent: Option<SpanContext>) -> Span {
        Span::build(SpanBuilder::from_name(truncate(name)).with_kind(kind), parent)
    }

    /// Starts a span `age` ago, for work that learns of its trace after it has begun.
    pub fn backdated(name: &'static str, parent: SpanContext, age: Duration) -> Span {
        let start = UNIX_EPOCH + Duration::from_millis(clock::wall_ms()).saturating_sub(age);
        Span::build(SpanBuilder::from_name(name).with_start_time(start), Some(parent))
    }

    fn build(builder: SpanBuilder, parent: Option<SpanContext>) -> Span {
        let parent = parent.map(|parent| Context::new().with_remote_span_context(parent.into())).unwrap_or_default();
        let span = TRACER.get().map(|tracer| builder.start_with_context(tracer, &parent));
        Span(span.filter(BoxedSpan::is_recording).map(|span| Box::new(Running { span, error_type: None })))
    }

    /// `None` if the span is empty.
    pub fn context(&self) -> Option<SpanContext> {
        self.0.as_ref().map(|running| running.span.span_context().into())
    }

    pub fn set_text(&mut self, key: &'static str, value: impl Display) {
        self.update(|running| running.span.set_attribute(KeyValue::new(key, truncate(value))));
    }

    pub fn set_number(&mut self, key: &'static str, value: u64) {
        self.update(|running| running.span.set_attribute(KeyValue::new(key, i64::try_from(value).unwrap_or(i64::MAX))));
    }

    /// Points to related spans, which may belong to other traces.
    pub fn add_links(&mut self, links: impl Iterator<Item = SpanContext>) {
        self.update(|running| links.for_each(|link| running.span.add_link(link.into(), Vec::new())));
    }

    /// Marks the span as failed. Pass a class of errors and never a message, which could quote a secret.
    pub fn fail(&mut self, error_type: impl Display) {
        self.update(|running| running.error_type = Some(truncate(error_type)));
    }

    pub fn clear_failure(&mut self) {
        self.update(|running| running.error_type = None);
    }

    /// Calls `work` with this as the current span.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.context() {
            Some(context) => CURRENT.sync_scope(context, work),
            None => work(),
        }
    }

    /// Runs `work` in this span and then ends it. `error_type` classifies the output. If the future is dropped first,
    /// the span fails as `cancelled`.
    pub fn run<F: Future>(
        mut self,
        work: F,
        error_type: fn(&F::Output) -> Option<&'static str>,
    ) -> impl Future<Output = F::Output> {
        self.fail("cancelled");
        scope(self.context(), work).map(move |output| {
            self.update(|running| running.error_type = error_type(&output).map(str::to_owned));
            output
        })
    }

    fn update(&mut self, change: impl FnOnce(&mut Running)) {
        if let Some(running) = &mut self.0 {
            change(running);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(error_type) = self.error_type.take() {
            self.span.set_attribute(KeyValue::new("error.type", error_type));
            self.span.set_status(Status::error(""));
        }
    }
}

fn truncate(value: impl Display) -> String {
    let text = value.to_string();
    // Copy, so that the queue does not keep the long allocation.
    if text.len() > TEXT_BYTES_MAX { text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_cut_between_characters() {
        assert_eq!(truncate(format!("a{}", "é".repeat(TEXT_BYTES_MAX))).len(), TEXT_BYTES_MAX - 1);
    }
}
