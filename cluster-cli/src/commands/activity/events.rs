//! `events`: prints or follows the event feed, and sets its retention.

use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use domain::event::Kind;
use domain::text::escape;
use policy::RiskKind;
use proto::admin::events_request::Start;
use proto::admin::{EventKinds, EventsRequest, EventsResponse, SetEventsRequest, SetEventsResponse};
use serde_json::Value;

use crate::client::{CallOptions, consent};
use crate::commands::listing;
use crate::output::{Json, errln, outln, print_json, units};
use crate::value_parsers::duration_ms;
use crate::{Client, CommonArgs, Endpoints, Exit, Failure, WRITE};

/// How long `--follow` waits before retrying when the cluster is unavailable.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Digests are truncated to this length: `sha256:` and 12 hex digits.
const DIGEST_CHARS: usize = 19;
/// How long a node holds a long-poll request while it waits for the next event.
const LONG_POLL_MS: u32 = 3_000;
const LONG_POLL: CallOptions = CallOptions { deadline: Duration::from_secs(10), is_write: false };

pub(crate) fn kind() -> impl TypedValueParser<Value = Kind> {
    PossibleValuesParser::new(Kind::ALL.iter().map(|kind| kind.name())).try_map(|name| name.parse::<Kind>())
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli events --follow                            stream new events
  cluster-cli events --since 128400 --kind region-ready  show images replicated since revision 128400
  cluster-cli events --keep 30d --keep-events 5000000    extend retention (default: 7 days, one million events)")]
pub(crate) struct Events {
    /// Start at this revision. Default: the oldest retained event, or the next new event with --follow
    #[arg(long = "since", value_name = "REVISION")]
    from: Option<u64>,
    /// Start after the event with this id
    #[arg(long, value_name = "ID", conflicts_with = "from")]
    after: Option<String>,
    /// Keep running and print new events
    #[arg(long, short)]
    follow: bool,
    /// Only show events of these kinds
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',', value_parser = kind(), ignore_case = true)]
    kinds: Vec<Kind>,
    /// Only show events for repositories under this prefix
    #[arg(long, value_parser = listing::prefix)]
    prefix: Option<String>,
    #[command(flatten)]
    keep: EventRetention,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug, Default, PartialEq)]
#[group(multiple = true, conflicts_with_all = ["from", "after", "follow", "kinds", "prefix"])]
pub(crate) struct EventRetention {
    /// Set how long events are retained
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    keep: Option<u64>,
    /// Set how many events are retained
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keep_events: Option<u64>,
    /// Set the event kinds to record in addition to those that webhooks subscribe to. With no value, record only the
    /// subscribed kinds
    #[arg(long, value_name = "KIND", value_delimiter = ',', num_args = 0..)]
    #[arg(value_parser = kind(), ignore_case = true, hide_possible_values = true)]
    record: Option<Vec<Kind>>,
}

async fn confirm_retention(endpoints: &Endpoints, request: &SetEventsRequest) -> Result<(), Failure> {
    if request.events_max.is_none() && request.age_ms_max.is_none() {
        return Ok(());
    }
    // An empty request only reads the settings.
    let current = endpoints.call(WRITE, &SetEventsRequest::default(), Client::set_events).await?;
    let is_lower = request.events_max.is_some_and(|events| events < current.events_max)
        || request.age_ms_max.is_some_and(|age_ms| age_ms < current.age_ms_max);
    let risk = is_lower.then(|| RiskKind::Irreversible.of("the events beyond the new limit are deleted"));
    consent::obtain(risk.as_slice()).map(drop)
}

pub(crate) async fn run(options: Events) -> Result<(), Failure> {
    if options.keep == EventRetention::default() {
        return tokio::select! {
            result = print_events(&options) => result,
            _ = tokio::signal::ctrl_c(), if options.follow => Ok(()),
        };
    }
    let EventRetention { keep: age_ms_max, keep_events: events_max, record } = options.keep;
    let record = record.map(|kinds| EventKinds { names: kind_names(&kinds) });
    let request = SetEventsRequest { events_max, age_ms_max, record, ..Default::default() };
    confirm_retention(&options.common.endpoints, &request).await?;
    let rules = options.common.endpoints.call(WRITE, &request, Client::set_events).await?;

    let (events, age) = (units::thousands(rules.events_max), units::duration_ms(rules.age_ms_max));
    let kinds = if rules.recorded.is_empty() { "none".to_owned() } else { rules.recorded.join(", ") };
    options.common.output.print(&settings_json(&rules), |_| {
        format!("event retention: at most {events} events and {age}\nrecorded event kinds: {kinds}\n")
    })
}

