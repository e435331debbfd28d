//! Limits the rate at which an import downloads: by its own schedule, or else by the limit of its node.
//!
//! A download waits between its reads, and TCP passes that on to the source.

use std::sync::Arc;
use std::time::Duration;

use domain::bandwidth::BandwidthSchedule;
use parking_lot::Mutex;
use runtime::{BandwidthLimiter, clock};

/// Downloads take turns in steps of this fraction of a second. A new rate applies from the next step.
const STEPS_PER_SECOND: u64 = 10;
/// Unused time that still counts, so that the reads between the waits cost no throughput.
const BURST: Duration = Duration::from_millis(100);
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The limit that a node's imports from registries share, unless they have their own. Cheap to clone.
#[derive(Clone, Default)]
pub struct NodeBandwidth {
    rate: Arc<Mutex<Option<u64>>>,
    limiter: Arc<BandwidthLimiter>,
}

impl NodeBandwidth {
    /// Bytes per second. `None` means unlimited.
    pub fn set_rate(&self, rate: Option<u64>) {
        *self.rate.lock() = rate;
    }
}

/// Shared by the downloads of one pass.
pub(crate) struct Bandwidth {
    schedule: BandwidthSchedule,
    limiter: BandwidthLimiter,
    /// Applies outside the schedule's windows.
    node: NodeBandwidth,
}

pub(crate) fn is_paused(schedule: &BandwidthSchedule) -> bool {
    schedule.rate_at(None, clock::wall_ms()) == Some(0)
}

impl Bandwidth {
    pub(crate) fn new(schedule: BandwidthSchedule, node: NodeBandwidth) -> Bandwidth {
        Bandwidth { schedule, limiter: BandwidthLimiter::default(), node }
    }

    pub(crate) fn is_paused(&self) -> bool {
        is_paused(&self.schedule)
    }

    /// Waits until the rate permits `bytes`, and is not zero.
    pub(crate) async fn consume(&self, mut bytes: u64) {
        while let Some((rate, limiter)) = self.limit() {
            if rate == 0 {
                tokio::time::sleep(PAUSE_CHECK_INTERVAL).await;
            } else if bytes == 0 {
                return;
            } else {
                let step = bytes.min(rate.div_ceil(STEPS_PER_SECOND));
                tokio::time::sleep_until(limiter.reserve(step, rate, BURST).end).await;
                bytes -= step;
            }
        }
    }

    fn limit(&self) -> Option<(u64, &BandwidthLimiter)> {
        match self.schedule.window_at(clock::wall_ms()) {
            Some(window) => window.rate.map(|rate| (rate, &self.limiter)),
            None => self.node.rate.lock().map(|rate| (rate, &*self.node.limiter)),
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::bandwidth::TimeWindow;

    use super::*;

    fn bandwidth(limit: &str, node: &NodeBandwidth) -> Bandwidth {
        Bandwidth::new(BandwidthSchedule(Vec::from_iter(TimeWindow::always(limit))), node.clone())
    }

    /// The seconds in which two downloads of 5 kB end.
    async fn seconds(first: &Bandwidth, second: &Bandwidth) -> u64 {
        let started = clock::now();
        tokio::join!(first.consume(5000), second.consume(5000));
        (clock::elapsed_ms(started) + 500) / 1000
    }

    #[tokio::test(start_paused = true)]
    async fn imports_share_the_limit_of_the_node_unless_they_have_their_own() {
        let node = NodeBandwidth::default();
        node.set_rate(Some(1000));
        assert_eq!(seconds(&bandwidth("", &node), &bandwidth("", &node)).await, 10);
        for (limit, expected) in [("2kB/s", 5), ("none", 0)] {
            let own = bandwidth(limit, &node);
            assert_eq!(seconds(&own, &own).await, expected, "{limit}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rate_of_zero_holds_a_download_until_it_changes() {
        let node = NodeBandwidth::default();
        node.set_rate(Some(0));
        let bandwidth = bandwidth("", &node);
        let mut download = std::pin::pin!(bandwidth.consume(0));
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut download).await.is_err());
        node.set_rate(Some(1000));
        assert!(tokio::time::timeout(Duration::from_secs(2), &mut download).await.is_ok());
    }
}
