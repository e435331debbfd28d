//! `GET /v2/_events`: the event feed, as long-polled pages or as server-sent events (docs/reference/events.md).
//!
//! It requires the same access as the catalog. Access is rechecked after each page is read, so revoking it ends a
//! stream. The polls of edge sites are answered by [`site_feed`].

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use consensus::ReadConsistency;
use domain::event::{Kind, Watermark};
use domain::path::Resource;
use domain::query::Query;
use domain::{RepositoryName, Revision};
use events::{FeedError, FeedStart, Notice, Page};
use futures_util::stream::{self, StreamExt as _};
use http::request::Parts;
use http::response::Builder;
use http::{Method, Response, header};
use registry::{AsOf, Consistency};
use runtime::clock::{self, Instant};
use serde_json::{Value, json};
use state::rows::{Event, EventData};
use state::view::Freshness;

use super::body::RequestBody;
use super::error::{ApiError, HttpResult, Overload};
use super::fair_share::{Account, Holder};
use super::pools::Pool;
use super::{HttpState, access, headers, hold_permit, request_source, site_feed, site_uses};

const EVENT_STREAM: &str = "text/event-stream";
/// Maximum duration of a long poll.
const WAIT_S_MAX: u64 = 60;
/// Proxies close idle streams, so send something at least this often.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// A client's request and its event filter.
struct FeedReader {
    shared: Arc<HttpState>,
    parts: Parts,
    kinds: Vec<Kind>,
    prefix: String,
}

fn parse_start(parts: &Parts, query: &Query) -> Result<FeedStart, ApiError> {
    // A reconnecting stream reuses its original URL, so `Last-Event-ID` takes precedence.
    let last = parts.headers.get("last-event-id").and_then(|id| id.to_str().ok());
    Ok(match (last.or(query.get("after")), query.get("from")) {
        (Some(id), _) => FeedStart::After(id.to_owned()),
        (None, Some("now")) => FeedStart::Now,
        (None, Some(text)) => {
            let revision = text.parse().map_err(|_| ApiError::unsupported("`from` must be a revision or `now`"))?;
            FeedStart::From(Revision(revision))
        }
        (None, None) => FeedStart::Oldest,
    })
}

pub(super) async fn serve(shared: &Arc<HttpState>, parts: Parts, body: RequestBody) -> HttpResult {
    let address = request_source::client(&parts.extensions);
    let authorization = access::authorize(shared, &parts, &address, &Resource::Catalog, None);
    let (client, permissions) = shared.limits.unauthenticated().run(&address, 0, authorization).await?;
    let holder = Holder::new(&client, &permissions, address);
    let pool = if holder.account == Account::Anonymous { Pool::AnonymousEvents } else { Pool::Events };
    let busy =
        || ApiError::too_many(Overload::Waiters, "too many clients are reading events in this region; retry later");
    let permit = shared.limits.pools().try_acquire(pool, holder).ok_or_else(busy)?;
    if parts.method == Method::POST {
        return site_uses::serve(shared, &parts, &client, body).await;
    }
    Ok(hold_permit(permit, respond(shared, parts, &client).await?))
}

async fn respond(shared: &Arc<HttpState>, parts: Parts, client: &auth::Client) -> HttpResult {
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    query.require_single(&["after", "from", "prefix", "wait", "seen", "site"]).map_err(ApiError::unsupported)?;
    let kinds = query.all("kind").map(str::parse).collect::<Result<_, _>>().map_err(ApiError::unsupported)?;
    let wait_ms = domain::units::parse_duration_ms(query.get("wait").unwrap_or("0s"));
    let wait_ms = wait_ms.map_err(|error| ApiError::unsupported(format!("wait: {error}")))?;
    let wait = Duration::from_millis(wait_ms.min(WAIT_S_MAX * 1000));
    let accepted = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let is_stream = accepted.is_some_and(|accepted| accepted.contains(EVENT_STREAM));
    let consistency = match headers::read_options(&parts.headers)?.consistency {
        None => ReadConsistency::Pull,
        Some(Consistency::Strict) => ReadConsistency::Linearizable,
        Some(Consistency::Local) => ReadConsistency::Local,
    };
    let seen = query.get("seen").map(str::parse::<Watermark>).transpose().map_err(ApiError::unsupported)?;
    if query.get("site").is_some() {
        let (page, site) = site_feed::poll(shared, &parts, &query, client, consistency, clock::now() + wait).await?;
        return json_response(shared, &page, seen, Some(site));
    }
    let (start, prefix) = (parse_start(&parts, &query)?, query.get("prefix").unwrap_or_default().to_owned());
    let reader = FeedReader { shared: shared.clone(), parts, kinds, prefix };
    let mut page = reader.page(&start, consistency).await?;
    if is_stream {
        let response = response_for(shared, &page).header(header::CONTENT_TYPE, EVENT_STREAM);
        // By default nginx would hold events back until its buffer is full.
        return headers::finish(response.header("x-accel-buffering", "no"), reader.stream(page));
    }
    if page.notices.is_empty() {
        page = reader.next_page(page, clock::now() + wait).await?;
    }
    json_response(shared, &page, seen, None)
}

