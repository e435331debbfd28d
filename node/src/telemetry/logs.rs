//! Formats log lines as text or JSON, and adds the region, member, node and request to each.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domain::text::{escape, escape_json, is_unprintable};
use domain::{MemberName, NodeId, RegionName};
use parking_lot::RwLock;
use runtime::correlation::{self, Request};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{JsonFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt as layer, reload};

use super::writer::Queue;
use crate::config::LogFormat;
use crate::config::keys::Log;

/// The node that writes the logs.
#[derive(Clone)]
pub(super) struct NodeLabels {
    pub(super) region: RegionName,
    pub(super) member: MemberName,
    pub(super) node: NodeId,
}

/// `None` until the node is in a cluster.
type Identity = Arc<RwLock<Option<NodeLabels>>>;

/// Handle for reconfiguring logging at runtime. Cheap to clone.
#[derive(Clone, Default)]
pub struct Logs {
    identity: Identity,
    filter: Option<reload::Handle<EnvFilter, Registry>>,
    access: Arc<AtomicBool>,
}

impl Logs {
    /// Starts logging to standard error. Call once.
    pub fn start(config: &Log) -> Self {
        let identity = Identity::default();
        let (filter, handle) = reload::Layer::new(filter(&config.level.0));
        let registry = tracing_subscriber::registry().with(filter);
        let base = layer::layer().with_writer(Queue::to_standard_error).with_ansi(false);
        let started = match config.format {
            LogFormat::Text => registry.with(base.event_format(TextLines(identity.clone()))).try_init(),
            LogFormat::Json => {
                registry.with(base.fmt_fields(JsonFields::new()).event_format(JsonLines(identity.clone()))).try_init()
            }
        };
        if started.is_err() {
            tracing::debug!("logging was already initialized");
        }
        let access = Arc::new(AtomicBool::new(config.access));
        Logs { identity, filter: Some(handle), access }
    }

    /// Applies a new log level and access log setting.
    pub fn reconfigure(&self, config: &Log) {
        self.access.store(config.access, Ordering::Relaxed);
        if let Some(handle) = &self.filter
            && let Err(error) = handle.reload(filter(&config.level.0))
        {
            tracing::warn!(code = "log_level_reload_failed", %error, "failed to change the log level");
        }
    }

    /// Sets the region, member and node for all later lines.
    pub fn set_identity(&self, region: RegionName, member: MemberName, node: NodeId) {
        *self.identity.write() = Some(NodeLabels { region, member, node });
    }

    pub(super) fn identity(&self) -> Option<NodeLabels> {
        self.identity.read().clone()
    }

    pub(super) fn is_access_log_enabled(&self) -> bool {
        self.access.load(Ordering::Relaxed)
    }
}

/// The tracing target of the access log. `log.access` controls it, independently of the log level.
pub(super) const ACCESS_TARGET: &str = "access";

/// Silences libraries. The crate that wraps a library logs the events that matter.
const DEFAULT_FILTER: &str = "access=info,openraft=off,sled=error,h2=error,hyper=error,tonic=error,object_store=error";

/// A directive in `level` replaces the default for the same target.
fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_new(format!("{DEFAULT_FILTER},{level}"))
        .unwrap_or_else(|_| EnvFilter::new(format!("{DEFAULT_FILTER},info")))
}

/// The current request's fields, except those that the event already has.
fn request_fields(event: &Event<'_>) -> Vec<(&'static str, String)> {
    let Some(Request { id, details }) = correlation::request() else { return Vec::new() };
    let mut fields = vec![("request_id", id.to_string())];
    fields.extend(runtime::trace::current().map(|span| ("trace_id", span.trace_id_hex())));
    fields.extend(
        details.into_iter().flat_map(|details| [("method", details.method().to_owned()), ("path", details.path())]),
    );
    fields.retain(|(name, _)| event.metadata().fields().field(name).is_none());
    fields
}

struct TextLines(Identity);

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for TextLines {
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut line: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        SystemTime.format_time(&mut line)?;
        write!(line, " {}", event.metadata().level())?;
        let mut fields = TextVisitor::default();
        event.record(&mut fields);
        if let Some(NodeLabels { region, member, node }) = &*self.0.read() {
            // An event's own `region`, `member` or `node` field takes precedence.
            let labels: [(_, &dyn fmt::Display); 3] = [(" region=", region), (" member=", member), (" node=", node)];
            for (key, value) in labels.into_iter().filter(|(key, _)| !fields.pairs.contains(key)) {
                write!(line, "{key}{value}")?;
            }
        }
        for (name, value) in request_fields(event) {
            write_pair(&mut line, name, &value)?;
        }
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            let extensions = span.extensions();
            if let Some(fields) = extensions.get::<FormattedFields<N>>().filter(|fields| !fields.is_empty()) {
                write!(line, " {}", escape(fields))?;
            }
        }
        writeln!(line, "{} {:?}", fields.pairs, fields.message)
    }
}

fn write_pair(line: &mut impl fmt::Write, name: &str, value: &str) -> fmt::Result {
    if value.is_empty() || value.contains(|char: char| is_unprintable(char) || [' ', '"', '='].contains(&char)) {
        write!(line, " {name}={value:?}")
    } else {
        write!(line, " {name}={value}")
    }
}

#[derive(Default)]
struct TextVisitor {
    message: String,
    pairs: String,
}

