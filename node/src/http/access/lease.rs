//! Bodies that last: a blob on its way in or out ends soon after its client's right, or the secret by which they had it.

use std::task::{Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use domain::RepositoryName;
use futures_util::{Stream, StreamExt as _, stream};
use http::{Response, header};
use registry::upload::{Body as UploadBody, BodyError};
use runtime::clock;
use state::rows::Actions;

use super::{PULL, PUSH};
use crate::http::Asking;
use crate::http::body::RequestBody;

/// How often a client is judged while its body goes on.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Smaller answers are with the kernel before anybody would look. Unit: bytes.
const LEASED_BYTES_MIN: u64 = 256 * 1024;
const OVER: &str = "the right to it ended while it was under way";

impl Asking {
    /// The body of an upload. It is judged at its end too: however slowly it came, nothing is recorded for a secret of before.
    pub(in crate::http) fn leased_upload(&self, name: &RepositoryName, body: RequestBody) -> UploadBody {
        Box::pin(leased(body, LOOK_EVERY, self.holds(name, PUSH), || BodyError::of_client(OVER)))
    }

    /// An answer with a blob. Its connection is cut where the right ends.
    pub(in crate::http) fn leased_download(&self, name: &RepositoryName, response: Response<Body>) -> Response<Body> {
        let length = response.headers().get(header::CONTENT_LENGTH);
        let length = length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        if self.is_head() || length.is_none_or(|length| length < LEASED_BYTES_MIN) {
            return response;
        }
        let holds = self.holds(name, PULL);
        response.map(|body| {
            Body::from_stream(leased(body.into_data_stream(), LOOK_EVERY, holds, || axum::Error::new(OVER)))
        })
    }

    /// Tells later whether this client still may that. A state that cannot be read has taken nothing back.
    fn holds(&self, name: &RepositoryName, actions: Actions) -> impl Fn() -> bool + Send + use<> {
        let (registry, client, name) = (self.registry().clone(), self.client.clone(), name.clone());
        move || registry.access().map_or(true, |access| client.still_may(&access, Some(&name), actions))
    }
}

/// `body`, which ends in an error once `holds` is false. That is asked now and then, and at its end.
fn leased<E>(
    mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    every: Duration,
    holds: impl Fn() -> bool,
    over: impl Fn() -> E,
) -> impl Stream<Item = Result<Bytes, E>> {
    let (mut due, mut has_ended) = (clock::now() + every, false);
    stream::poll_fn(move |context| {
        if has_ended {
            return Poll::Ready(None);
        }
        let piece = ready!(body.poll_next_unpin(context));
        let now = clock::now();
        has_ended = piece.is_none();
        if has_ended || now >= due {
            due = now + every;
            if !holds() {
                has_ended = true;
                return Poll::Ready(Some(Err(over())));
            }
        }
        Poll::Ready(piece)
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_body_is_judged_now_and_then_and_at_its_end() {
        let (may, looks) = (Cell::new(true), Cell::new(0));
        let body = |pieces, every| {
            let holds = || {
                looks.set(looks.get() + 1);
                may.get()
            };
            leased(stream::repeat(Ok(Bytes::new())).take(pieces), every, holds, || OVER)
        };
        let seldom = Duration::from_hours(1);
        assert_eq!((body(1000, seldom).all(async |piece| piece.is_ok()).await, looks.get()), (true, 1));
        let (mut long, mut short) = (body(1000, Duration::ZERO), body(1, seldom));
        assert_eq!(long.next().await, Some(Ok(Bytes::new())));
        may.set(false);
        assert_eq!([short.next().await, short.next().await], [Some(Ok(Bytes::new())), Some(Err(OVER))]);
        assert_eq!([long.next().await, long.next().await], [Some(Err(OVER)), None]);
    }
}
