//! Polls the event feed of another Longshore cluster as an edge site (docs/reference/observability.md#edge-site-polls).

use std::sync::atomic::Ordering;
use std::time::Duration;

use boxed::boxed;
use domain::event::{Kind, Position, Watermark};
use domain::site::{DeployedReply, SiteState, UseReply, UseReport};
use domain::{Digest, RepositoryName, Tag};
use http::{Method, StatusCode};
use runtime::clock;
use serde_json::Value;

use crate::auth::CATALOG_SCOPE;
use crate::client::{Client, Shared};
use crate::error::{Error, ErrorKind, printable};
use crate::parse::Challenge;
use crate::response::Response;
use crate::transport::{Request, timed_out};

const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Holds the largest number of blocks, each with its reason and many platforms.
const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Event ids and epochs are stored, and sent back with each poll.
const CURSOR_BYTES_MAX: usize = 200;
const REASON_BYTES_MAX: usize = 300;
/// A full page may take this many timeouts to cross a slow link.
const PAGE_TIMEOUTS: u32 = 4;

/// A place in the feed.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FeedCursor {
    pub id: String,
    /// Changes with the site's permissions.
    pub epoch: String,
}

impl FeedCursor {
    pub fn mark(&self) -> Option<HistoryMark> {
        let (incarnation, event) = self.id.split_once('/')?;
        Some(HistoryMark { incarnation: incarnation.to_owned(), event: event.parse::<Watermark>().ok()?.to_string() })
    }
}

/// A point in the history of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HistoryMark {
    /// `CLUSTER-INCARNATION`.
    pub incarnation: String,
    /// A [`Watermark`].
    pub event: String,
}

impl HistoryMark {
    pub fn position(&self) -> Position {
        self.event.parse::<Watermark>().map(|event| event.position).unwrap_or_default()
    }
}

/// Compares a cluster's history with the mark that a request has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryCheck {
    /// Has the newest event.
    Continues(HistoryMark),
    OtherIncarnation,
    EventsLost,
}

fn check_history(page: &Value, next: &FeedCursor, seen: Option<&HistoryMark>) -> Option<HistoryCheck> {
    let event = page["newest"].as_str()?.parse::<Watermark>().ok()?.to_string();
    let newest = HistoryMark { event, ..next.mark()? };
    Some(match seen {
        Some(seen) if seen.incarnation != newest.incarnation => HistoryCheck::OtherIncarnation,
        Some(_) if page["lost"].as_bool()? => HistoryCheck::EventsLost,
        _ => HistoryCheck::Continues(newest),
    })
}

