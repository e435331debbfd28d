//! The timer for the header timeout of one HTTP/1 connection.
//!
//! hyper starts a new sleep for every request, and tokio locks its timer wheel to add and to remove each. Here all
//! sleeps share one tokio timer, which is postponed only when it fires.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

type SharedSleep = Arc<Mutex<Option<Pin<Box<tokio::time::Sleep>>>>>;

/// Supports only one sleep at a time.
#[derive(Default)]
pub(super) struct HeaderTimer(SharedSleep);

impl Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeaderSleep { deadline: Instant::from_std(deadline), shared: self.0.clone() })
    }

    fn now(&self) -> std::time::Instant {
        clock::now().into_std()
    }
}

struct HeaderSleep {
    deadline: Instant,
    shared: SharedSleep,
}

impl Sleep for HeaderSleep {}

impl Future for HeaderSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let deadline = self.deadline;
        let mut shared = self.shared.lock();
        let sleep = shared.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        if sleep.deadline() < deadline {
            ready!(sleep.as_mut().poll(cx));
        }
        if sleep.deadline() != deadline {
            sleep.as_mut().reset(deadline);
        }
        sleep.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sleep_outlasts_the_deadline_of_an_earlier_one() {
        let timer = HeaderTimer::default();
        let first = timer.sleep(Duration::from_secs(10));
        assert!(tokio::time::timeout(Duration::from_secs(4), first).await.is_err());
        let started = clock::now();
        timer.sleep(Duration::from_secs(10)).await;
        assert_eq!(started.elapsed().as_secs(), 10);
    }
}