fn response_for(shared: &HttpState, page: &Page) -> Builder {
    let as_of = AsOf { revision: page.revision, stale: page.freshness == Freshness::Stale };
    headers::with_as_of(Response::builder(), as_of, &shared.registry.region()).header(header::CACHE_CONTROL, "no-store")
}

fn json_response(shared: &HttpState, page: &Page, seen: Option<Watermark>, site: Option<Value>) -> HttpResult {
    let events: Vec<_> = page.notices.iter().map(|notice| notice.to_json(shared.feed.cluster())).collect();
    let mut body = json!({ "events": events, "next": page.next, "more": page.has_more });
    if let Some(seen) = seen {
        body["newest"] = shared.feed.watermark().map_err(ApiError::unavailable)?.to_string().into();
        body["lost"] = shared.feed.has_lost(seen).map_err(ApiError::unavailable)?.into();
    }
    if let Some(site) = site {
        body["site"] = site;
    }
    let response = response_for(shared, page).header(header::CONTENT_TYPE, "application/json");
    headers::finish(response, Body::from(body.to_string()))
}

impl FeedReader {
    /// Reads a page, keeping the events that match the filter and that the client may see.
    async fn page(&self, start: &FeedStart, consistency: ReadConsistency) -> Result<Page, ApiError> {
        let mut page = self.shared.feed.page(start, consistency).await.map_err(|error| match error {
            FeedError::InvalidId(_) => ApiError::unsupported(error),
            FeedError::Read(_) => ApiError::unavailable(error),
        })?;
        let address = request_source::client(&self.parts.extensions);
        let (client, _) = access::authorize(&self.shared, &self.parts, &address, &Resource::Catalog, None).await?;
        let access = self.shared.registry.access()?;
        let is_visible = |event: &EventData| {
            (self.kinds.is_empty() || self.kinds.contains(&event.kind))
                && event.is_under(&self.prefix)
                && client.can_read_events(&access, event.repository.as_ref())
        };
        page.notices.retain(|notice| notice.fact().is_none_or(is_visible));
        let can_read = |prefix: &str| client.can_read_events(&access, RepositoryName::parse(prefix).ok().as_ref());
        page.notices.retain(|notice| notice.restricted_to().is_none_or(can_read));
        for notice in &mut page.notices {
            if client.name().is_none() {
                *notice = notice.without_account();
            }
            // Hide the source repository of a mount if the client may not read it.
            if let Notice::Event(event) = notice
                && event.data.kind == Kind::BlobMounted
                && !client.can_read_events(&access, RepositoryName::parse(&event.data.name).ok().as_ref())
            {
                let mut redacted = Event::clone(event);
                redacted.data.name.clear();
                *notice = redacted.into();
            }
        }
        Ok(page)
    }

    /// Waits for the next non-empty page. Returns an empty one at the deadline or on shutdown.
    async fn next_page(&self, mut page: Page, deadline: Instant) -> Result<Page, ApiError> {
        page.notices.clear();
        while page.notices.is_empty() && clock::now() < deadline {
            tokio::select! {
                biased;
                () = self.shared.tasks.cancelled() => break,
                () = tokio::time::sleep_until(deadline) => {}
                () = self.shared.feed.wait_for_events(&page) => {}
            }
            page = self.page(&FeedStart::After(page.next), ReadConsistency::Local).await?;
        }
        Ok(page)
    }

    /// Encodes a page as server-sent events (HTML Living Standard §9.2). The final bare id advances the client's
    /// position without dispatching an event.
    fn encode_sse(&self, page: &Page) -> String {
        let cluster = self.shared.feed.cluster();
        let encode = |notice: &Notice| format!("id: {}\ndata: {}\n\n", notice.id(cluster), notice.to_json(cluster));
        page.notices.iter().map(encode).chain([format!("id: {}\n\n", page.next)]).collect()
    }

    /// Any error just ends the stream. The client reconnects and then receives the error.
    fn stream(self, first: Page) -> Body {
        let head = stream::iter([self.encode_sse(&first)]);
        let rest = stream::unfold((self, first), |(reader, page)| async move {
            let page = reader.next_page(page, clock::now() + HEARTBEAT_INTERVAL).await.ok()?;
            // End the stream during a partition, so that the client does not mistake it for a lack of events.
            let is_partitioned = page.notices.is_empty() && reader.shared.registry.time_without_quorum().is_some();
            (!is_partitioned && !reader.shared.tasks.token().is_cancelled())
                .then(|| (reader.encode_sse(&page), (reader, page)))
        });
        Body::from_stream(head.chain(rest).map(Ok::<_, !>))
    }
}
