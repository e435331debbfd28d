//! Causes a failure of the victim, and repairs it.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tests::bucket::proxy::Fault;
use tests::image::Image;
use tests::process::Process;

use super::table::{Failure, ORIGIN, VICTIM};
use crate::link::Link;
use crate::partition::Partition;
use crate::regions::{MIB, Regions};
use crate::testbed::{Ballast, ImpairmentGuard, WAIT_TIMEOUT};

const MISSED_WRITES: usize = 1000;
const CONCURRENT_WRITES: usize = 50;
/// At this rate, in bytes per second, the backfill outlasts the checks.
const BACKFILL_RATE: u64 = 200_000;
const BACKFILL_BYTES: u64 = 32 * MIB;
const ALWAYS: u64 = 1000;

/// A failure that lasts until [`ActiveFailure::repair`].
pub(super) struct ActiveFailure<'a> {
    regions: &'a Regions,
    failure: Failure,
    /// Dropping these restores the links, and frees the disk.
    impairment: Option<ImpairmentGuard<'a>>,
    ballast: Option<Ballast>,
}

/// Stores what the failure needs, while the cluster is healthy.
pub(super) async fn prepare(regions: &Regions, failure: Failure) -> Result<(), String> {
    if failure == Failure::Replaced {
        let image = Image::new(u64::MAX, &[BACKFILL_BYTES]);
        let pushed = regions.registry(ORIGIN).push_image_with_retries("backfill", "v1", &image, WAIT_TIMEOUT).await;
        pushed.map_err(|error| format!("{error:?}"))?;
    }
    Ok(())
}

impl<'a> ActiveFailure<'a> {
    pub(super) async fn begin(regions: &'a Regions, failure: Failure) -> Result<Self, String> {
        let testbed = &regions.testbed;
        let mut active = ActiveFailure { regions, failure, impairment: None, ballast: None };
        let mut node = regions.member(VICTIM).node.lock().await;
        let broken = Link { is_partitioned: true, ..Link::default() };
        match failure {
            Failure::Killed | Failure::FarBehind => node.kill(),
            Failure::Frozen => node.process.iter().for_each(Process::pause),
            Failure::Replaced => {
                node.kill();
                node.log.wipe()?;
                node.blobs.wipe()?;
                let pairs = Partition::Inbound.pairs(&[VICTIM], testbed.members.len());
                active.impairment = Some(testbed.wan.impair(pairs, Link { rate: BACKFILL_RATE, ..Link::default() }));
            }
            Failure::Link => {
                active.impairment = Some(testbed.wan.impair(vec![(VICTIM, ORIGIN), (ORIGIN, VICTIM)], broken));
            }
            Failure::OneWayLink => active.impairment = Some(testbed.wan.impair(vec![(VICTIM, ORIGIN)], broken)),
            Failure::DiskFails => node.blobs.cut_power()?,
            Failure::BucketFails => active.set_bucket_faults(&[(Fault::Unreachable, ALWAYS)]),
            Failure::DiskFull => active.ballast = Some(node.blobs.fill()?),
        }
        Ok(active)
    }

    /// Starts the victim again, if that is part of the failure. Call it once pushes have resumed.
    pub(super) async fn bring_back(&self, image: &Image) -> Result<(), String> {
        let victim = self.regions.member(VICTIM);
        let mut node = victim.node.lock().await;
        match self.failure {
            Failure::FarBehind => {
                self.write_tags(image).await?;
                victim.start(&mut node)
            }
            Failure::Replaced => {
                victim.start(&mut node)?;
                self.regions.testbed.join(victim, &mut node).await
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn signal(&self, send: fn(&Process)) {
        self.regions.member(VICTIM).node.lock().await.process.iter().for_each(send);
    }

    async fn write_tags(&self, image: &Image) -> Result<(), String> {
        let registry = &self.regions.registry(ORIGIN);
        let write = |number| async move {
            let tag = format!("missed-{number}");
            let put = || registry.put_manifest(super::clients::REPOSITORY, &tag, &image.manifest);
            tests::registry::retry_until(tokio::time::Instant::now() + WAIT_TIMEOUT, put).await.map(drop)
        };
        let writes = stream::iter(0..MISSED_WRITES).map(write).buffer_unordered(CONCURRENT_WRITES);
        writes.try_collect().await.map_err(|error| format!("a write failed: {error:?}"))
    }

    pub(super) async fn repair(self) -> Result<(), String> {
        let victim = self.regions.member(VICTIM);
        let mut node = victim.node.lock().await;
        match self.failure {
            Failure::Frozen => node.process.iter().for_each(Process::resume),
            Failure::BucketFails => self.set_bucket_faults(&[]),
            Failure::DiskFails => {
                node.kill();
                node.blobs.power_on()?;
            }
            _ => {}
        }
        victim.start(&mut node)
    }

    fn set_bucket_faults(&self, faults: &[(Fault, u64)]) {
        self.regions.testbed.store.iter().for_each(|store| store.proxies[VICTIM].set_faults(faults));
    }
}
