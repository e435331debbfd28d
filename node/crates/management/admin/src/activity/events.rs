//! Admin operations for the event feed and webhooks.

use std::str::FromStr;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::event::{Kind, Kinds, Position};
use domain::{RegionId, Revision};
use events::{DeliveryStatus, FeedError, FeedStart, Notice, WebhookStatus};
use state::command::{Command, EventsChange};
use state::rows::{Attempt, Egress, EventData};
use state::view::{self, Freshness, View};

use crate::members::nodes_of;
use crate::types::{
    EventsRequest, EventsResponse, Problem, SetEventsRequest, SetEventsResponse, ShowWebhooksResponse, Webhook,
    WebhookAttempt, WebhookEgress, WebhookSettings, events_request,
};
use crate::{Context, Error, Operation, ProblemCode, Services};

/// Maximum duration of a long poll. It is short because shutdown waits for it.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// At most one page of the feed.
const RECENT_EVENTS_MAX: u64 = 500;

pub(crate) fn invalid_argument(message: impl ToString) -> Error {
    Error::invalid(message, "correct the webhook's settings, and try again")
}

pub(crate) fn parse_all<T: FromStr<Err: ToString>>(values: &[String]) -> Result<Vec<T>, Error> {
    values.iter().map(|text| text.parse().map_err(invalid_argument)).collect()
}

fn kind_names(kinds: Kinds) -> Vec<String> {
    kinds.iter().map(|kind| kind.name().to_owned()).collect()
}

pub(crate) fn from_events(services: &Services, error: events::Error) -> Error {
    match error {
        events::Error::InvalidRequest(message) => invalid_argument(message),
        events::Error::Undeliverable(outcome) => invalid_argument(outcome.detail).or_without_cli(outcome.without_cli),
        events::Error::Read(error) => Error::from(error),
        events::Error::Propose(error) => services.explain(error),
    }
}

/// The latest events in the local state, as lines of JSON. Needs no quorum.
#[boxed]
pub async fn recent(services: &Services) -> Result<String, Error> {
    let (feed, start) = (services.events.feed(), recent_start(&services.metadata.local_view()?)?);
    let page = feed.page(&start, ReadConsistency::Local).await.map_err(|error| Error::unavailable(error, "retry"))?;
    Ok(page.notices.iter().map(|notice| notice.to_json(feed.cluster()).to_string() + "\n").collect())
}

