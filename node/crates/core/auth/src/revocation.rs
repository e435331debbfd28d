//! Aborts a blob upload or download soon after the client's permission or secret is revoked.

use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use domain::RepositoryName;
use futures_util::{Stream, StreamExt as _, stream};
use runtime::clock;
use state::rows::Actions;

use crate::authorizer::Authorizer;
use crate::client::Client;

const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
const REVOKED_MESSAGE: &str = "access was revoked during the transfer";

impl Authorizer {
    /// Wraps `body`, so that it fails once the client may no longer perform `actions`. Access is also checked at the
    /// end, so a slow upload cannot complete with a revoked secret.
    pub fn abort_on_revocation<E, S: Stream<Item = Result<Bytes, E>> + Unpin>(
        &self,
        client: &Client,
        name: &RepositoryName,
        actions: Actions,
        body: S,
        to_error: fn(&'static str) -> E,
    ) -> impl Stream<Item = Result<Bytes, E>> + use<E, S> {
        let (registry, client, name) = (self.registry.clone(), client.clone(), name.clone());
        // An unreadable state does not count as a revocation.
        let is_allowed =
            move || registry.access().map_or(true, |access| client.is_still_allowed(&access, Some(&name), actions));
        revocable(body, RECHECK_INTERVAL, is_allowed, move || to_error(REVOKED_MESSAGE))
    }
}

/// Fails `body` once `is_allowed` returns false. It is checked every `interval` and at the end of the body.
fn revocable<E>(
    mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    interval: Duration,
    is_allowed: impl Fn() -> bool,
    revoked_error: impl Fn() -> E,
) -> impl Stream<Item = Result<Bytes, E>> {
    let (mut due, mut has_ended) = (clock::now() + interval, false);
    stream::poll_fn(move |context| {
        if has_ended {
            return Poll::Ready(None);
        }
        let piece = ready!(body.poll_next_unpin(context));
        let now = clock::now();
        has_ended = piece.is_none();
        // Security control: upload-final-recheck
        if has_ended || now >= due {
            due = now + interval;
            if !is_allowed() {
                has_ended = true;
                return Poll::Ready(Some(Err(revoked_error())));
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
    async fn access_is_rechecked_periodically_and_at_end() {
        let (allowed, checks) = (Cell::new(true), Cell::new(0));
        let body = |pieces, interval| {
            let is_allowed = || {
                checks.set(checks.get() + 1);
                allowed.get()
            };
            revocable(stream::repeat(Ok(Bytes::new())).take(pieces), interval, is_allowed, || REVOKED_MESSAGE)
        };
        let seldom = Duration::from_hours(1);
        assert_eq!((body(1000, seldom).all(async |piece| piece.is_ok()).await, checks.get()), (true, 1));
        let (mut long, mut short) = (body(1000, Duration::ZERO), body(1, seldom));
        assert_eq!(long.next().await, Some(Ok(Bytes::new())));
        allowed.set(false);
        assert_eq!([short.next().await, short.next().await], [Some(Ok(Bytes::new())), Some(Err(REVOKED_MESSAGE))]);
        assert_eq!([long.next().await, long.next().await], [Some(Err(REVOKED_MESSAGE)), None]);
    }
}
