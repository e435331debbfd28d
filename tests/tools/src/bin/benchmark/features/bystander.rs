//! Another client, which pushes while an operation runs. Its longest wait shows whether the operation blocks writes.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Manifest;
use tests::registry::{Registry, retry_until};
use tokio::time::{Instant, sleep};

const REPOSITORY: &str = "bystander/app";
const MANIFEST_BYTES: usize = 16;
/// Before each push. A shorter operation sees none, and a longer one needs far more CPU time than they do.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Bystander {
    registry: Registry,
    pushes: Cell<u64>,
}

/// The pushes during one operation.
#[derive(Default)]
pub(super) struct Pushes {
    /// Each has added one entry to the log.
    pub(super) count: u64,
    pub(super) longest: Option<Duration>,
}

impl Bystander {
    /// Pushes once, so that no later push pays for the connection or the repository.
    pub(super) async fn start(registry: Registry) -> Result<Bystander, String> {
        let bystander = Bystander { registry, pushes: Cell::new(0) };
        bystander.push().await?;
        Ok(bystander)
    }

    /// A push that has begun is completed, also if the operation ends first.
    pub(super) async fn push_during<T>(&self, operation: impl Future<Output = T>) -> Result<(T, Pushes), String> {
        let mut operation = pin!(operation);
        let mut pushes = Pushes::default();
        loop {
            if let Either::Left((result, _)) = select(&mut operation, pin!(sleep(PAUSE))).await {
                return Ok((result, pushes));
            }
            let (result, took) = match select(&mut operation, pin!(self.push())).await {
                Either::Left((result, push)) => (Some(result), push.await?),
                Either::Right((took, _)) => (None, took?),
            };
            pushes.count += 1;
            pushes.longest = pushes.longest.max(Some(took));
            if let Some(result) = result {
                return Ok((result, pushes));
            }
        }
    }

    async fn push(&self) -> Result<Duration, String> {
        let number = self.pushes.replace(self.pushes.get() + 1);
        let manifest = Manifest::padded_index(number, MANIFEST_BYTES);
        let tag = format!("v{number}");
        let started = Instant::now();
        let put = || self.registry.put_manifest(REPOSITORY, &tag, &manifest);
        let pushed = retry_until(started + WAIT_TIMEOUT, put).await;
        pushed.map(|_| started.elapsed()).map_err(|error| format!("another client cannot push: {error:?}"))
    }
}