impl Visit for TextVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message = value.to_owned();
        } else {
            let _infallible = write_pair(&mut self.pairs, field.name(), value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

struct JsonLines(Identity);

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for JsonLines {
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut line: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let mut fields = Map::new();
        fields.insert("time".to_owned(), Value::from(time));
        fields.insert("level".to_owned(), Value::from(event.metadata().level().as_str().to_ascii_lowercase()));
        fields.insert("target".to_owned(), Value::from(event.metadata().target()));
        if let Some(NodeLabels { region, member, node }) = &*self.0.read() {
            fields.insert("region".to_owned(), Value::from(region.as_str()));
            fields.insert("member".to_owned(), Value::from(member.as_str()));
            fields.insert("node".to_owned(), Value::from(node.0));
        }
        fields.extend(request_fields(event).into_iter().map(|(name, value)| (name.to_owned(), value.into())));
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            let extensions = span.extensions();
            let Some(recorded) = extensions.get::<FormattedFields<N>>() else { continue };
            if let Ok(Value::Object(recorded)) = serde_json::from_str(&recorded.fields) {
                fields.extend(recorded);
            }
        }
        event.record(&mut JsonVisitor(&mut fields));
        writeln!(line, "{}", escape_json(&Value::Object(fields).to_string()))
    }
}

struct JsonVisitor<'a>(&'a mut Map<String, Value>);

impl Visit for JsonVisitor<'_> {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.0.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_u128(&mut self, field: &Field, value: u128) {
        let value = u64::try_from(value).map_or_else(|_| Value::from(value.to_string()), Value::from);
        self.0.insert(field.name().to_owned(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name().to_owned(), Value::from(format!("{value:?}")));
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Mutex;

    use futures_util::FutureExt as _;

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn identity() -> Identity {
        let logs = Logs::default();
        // A merge replaces the first region.
        for region in ["osaka", "tokyo"] {
            logs.set_identity(RegionName::parse(region).unwrap(), MemberName::parse("tokyo-2").unwrap(), NodeId(3));
        }
        logs.identity
    }

    fn log_in_request() {
        let id = domain::CorrelationId::parse("r-1").unwrap();
        let http_request = http::Request::put("/v2/a/blobs/uploads/0b5c.1.c2VjcmV0").body(()).unwrap();
        let request = Request { id, details: Some(node_http::log_context(&http_request)) };
        correlation::scope(request, async { log_event() }).now_or_never().unwrap();
    }

    fn log_event() {
        let no_leader: Option<u64> = None;
        let wait = std::time::Duration::from_millis(250);
        tracing::info!(
            peer = "virginia",
            bytes = 81_264_640_u64,
            wait_ms = wait.as_millis(),
            leader = no_leader,
            error = "it broke",
            "blob fetched"
        );
    }

    #[test]
    fn text_line_has_identity_first_and_message_last() {
        let sink = Sink::default();
        let writer = sink.clone();
        let base = layer::layer().with_writer(move || writer.clone()).with_ansi(false);
        let subscriber = tracing_subscriber::registry().with(base.event_format(TextLines(identity())));
        tracing::subscriber::with_default(subscriber, log_in_request);
        let line = String::from_utf8(sink.0.lock().unwrap().clone()).unwrap();
        let (_time, rest) = line.split_once(' ').unwrap();
        let expected = "INFO region=tokyo member=tokyo-2 node=3 request_id=r-1 method=PUT \
                        path=/v2/a/blobs/uploads/0b5c peer=virginia bytes=81264640 wait_ms=250 \
                        error=\"it broke\" \"blob fetched\"\n";
        assert_eq!(rest, expected);
    }

    #[test]
    fn libraries_are_silenced_by_default() {
        let lines = |level| {
            let sink = Sink::default();
            let writer = sink.clone();
            let output = layer::layer().with_writer(move || writer.clone());
            tracing::subscriber::with_default(tracing_subscriber::registry().with(filter(level)).with(output), || {
                tracing::info!(target: "object_store::client::retry", "retrying");
                tracing::event!(target: "openraft::core", tracing::Level::ERROR, "logged during a normal shutdown");
                tracing::info!(target: ACCESS_TARGET, "logged at every level");
            });
            String::from_utf8(sink.0.lock().unwrap().clone()).unwrap().lines().count()
        };
        assert_eq!(["error", "warn", "info", "debug", "trace"].map(lines), [1; 5]);
        assert_eq!(["debug,openraft=info", "info,object_store=info"].map(lines), [2; 2]);
    }

    #[test]
    fn directives_for_the_node_apply_to_its_http_server() {
        let is_enabled = |level| {
            let subscriber = tracing_subscriber::registry().with(filter(level));
            tracing::subscriber::with_default(
                subscriber,
                || tracing::enabled!(target: "node_http::listener", tracing::Level::DEBUG),
            )
        };
        assert_eq!(["info,node=debug", "info,node_http=debug", "info"].map(is_enabled), [true, true, false]);
    }

    #[test]
    fn json_line_has_same_fields() {
        let sink = Sink::default();
        let writer = sink.clone();
        let base = layer::layer().with_writer(move || writer.clone()).with_ansi(false);
        let base = base.fmt_fields(JsonFields::new()).event_format(JsonLines(identity()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(base), log_in_request);
        let line = String::from_utf8(sink.0.lock().unwrap().clone()).unwrap();
        let mut value: Value = serde_json::from_str(&line).unwrap();
        assert!(value["time"].as_str().unwrap().contains('T'));
        value.as_object_mut().unwrap().remove("time");
        value.as_object_mut().unwrap().remove("target");
        let expected = serde_json::json!({
            "level": "info", "region": "tokyo", "member": "tokyo-2", "node": 3, "request_id": "r-1",
            "method": "PUT", "path": "/v2/a/blobs/uploads/0b5c",
            "peer": "virginia", "bytes": 81_264_640, "wait_ms": 250, "error": "it broke", "message": "blob fetched",
        });
        assert_eq!(value, expected);
    }
}