/// A request for events, which also reports the site's progress.
#[derive(Clone, Debug)]
pub struct FeedPoll {
    pub site: String,
    pub state: SiteState,
    /// `None` starts at the newest event.
    pub after: Option<FeedCursor>,
    /// The site has applied every event up to this id.
    pub applied: Option<String>,
    pub seen: Option<HistoryMark>,
    /// The last [`FeedPage::rules`]. The poll ends when they change.
    pub rules: String,
    pub wait: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedEvent {
    pub kind: Kind,
    /// Without the namespace of the client's URL.
    pub repository: RepositoryName,
    pub tag: Option<Tag>,
    pub digest: Option<Digest>,
    /// The tag had another value before.
    pub is_replacement: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedPage {
    /// Only known kinds, and only repositories in the namespace of the client's URL.
    pub events: Vec<FeedEvent>,
    pub next: FeedCursor,
    /// The events do not tell everything that has changed up to `next`.
    pub needs_full_sync: bool,
    /// Why the registry does not list the site. Empty if it does.
    pub unlisted_reason: String,
    pub history: Option<HistoryCheck>,
    /// Changes when the site should report its uses.
    pub rules: String,
}

fn parse_event(event: &Value, namespace: &str) -> Option<FeedEvent> {
    Some(FeedEvent {
        kind: event["kind"].as_str()?.parse().ok()?,
        repository: RepositoryName::parse(event["repository"].as_str()?.strip_prefix(namespace)?).ok()?,
        tag: event["tag"].as_str().and_then(|tag| Tag::parse(tag).ok()),
        digest: event["digest"].as_str().and_then(|digest| Digest::parse(digest).ok()),
        is_replacement: event["previous_digest"].is_string(),
    })
}

/// `None` also for a page that cannot be compared with `seen`, because a rollback would go unnoticed.
pub fn parse_feed_page(body: &[u8], namespace: &str, seen: Option<&HistoryMark>) -> Option<FeedPage> {
    let page: Value = serde_json::from_slice(body).ok()?;
    let events = page["events"].as_array()?;
    let site = &page["site"];
    let id = page["next"].as_str()?;
    let epoch = site["epoch"].as_str().unwrap_or_default();
    if id.is_empty() || id.len().max(epoch.len()) > CURSOR_BYTES_MAX {
        return None;
    }
    let is_break = |event: &Value| matches!(event["kind"].as_str(), Some("gap" | "cluster-recovered"));
    let next = FeedCursor { id: id.to_owned(), epoch: epoch.to_owned() };
    Some(FeedPage {
        events: events.iter().filter_map(|event| parse_event(event, namespace)).collect(),
        history: Some(check_history(&page, &next, seen)?),
        next,
        rules: printable(site["rules"].as_str().unwrap_or_default(), CURSOR_BYTES_MAX),
        needs_full_sync: site["full_sync"] == true || events.iter().any(is_break),
        unlisted_reason: printable(site["reason"].as_str().unwrap_or_default(), REASON_BYTES_MAX),
    })
}

impl Client {
    /// Waits for the next events. It is one request, unless an anonymous client needs a new token.
    #[boxed]
    pub async fn poll_feed(&self, poll: &FeedPoll) -> Result<FeedPage, Error> {
        let mut page = Box::pin(self.read_feed(self.poll_request(poll), poll.seen.as_ref(), poll.wait)).await?;
        page.needs_full_sync |= poll.after.is_none();
        Ok(page)
    }

    pub fn is_longshore(&self) -> bool {
        self.0.is_longshore.load(Ordering::Relaxed)
    }

    /// Reports the images that clients have used here. Their names lack the namespace of the client's URL.
    #[boxed]
    pub async fn report_use(&self, site: Option<&str>, mut report: UseReport) -> Result<UseReply, Error> {
        let Shared { transport, registry, .. } = &*self.0;
        report.images.iter_mut().for_each(|image| image.insert_str(0, &registry.namespace));
        let mut url = self.api_url("_events");
        url.query_pairs_mut().extend_pairs(site.map(|site| ("site", site)));
        let body = serde_json::to_vec(&report).unwrap_or_default().into();
        let request = Request::new(Method::POST, url).body("application/json", body);
        let timeout = transport.timeout * PAGE_TIMEOUTS;
        let sent = tokio::time::timeout(timeout, Box::pin(self.send_poll(request))).await;
        let mut response = sent.map_err(|_| timed_out(&registry.root, timeout))??;
        response.timeout = timeout;
        let body = response.read("a list of blocks", REPLY_BYTES_MAX).await?;
        serde_json::from_slice(&body).map_err(|_| response.malformed(&body, "something other than a list of blocks"))
    }

    /// The manifests of a repository that clusters report as deployed to a Longshore registry.
    #[boxed]
    pub async fn deployed(&self, repository: &RepositoryName) -> Result<DeployedReply, Error> {
        let Shared { transport, registry, .. } = &*self.0;
        let mut url = self.api_url("_events");
        url.query_pairs_mut().append_pair("deployed", &format!("{}{repository}", registry.namespace));
        let request = Request::new(Method::POST, url).body("application/json", b"{}".to_vec().into());
        let timeout = transport.timeout * PAGE_TIMEOUTS;
        let sent = tokio::time::timeout(timeout, Box::pin(self.send_poll(request))).await;
        let mut response = sent.map_err(|_| timed_out(&registry.root, timeout))??;
        response.timeout = timeout;
        let body = response.read("a list of deployed images", REPLY_BYTES_MAX).await?;
        serde_json::from_slice(&body).map_err(|_| response.malformed(&body, "something other than deployed images"))
    }

    /// Compares the registry's history with `seen`. Sends no request unless the registry is known to be Longshore.
    #[boxed]
    pub async fn check_history(&self, seen: Option<&HistoryMark>) -> Result<Option<HistoryCheck>, Error> {
        if seen.is_none() && !self.is_longshore() {
            return Ok(None);
        }
        let mut request = Request::new(Method::GET, self.api_url("_events"));
        request.url.set_query(Some("from=now"));
        Ok(Box::pin(self.read_feed(request, seen, Duration::ZERO)).await?.history)
    }

    async fn read_feed(
        &self,
        mut request: Request,
        seen: Option<&HistoryMark>,
        wait: Duration,
    ) -> Result<FeedPage, Error> {
        let Shared { transport, registry, .. } = &*self.0;
        request.url.query_pairs_mut().append_pair("seen", seen.map_or("0/0", |seen| &seen.event));
        // A node that only lags must not look like a cluster that has gone backwards.
        let request = request.linearizable().header("accept", "application/json");
        let timeout = wait + transport.timeout / 2;
        let sent = tokio::time::timeout(timeout, Box::pin(self.send_poll(request))).await;
        let mut response = sent.map_err(|_| timed_out(&registry.root, timeout))??;
        response.timeout *= PAGE_TIMEOUTS;
        let body = response.read("a page of events", PAGE_BYTES_MAX).await?;
        let page = parse_feed_page(&body, &registry.namespace, seen);
        page.ok_or_else(|| response.malformed(&body, "something other than a page of events of a supported release"))
    }

    fn poll_request(&self, poll: &FeedPoll) -> Request {
        let wait = format!("{}s", poll.wait.as_secs());
        let mut pairs = vec![("site", poll.site.as_str()), ("state", poll.state.name()), ("wait", wait.as_str())];
        match &poll.after {
            Some(cursor) => pairs.extend([("after", cursor.id.as_str()), ("epoch", cursor.epoch.as_str())]),
            None => pairs.push(("from", "now")),
        }
        pairs.extend((!poll.rules.is_empty()).then_some(("rules", poll.rules.as_str())));
        pairs.extend(poll.applied.as_deref().map(|id| ("applied", id)));
        let mut url = self.api_url("_events");
        url.query_pairs_mut().extend_pairs(pairs);
        Request::new(Method::GET, url)
    }

    /// An account uses its password, because a token covers only the repositories that existed when it was issued.
    async fn send_poll(&self, mut request: Request) -> Result<Response, Error> {
        let Shared { transport, auth, .. } = &*self.0;
        let is_anonymous = auth.login.is_anonymous();
        if is_anonymous {
            self.authorize(&mut request, CATALOG_SCOPE, None).await?;
        } else if auth.allows_basic(CATALOG_SCOPE) {
            request.credential = auth.answer(transport, &Challenge::Basic, CATALOG_SCOPE, None).await?;
        } else {
            let message = format!("{} takes its logins at another host, so it gets no password", self.url());
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        let mut response = transport.send_once(&request, &request.url, false, None).await?;
        if is_anonymous && let Some(challenge) = response.challenge() {
            response.drain().await;
            self.remember(Some(challenge));
            self.authorize(&mut request, CATALOG_SCOPE, Some(clock::now())).await?;
            response = transport.send_once(&request, &request.url, false, None).await?;
        }
        if response.status == StatusCode::OK { Ok(response) } else { Err(response.into_error(request.secrets()).await) }
    }
}
