//! Generates the load of a rollout: many machines pull one image, or many jobs each push their own, all at once.
//!
//! A client transfers three layers in parallel, and waits 30 s for each response, as containerd does. It retries only
//! a manifest PUT that got 429. The generator shares its cores with the registry, so its only work per byte is TLS and
//! a comparison with the expected content.
//!
//! ```text
//! testbed, tenant  a cluster to run the load against; a second tenant who pulls meanwhile
//! health           health checks meanwhile
//! pull, push       the steps of a machine, and of a job
//! session          a client's login, requests and deadlines
//! connection       the socket, with http1 and http2
//! progress         throttles, holds and counts the transfers
//! fleet, outcome   the settings of a load, and its result
//! message          requests and response headers
//! ```

mod connection;
mod fleet;
mod health;
mod http1;
mod http2;
mod message;
mod outcome;
mod progress;
mod pull;
mod push;
mod session;
mod tenant;
mod testbed;

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::Instant;

pub use self::fleet::{Fleet, LAYERS, Pace, clients_max};
pub use self::health::check_health;
use self::outcome::Failure;
pub use self::outcome::{Failures, Outcome};
use self::progress::Progress;
pub use self::pull::Release;
pub use self::tenant::SecondTenant;
pub use self::testbed::{Origin, OriginTraffic, PULLED_REPOSITORY, PUSHED_REPOSITORY, Testbed};

/// A running load. Its clients are tasks of the current runtime, and stop when it is dropped.
pub struct Rollout {
    progress: Arc<Progress>,
    clients: JoinSet<()>,
    started: Instant,
}

impl Rollout {
    /// Starts machines that all pull `release`.
    pub fn pull(fleet: Fleet, release: &Release) -> Rollout {
        let release = Arc::new(release.clone());
        Rollout::start(fleet, |progress, _| pull::run(progress, release.clone()))
    }

    /// Starts jobs that each push an image with new layers and a new tag. `repository` must be empty.
    pub fn push(fleet: Fleet, repository: &str, layer_bytes: u64) -> Rollout {
        let builds = Arc::new(push::Builds::new(repository, layer_bytes));
        Rollout::start(fleet, |progress, job| push::run(progress, builds.clone(), job))
    }

    fn start<F>(fleet: Fleet, client: impl Fn(Arc<Progress>, usize) -> F) -> Rollout
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        crate::cluster::raise_open_file_limit();
        let progress = Arc::new(Progress::new(fleet));
        let started = Instant::now();
        let mut clients = JoinSet::new();
        for number in 0..progress.fleet.clients {
            let progress = progress.clone();
            let steps = client(progress.clone(), number);
            clients.spawn(async move { steps.await.unwrap_or_else(|failure| progress.record(failure)) });
        }
        Rollout { progress, clients, started }
    }

    /// The layers that are being transferred. A pull counts from its response headers, and a push from its request's.
    pub fn transfers(&self) -> usize {
        self.progress.transfers()
    }

    /// The clients that have failed so far.
    pub fn failures(&self) -> Failures {
        self.progress.failures()
    }

    /// Lets [held](Pace::Held) transfers continue, and waits for all clients.
    pub async fn finish(mut self) -> Outcome {
        self.progress.release();
        while let Some(joined) = self.clients.join_next().await {
            joined.expect("a client does not panic");
        }
        Outcome {
            failures: self.failures(),
            duration: self.started.elapsed(),
            peak_transfers: self.progress.peak_transfers(),
            longest_waits: self.progress.longest_waits(),
        }
    }
}

#[cfg(test)]
mod tests;
