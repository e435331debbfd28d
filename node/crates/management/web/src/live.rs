//! Live updates for any page, as server-sent events.
//!
//! The node renders each open page once a second with the viewer's current permissions, and sends what changed. A timer
//! drives this rather than the log, so the timing of events does not reveal changes that the viewer may not see.
//!
//! | Event | Data |
//! | --- | --- |
//! | `version` | The version of the assets. Always first |
//! | `update` | The page, as encoded by [`fragments`] |
//! | `unchanged` | None. The page was rendered again, with the same result |
//! | `logged-out` | None. The login is no longer valid, and the stream ends |
//!
//! Comment lines in between are the heartbeat.

mod fragments;

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use runtime::{TaskKind, Tasks, clock};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, sleep_until, timeout};

use self::fragments::{Fragments, Subscriber, event};
use crate::request::PageTarget;
use crate::route::PageHandler;
use crate::{assets, error_page, layout, response};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
const RENDER_INTERVAL: Duration = Duration::from_secs(1);
const RENDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Updates do not recheck the expiry of an ID token, so a client without a session must authenticate again this often.
const STREAM_WITHOUT_SESSION_MAX: Duration = Duration::from_mins(5);
const CONCURRENT_RENDERS_MAX: usize = 2;
/// A render slot rests this many times as long as it worked, so that all live views use at most half a core.
const REST_FACTOR: u32 = 3;

/// Streams share their renders only if they show the same URL with the same credentials.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ViewKey {
    account: Option<String>,
    session: Option<String>,
    authorization: Option<blake3::Hash>,
    origin: String,
    url: String,
}

/// The page that a stream follows.
pub(crate) struct LivePage {
    pub(crate) target: PageTarget,
    /// Without a handler the stream has no updates, which is what a form needs.
    pub(crate) handler: Option<PageHandler>,
}

struct View {
    subscribers: Vec<Subscriber>,
    /// Shared by an account's views. They queue for a render slot one at a time, and so cannot starve other accounts.
    account_slot: Arc<Semaphore>,
}

/// The pages that are open on this node. The listener limits their number.
pub(crate) struct LiveViews {
    views: Mutex<HashMap<ViewKey, View>>,
    render_slots: Semaphore,
    tasks: Tasks,
}

impl LiveViews {
    pub(crate) fn new() -> LiveViews {
        LiveViews { views: Mutex::default(), render_slots: Semaphore::new(CONCURRENT_RENDERS_MAX), tasks: Tasks::new() }
    }

    pub(crate) fn stream(self: &Arc<Self>, page: LivePage, headers: &HeaderMap) -> Response<Body> {
        let target = &page.target;
        let lifetime = if target.viewer.has_session() { Duration::MAX } else { STREAM_WITHOUT_SESSION_MAX };
        let end = timeout(lifetime, target.backend.shutdown.clone().cancelled_owned());
        let key = ViewKey {
            account: target.viewer.name().map(str::to_owned),
            session: api::session_cookie(headers, &target.origin),
            authorization: headers.get(header::AUTHORIZATION).map(|value| blake3::hash(value.as_bytes())),
            origin: target.origin.clone(),
            url: target.url.clone(),
        };
        let events = stream::unfold(self.subscribe(key, page), |mut events| async move {
            let heartbeat = Some(Bytes::from_static(b":\n\n"));
            Some((timeout(HEARTBEAT_INTERVAL, events.recv()).await.unwrap_or(heartbeat)?, events))
        });
        let events = stream::iter([event("version", &assets::VERSION)]).chain(events).take_until(end);
        let body = Body::from_stream(events.map(Ok::<_, !>));
        let mut response = response::with_type(StatusCode::OK, "text/event-stream", body);
        // Tells nginx not to buffer the stream.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        response
    }

    fn subscribe(self: &Arc<Self>, key: ViewKey, page: LivePage) -> mpsc::Receiver<Bytes> {
        let (subscriber, events) = Subscriber::new();
        let mut views = self.views.lock();
        if let Some(view) = views.get_mut(&key) {
            view.subscribers.retain(Subscriber::is_open);
            view.subscribers.push(subscriber);
            return events;
        }
        let sibling = views.iter().find(|(other, _)| other.account == key.account);
        let slot = sibling.map_or_else(|| Arc::new(Semaphore::new(1)), |(_, view)| Arc::clone(&view.account_slot));
        views.insert(key.clone(), View { subscribers: vec![subscriber], account_slot: Arc::clone(&slot) });
        let shutdown = page.target.backend.shutdown.clone();
        let updates = shutdown.run_until_cancelled_owned(Arc::clone(self).follow(key, slot, page));
        self.tasks.spawn(TaskKind::Request, "console live view", updates.map(drop));
        events
    }

    /// Updates a view until its last stream closes or its login ends.
    async fn follow(self: Arc<Self>, key: ViewKey, account_slot: Arc<Semaphore>, mut page: LivePage) {
        loop {
            let slots = tokio::select! {
                biased;
                () = self.remove_once_unused(&key) => return,
                slots = async { (account_slot.acquire().await, self.render_slots.acquire().await) } => slots,
            };
            let started = clock::now();
            let rendering = AssertUnwindSafe(Box::pin(render(&mut page))).catch_unwind();
            match timeout(RENDER_TIMEOUT, rendering).await {
                Ok(Ok(Ok(html))) => self.publish(&key, &html),
                Ok(Ok(Err(error))) if error.kind == api::ErrorKind::Unauthenticated => {
                    let view = self.views.lock().remove(&key);
                    return view.into_iter().flat_map(|view| view.subscribers).for_each(Subscriber::log_out);
                }
                // The permissions are too stale to use. The browser reconnects until they are current again.
                Ok(Ok(Err(error))) if error.kind == api::ErrorKind::Unavailable => {
                    return drop(self.views.lock().remove(&key));
                }
                // The page shows its growing age until a render succeeds.
                _ => {}
            }
            sleep(((clock::now() - started) * REST_FACTOR).min(RENDER_INTERVAL)).await;
            drop(slots);
            sleep_until(started + RENDER_INTERVAL).await;
        }
    }

    /// Keeps closed views from piling up in the queue for a render slot.
    async fn remove_once_unused(&self, key: &ViewKey) {
        while !self.remove_if_unused(key) {
            sleep(RENDER_INTERVAL).await;
        }
    }

    fn remove_if_unused(&self, key: &ViewKey) -> bool {
        let mut views = self.views.lock();
        let is_used = views.get(key).is_some_and(|view| view.subscribers.iter().any(Subscriber::is_open));
        if !is_used {
            views.remove(key);
        }
        !is_used
    }

    fn publish(&self, key: &ViewKey, html: &Option<String>) {
        let Some(mut fragments) = html.as_deref().map(Fragments::split) else { return };
        if let Some(view) = self.views.lock().get_mut(key) {
            view.subscribers.iter_mut().for_each(|subscriber| subscriber.send(&mut fragments));
        }
    }
}

async fn render(LivePage { target, handler }: &mut LivePage) -> Result<Option<String>, api::Error> {
    // The previous viewer would keep an old copy of all grants in memory.
    target.viewer = target.backend.authorizer.refresh_viewer(&target.viewer).await?;
    let request = target.open()?;
    let Some(handler) = handler else { return Ok(None) };
    let page = handler(request.clone()).await.or_else(|error| error_page::recover(&request, error))?;
    Ok(Some(response::printable(layout::shell(&request, &page, maud::html! {}))))
}
