//! Keeps the answer to "what would be lost with this region?" up to date, but only while it is read.

mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use domain::{NodeId, RegionId, Revision};
use runtime::clock::{self, Instant};
use tokio::sync::watch;

use self::scan::Scan;
pub use self::scan::{AffectedImage, Loss};
use super::demand::Demand;
use super::polling::Poller;
use crate::{Error, Services};

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause after a scan is this multiple of its duration, which limits scans to a tenth of one core.
const PAUSE_FACTOR: u32 = 9;
/// How long the first request waits for the scan that it starts. That is enough for a small registry.
const FIRST_WAIT_MAX: Duration = Duration::from_millis(30);

pub struct Report {
    /// When the scan began, and the revision at that time.
    pub at: Instant,
    pub revision: Revision,
    pub losses: Arc<BTreeMap<RegionId, Loss>>,
    unreachable: BTreeSet<NodeId>,
}

#[derive(Default)]
pub(crate) struct Scanner {
    demand: Demand,
    latest: watch::Sender<Option<Arc<Report>>>,
}

impl Scanner {
    /// What each region's loss would cost, or `None` until the first scan ends. A call keeps the scans running.
    pub(crate) async fn report(&self) -> Option<Arc<Report>> {
        let mut reports = self.latest.subscribe();
        if self.demand.record() {
            drop(tokio::time::timeout(FIRST_WAIT_MAX, reports.changed()).await);
        }
        self.latest.borrow().clone()
    }

    pub(crate) async fn run(&self, services: &Services, poller: &Poller) {
        loop {
            if !self.demand.is_active() {
                self.demand.resumed().await;
            }
            let started = clock::now();
            match self.refresh(services, poller.unreachable()).await {
                Ok(report) => drop(self.latest.send_replace(Some(Arc::new(report)))),
                Err(error) => tracing::debug!(?error, "scan for sole replicas failed"),
            }
            tokio::time::sleep(PAUSE_MIN.max(started.elapsed() * PAUSE_FACTOR)).await;
        }
    }

    async fn refresh(&self, services: &Services, unreachable: BTreeSet<NodeId>) -> Result<Report, Error> {
        let (at, revision) = (clock::now(), services.metadata.local_view()?.revision());
        let previous = self.latest.borrow().clone();
        if let Some(same) = previous.filter(|report| report.revision == revision && report.unreachable == unreachable) {
            return Ok(Report { at, revision, losses: Arc::clone(&same.losses), unreachable });
        }
        let mut scan = Scan::new(&services.metadata.local_view()?, unreachable.clone())?;
        while !scan.is_done() {
            // Each page has its own view, because a long-lived view pins pages of the state file.
            let view = services.metadata.local_view()?;
            scan = runtime::spawn_blocking(move || scan.advance(&view).map(|()| scan)).await??;
        }
        Ok(Report { at, revision, losses: Arc::new(scan.losses), unreachable })
    }
}