/// Bisects the revisions, because the feed can only be read forwards.
fn recent_start(view: &View) -> Result<FeedStart, view::Error> {
    let (mut low, mut high) = (0, view.event_log()?.newest.revision.0);
    while low < high {
        let middle = low.midpoint(high);
        if view.count_events(Position::before(Revision(middle)))? > RECENT_EVENTS_MAX {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(if low == 0 { FeedStart::Oldest } else { FeedStart::From(Revision(low)) })
}

/// The next page of events.
#[boxed]
pub async fn page(services: &Services, request: EventsRequest) -> Result<EventsResponse, Error> {
    let EventsRequest { start, kinds, prefix, wait_ms } = request;
    let (feed, kinds) = (services.events.feed(), parse_all::<Kind>(&kinds)?);
    let start = match start {
        None => FeedStart::Oldest,
        Some(events_request::Start::Now(_)) => FeedStart::Now,
        Some(events_request::Start::FromRevision(revision)) => FeedStart::From(Revision(revision)),
        Some(events_request::Start::After(id)) => FeedStart::After(id),
    };
    let to_error = |error| match error {
        FeedError::InvalidId(_) => invalid_argument(error),
        FeedError::Read(error) => Error::from(error),
    };
    let mut page = feed.page(&start, ReadConsistency::Pull).await.map_err(to_error)?;
    let wait = WAIT_MAX.min(Duration::from_millis(wait_ms.into()));
    if page.notices.is_empty() && tokio::time::timeout(wait, feed.wait_for_events(&page)).await.is_ok() {
        page = feed.page(&FeedStart::After(page.next), ReadConsistency::Local).await.map_err(to_error)?;
    }
    let is_wanted = |fact: &EventData| fact.is_under(&prefix) && (kinds.is_empty() || kinds.contains(&fact.kind));
    let wanted = page.notices.iter().filter(|notice| notice.fact().is_none_or(is_wanted));
    let events = wanted.map(|notice| Notice::to_json(notice, feed.cluster()).to_string()).collect();
    Ok(EventsResponse { events, next: page.next, more: page.has_more, stale: page.freshness == Freshness::Stale })
}

/// Updates event retention and the webhook egress rules, and returns the resulting settings.
#[boxed]
pub async fn set(services: &Services, origin: Origin, request: SetEventsRequest) -> Result<SetEventsResponse, Error> {
    let SetEventsRequest { events_max, age_ms_max, record, egress: requested_egress, forbid } = request;
    let read = async || {
        let view = services.metadata.view(ReadConsistency::Linearizable, None).await?;
        view.event_log().and_then(|log| Ok((log, view.egress()?))).map_err(Error::from)
    };
    let kinds = record.map(|kinds| parse_all(&kinds.names)).transpose()?.map(|kinds| Kinds::from_slice(&kinds));
    let changes_retention = events_max.is_some() || age_ms_max.is_some() || kinds.is_some();
    let mut changes =
        Vec::from_iter(changes_retention.then_some(EventsChange::SetRetention { events_max, age_ms_max, kinds }));
    let (_, before) = read().await?;
    let WebhookEgress { networks, ports, plain } = requested_egress.unwrap_or_default();
    let ports = ports.into_iter().map(u16::try_from).collect::<Result<_, _>>().map_err(invalid_argument)?;
    let egress = Egress {
        networks: amend(&before.networks, parse_all(&networks)?, forbid),
        ports: amend(&before.ports, ports, forbid),
        plain: if plain { !forbid } else { before.plain },
    };
    changes.extend((egress != before).then_some(EventsChange::SetEgress(egress)));
    for change in changes {
        services.execute(origin.clone(), Command::Events(change)).await?;
    }
    let (log, Egress { networks, ports, plain }) = read().await?;
    let (networks, ports) =
        (networks.iter().map(ToString::to_string).collect(), ports.into_iter().map(u32::from).collect());
    let (recorded, egress) = (kind_names(log.recorded_kinds()), Some(WebhookEgress { networks, ports, plain }));
    Ok(SetEventsResponse { events_max: log.events_max, age_ms_max: log.age_ms_max, recorded, egress })
}

/// Adds `items` to the list, or removes them. The result is sorted and has no duplicates.
fn amend<T: Copy + Ord>(before: &[T], items: Vec<T>, remove: bool) -> Vec<T> {
    let all = before.iter().chain(&items).filter(|item| !(remove && items.contains(item)));
    Vec::from_iter(all.copied().collect::<std::collections::BTreeSet<_>>())
}

/// The webhooks that the caller may see. This is a scan.
pub(crate) fn show(context: &Context) -> Result<ShowWebhooksResponse, Error> {
    let view = context.view();
    let mut webhooks = Vec::new();
    for (name, hook) in view.webhooks()? {
        let is_own = hook.subscription.namespace(&name).is_some_and(|namespace| context.administers(namespace));
        if is_own || context.may(Operation::ShowWebhooks) {
            webhooks.push(webhook_to_api(view, WebhookStatus::read(view, name, hook)?)?);
        }
    }
    Ok(ShowWebhooksResponse { webhooks })
}

pub fn webhook(view: &View, name: &str) -> Result<Option<Webhook>, view::Error> {
    let Some(hook) = view.webhook(name)? else { return Ok(None) };
    webhook_to_api(view, WebhookStatus::read(view, name.to_owned(), hook)?).map(Some)
}

fn webhook_to_api(view: &View, status: WebhookStatus) -> Result<Webhook, view::Error> {
    let state = if status.hook.is_paused { "paused" } else { status.failure().map_or("active", |_| "failing") };
    let WebhookStatus { name, hook, deliveries, backlog } = status;
    let subscription = hook.subscription;
    let name_of = |region: Option<RegionId>| {
        let Some(region) = region else { return Ok::<_, view::Error>(String::new()) };
        Ok(view.region(region)?.map_or_else(|| "(gone)".to_owned(), |row| row.name.to_string()))
    };
    let attempt = |Attempt { position, at_ms, took_ms, result }| WebhookAttempt {
        event: position.to_string(),
        at_ms,
        took_ms,
        delivered: DeliveryStatus(result).is_success(),
        result: DeliveryStatus(result).to_string(),
    };
    let node = hook.owner.map(|node| view.node(node)).transpose()?.flatten();
    let member = node.as_ref().map(|node| view.member(node.member)).transpose()?.flatten();
    let (owner, owner_member) = match (node, member) {
        (_, Some(member)) => (member.region_name.to_string(), member.name.to_string()),
        (Some(_), None) => ("(gone)".to_owned(), "(gone)".to_owned()),
        (None, None) => (String::new(), String::new()),
    };
    Ok(Webhook {
        namespace: subscription.namespace(&name).unwrap_or_default().to_owned(),
        name,
        receiver: subscription.receiver,
        settings: Some(WebhookSettings {
            format: subscription.format.name().to_owned(),
            kinds: kind_names(subscription.kinds),
            prefix: subscription.prefix,
            tags: subscription.tags,
            region: name_of(subscription.region)?,
            timeout_ms: subscription.timeout_ms,
            threshold: subscription.threshold,
            backoff_ms: subscription.backoff_ms,
            skip_backfill: subscription.skip_backfill,
        }),
        state: state.to_owned(),
        owner,
        owner_member,
        cursor: deliveries.progress.cursor.to_string(),
        behind: backlog,
        delivered: deliveries.progress.delivered,
        failed: deliveries.progress.failed,
        gaps: deliveries.progress.gaps,
        parked: deliveries.progress.dead_lettered.iter().map(ToString::to_string).collect(),
        attempts: deliveries.attempts.into_iter().map(attempt).collect(),
    })
}

/// Status warnings for the operators' webhooks that this node owns. The leader also reports those whose region is
/// unreachable.
pub(crate) fn warnings(services: &Services) -> Vec<Problem> {
    let all = services.metadata.local_view().and_then(|view| WebhookStatus::list(&view)).unwrap_or_default();
    let mut warnings = Vec::new();
    for owned in all.iter().filter(|item| item.hook.owner == Some(services.metadata.identity().node)) {
        let (name, dead_lettered) = (&owned.name, owned.deliveries.progress.dead_lettered.len());
        if let Some(response) = owned.failure() {
            let message = format!("webhook {name} is failing ({response}); events behind: {}", owned.backlog);
            warnings.push(ProblemCode::WebhookFailing.with(message));
        }
        let message = format!("webhook {name} has dead-lettered events: {dead_lettered}");
        warnings.extend((dead_lettered > 0).then(|| ProblemCode::WebhookDeadLetters.with(message)));
        let gaps = owned.deliveries.progress.gaps;
        let message = format!("webhook {name} missed events that expired before delivery; gaps: {gaps}");
        warnings.extend((gaps > 0).then(|| ProblemCode::WebhookMissedEvents.with(message)));
    }
    let is_leader = services.metadata.quorum().is_leader;
    for WebhookStatus { name, hook, backlog, .. } in all.iter().filter(|item| item.backlog > 0 && is_leader) {
        if hook.subscription.region.is_some_and(|region| is_unreachable(services, region)) {
            let message =
                format!("webhook {name} is stalled because its region is unreachable; events behind: {backlog}");
            warnings.push(ProblemCode::WebhookStalled.with(message));
        }
    }
    warnings
}

/// True if `region` is another existing region and none of its nodes has responded recently.
fn is_unreachable(services: &Services, region: RegionId) -> bool {
    let rows = services.metadata.local_view().and_then(|view| Ok((view.region(region)?, view.nodes()?)));
    let Ok((Some(row), nodes)) = rows else { return false };
    let mut region_nodes = nodes_of(&nodes, &row);
    region != services.metadata.region() && region_nodes.all(|node| services.metadata.round_trip(node.id).is_none())
}