async fn print_events(options: &Events) -> Result<(), Failure> {
    let _pause = options.follow.then(spinner::pause);
    let (mut after, mut needs_heading, mut was_stale) = (options.after.clone(), !options.common.output.json, false);
    loop {
        let page = match fetch_events(options, after.clone()).await {
            Ok(page) => page,
            Err(failure) if options.follow && failure.exit == Exit::Unavailable => {
                errln!("{failure}");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        if !std::mem::replace(&mut was_stale, page.stale) && page.stale {
            errln!("warning: the queried region has no quorum, so recent events may be missing");
        }
        if std::mem::take(&mut needs_heading) {
            outln!("{}", format_columns(["EVENT", "TIME", "KIND", "ACTOR", "DETAILS"]));
        }
        for text in &page.events {
            let event: Value = serde_json::from_str(text)
                .map_err(|error| Failure::failed(format!("cannot parse an event from the node: {error}"), ""))?;
            if options.common.output.json { print_json(&event)? } else { outln!("{}", escape(&format_event(&event))) }
        }
        if !options.follow && !page.more {
            return Ok(());
        }
        after = Some(page.next);
    }
}

/// Uses fixed column widths, because rows are streamed and cannot be measured in advance.
fn format_columns([event, time, kind, actor, details]: [&str; 5]) -> String {
    format!("  {event:<11} {time:<19.19}  {kind:<18}  {actor:<10}  {details}")
}

fn format_event(event: &Value) -> String {
    let text = |field: &str| event[field].as_str().unwrap_or_default();
    let digest = format!("{:.DIGEST_CHARS$}", text("digest"));
    let parts = [
        ("", text("repository")),
        (":", text("tag")),
        (" ", &digest),
        (if digest.is_empty() { "" } else { " in " }, text("region")),
        (" from ", text("from")),
        (" has ", text("advisory")),
        (" will be refused at ", text("refused_at")),
        (": ", text("reason")),
        (", ", text("severity")),
        ("", text("prefix")),
        ("expired: events after ", text("after")),
        (" through ", text("through")),
    ];
    let details: String = parts.into_iter().filter(|(_, value)| !value.is_empty()).flat_map(<[_; 2]>::from).collect();
    let (_, position) = text("id").split_once('/').unwrap_or_default();
    let actor = domain::actor::label(text("actor"), text("actor_type"));
    format_columns([position, &text("time").replace('T', " "), text("kind"), &actor, details.trim_start()])
}

/// Event retention settings and the webhook egress allowlist.
pub(crate) fn settings_json(settings: &SetEventsResponse) -> Json {
    Json::of(settings).omit(&["egress"]).flatten(&settings.egress.clone().unwrap_or_default())
}

pub(crate) fn kind_names(kinds: &[Kind]) -> Vec<String> {
    kinds.iter().map(|kind| kind.name().to_owned()).collect()
}

/// Returns the events after the id `after`. If it is `None`, `options` selects the starting point.
async fn fetch_events(options: &Events, after: Option<String>) -> Result<EventsResponse, Failure> {
    let request = &EventsRequest {
        // The first request must return a cursor immediately. Otherwise events could be missed if the node fails
        // while waiting.
        wait_ms: if options.follow && after.is_some() { LONG_POLL_MS } else { 0 },
        start: after
            .map(Start::After)
            .or(options.from.map(Start::FromRevision))
            .or(options.follow.then_some(Start::Now(true))),
        kinds: kind_names(&options.kinds),
        prefix: options.prefix.clone().unwrap_or_default(),
    };
    options.common.endpoints.clone().quiet().call(LONG_POLL, request, Client::events).await
}
