//! Keeps a request body usable for a second attempt, if the first attempt never read it.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use super::model::{Body, BodyError};

pub(super) struct ReclaimableBody(Arc<Mutex<Option<Body>>>);

impl ReclaimableBody {
    /// Returns the body for the first attempt, and a handle to reclaim it.
    pub(super) fn lend(body: Body) -> (Body, ReclaimableBody) {
        let slot = Arc::new(Mutex::new(Some(body)));
        let first_read = ReclaimableBody(slot.clone());
        let taken_back =
            || -> Body { Box::pin(stream::iter([Err(BodyError::from_peer("the request went to another node"))])) };
        let lent = stream::once(async move { first_read.take().unwrap_or_else(taken_back) }).flatten();
        (Box::pin(lent), ReclaimableBody(slot))
    }

    /// The body, unless the first attempt has begun to read it.
    pub(super) fn take(self) -> Option<Body> {
        self.0.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn body() -> Body {
        Box::pin(stream::iter([Ok(Bytes::from_static(b"ab"))]))
    }

    #[tokio::test]
    async fn exactly_one_attempt_gets_the_bytes() {
        let (mut lent, unread) = ReclaimableBody::lend(body());
        assert_eq!(lent.next().await, Some(Ok(Bytes::from_static(b"ab"))));
        assert!(unread.take().is_none());

        let (mut lent, unread) = ReclaimableBody::lend(body());
        assert_eq!(unread.take().unwrap().next().await, Some(Ok(Bytes::from_static(b"ab"))));
        assert!(lent.next().await.unwrap().is_err(), "a late read must not look like an empty body");
    }
}
