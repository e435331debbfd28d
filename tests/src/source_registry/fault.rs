//! The faults that the proxy injects, and their effect on a response.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, future};
use tokio::sync::watch;

use super::message::{Match, Received};
use super::{WAIT_TIMEOUT, listing};
use crate::client::HttpResponse;

const THROTTLE_STEPS_PER_SECOND: u32 = 50;
/// Lets the server flush the bytes before a cut. It discards its buffer when a body fails.
const FLUSH_PAUSE: Duration = Duration::from_millis(50);
static PADDING: [u8; 65_536] = [b' '; 65_536];

pub(super) type Chunks = BoxStream<'static, io::Result<Bytes>>;

#[derive(Clone, Debug)]
pub enum Fault {
    /// Responds with this status and an error body.
    Status(u16),
    Respond {
        status: u16,
        headers: Vec<(&'static str, String)>,
        body: Bytes,
    },
    /// Never responds.
    Hang,
    /// Closes the connection without a response.
    Reset,
    /// Delays the response headers.
    Delay(Duration),
    /// Limits each body to this many bytes per second.
    Throttle(usize),
    /// Closes the connection after this many bytes of the body.
    Cut(usize),
    /// Changes the byte at this offset of the whole content, also in a range response.
    Flip(usize),
    /// Omits `Content-Length`, and sends spaces after the body until the client disconnects.
    Endless,
    /// Every page of a listing links to another page.
    EndlessPages,
    /// Redirects to the storage server.
    Redirect,
    RedirectTo(String),
    RedirectLoop,
    /// Answers a range request with the whole blob.
    IgnoreRange,
    /// Sets a response header.
    Header(&'static str, String),
    WithoutHeader(&'static str),
    /// Made by `SourceRegistry::hold`.
    Hold {
        bytes: usize,
        reached: watch::Sender<bool>,
        released: watch::Receiver<bool>,
    },
}

impl Fault {
    /// The response, if this fault keeps the request from reaching the backend.
    pub(super) fn replacement(&self, request: &Received, storage_url: &str) -> Option<HttpResponse> {
        let redirect = |location: &str| HttpResponse::empty(307).with("location", location);
        Some(match self {
            Fault::Status(status) => HttpResponse::from_error(*status, error_code(*status)),
            Fault::Respond { status, headers, body } => {
                let response = HttpResponse::new(*status, body.clone());
                headers.iter().fold(response, |response, (name, value)| response.with(name, value))
            }
            Fault::EndlessPages => listing::endless_page(request),
            Fault::Redirect => redirect(&format!("{storage_url}{}", request.target())),
            Fault::RedirectTo(location) => redirect(location),
            Fault::RedirectLoop => redirect(&request.target()),
            _ => return None,
        })
    }

    /// Changes or delays the backend's response before its headers are sent.
    pub(super) async fn alter(&self, mut response: HttpResponse) -> HttpResponse {
        match self {
            Fault::Header(name, value) => return response.with(name, value),
            Fault::WithoutHeader(name) => drop(response.headers.remove(*name)),
            Fault::Endless => drop(response.headers.remove("content-length")),
            Fault::Delay(delay) => tokio::time::sleep(*delay).await,
            Fault::Hold { bytes: 0, reached, released } => await_release(reached.clone(), released.clone()).await,
            Fault::Flip(offset) => {
                let start = response.header("content-range").split([' ', '-']).nth(1);
                let start: usize = start.and_then(|start| start.parse().ok()).unwrap_or(0);
                let mut body = response.body.to_vec();
                if let Some(byte) = offset.checked_sub(start).and_then(|index| body.get_mut(index)) {
                    *byte ^= 1;
                }
                response.body = body.into();
            }
            _ => {}
        }
        response
    }

    pub(super) fn stream(self, mut body: Bytes) -> Chunks {
        match self {
            Fault::Endless => whole(body).chain(stream::repeat_with(|| Ok(Bytes::from_static(&PADDING)))).boxed(),
            Fault::Cut(bytes) if bytes < body.len() => {
                let cut = stream::once(tokio::time::sleep(FLUSH_PAUSE));
                whole(body.split_to(bytes)).chain(cut.map(|()| Err(io::ErrorKind::ConnectionReset.into()))).boxed()
            }
            Fault::Hold { bytes, reached, released } if bytes < body.len() => {
                let first = whole(body.split_to(bytes));
                first.chain(stream::once(await_release(reached, released)).map(move |()| Ok(body.clone()))).boxed()
            }
            Fault::Throttle(rate) => {
                let step = (rate / THROTTLE_STEPS_PER_SECOND as usize).max(1);
                let chunks: Vec<Bytes> = body.chunks(step).map(|chunk| body.slice_ref(chunk)).collect();
                let delayed = |chunk| async move {
                    tokio::time::sleep(Duration::from_secs(1) / THROTTLE_STEPS_PER_SECOND).await;
                    Ok(chunk)
                };
                stream::iter(chunks).then(delayed).boxed()
            }
            _ => whole(body),
        }
    }
}

pub(super) fn whole(body: Bytes) -> Chunks {
    stream::once(future::ready(Ok(body))).boxed()
}

fn error_code(status: u16) -> &'static str {
    match status {
        401 => "UNAUTHORIZED",
        403 => "DENIED",
        404 => "NAME_UNKNOWN",
        405 => "UNSUPPORTED",
        429 => "TOOMANYREQUESTS",
        _ => "UNKNOWN",
    }
}

async fn await_release(reached: watch::Sender<bool>, mut released: watch::Receiver<bool>) {
    reached.send_replace(true);
    // An error means that the gate was dropped.
    released.wait_for(|is_released| *is_released).await.ok();
}

pub(super) struct Rule {
    pub(super) filter: Match,
    pub(super) remaining: usize,
    pub(super) fault: Fault,
}

/// Holds back responses until it is released or dropped.
#[must_use = "dropping a gate releases it"]
pub struct Gate {
    reached: watch::Sender<bool>,
    released: watch::Sender<bool>,
}

impl Gate {
    pub(super) fn after(bytes: usize) -> (Gate, Fault) {
        let gate = Gate { reached: watch::Sender::new(false), released: watch::Sender::new(false) };
        let fault = Fault::Hold { bytes, reached: gate.reached.clone(), released: gate.released.subscribe() };
        (gate, fault)
    }

    /// Waits until a response is being held back.
    pub async fn reached(&self) {
        let mut reached = self.reached.subscribe();
        let is_reached = tokio::time::timeout(WAIT_TIMEOUT, reached.wait_for(|is_reached| *is_reached)).await.is_ok();
        assert!(is_reached, "no response reached the gate within {WAIT_TIMEOUT:?}");
    }

    pub fn release(&self) {
        self.released.send_replace(true);
    }
}
