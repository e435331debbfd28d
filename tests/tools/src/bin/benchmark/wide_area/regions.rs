//! The cluster of the wide-area benchmarks, and the steady state from which each measurement starts.

use std::cell::Cell;
use std::time::Duration;

use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::image::Image;
use tests::registry::Registry;
use tests::wait;
use tokio::time::{Instant, sleep};

use crate::load::default_cluster;

pub(super) const ROUND_TRIP_MS: u64 = 100;
pub(super) const LEADER: usize = 0;
pub(super) const FOLLOWER: usize = 1;
/// Holds [`Regions::image`] under the tag `latest`.
pub(super) const REPOSITORY: &str = "bench/base";
/// Long enough for the cluster to derive its timeouts from longer round trips.
const ADAPTATION: Duration = Duration::from_secs(10);
/// Below any round trip, so a faster read was served under a lease.
const LOCAL_READ_MAX: Duration = Duration::from_millis(40);

pub(super) struct Regions {
    pub(super) cluster: Cluster,
    pub(super) image: Image,
    last_seed: Cell<u64>,
}

impl Regions {
    /// Starts the regions with no delay between them.
    pub(super) async fn start() -> Result<Regions, String> {
        let cluster = Cluster::start(3, cluster::Options { meshed: true, ..default_cluster() }).await;
        let image = Image::new(0, &[4096]);
        let pushed = cluster.at(LEADER).push_image_with_retries(REPOSITORY, "latest", &image, WAIT_TIMEOUT).await;
        pushed.map_err(|error| format!("cannot push the first image: {error:?}"))?;
        let regions = Regions { cluster, image, last_seed: Cell::new(0) };
        regions.settle(LEADER).await?;
        Ok(regions)
    }

    /// A seed for content that the cluster does not have yet.
    pub(super) fn next_seed(&self) -> u64 {
        self.last_seed.update(|seed| seed + 1);
        self.last_seed.get()
    }

    /// Sets the round-trip time of each pair of regions.
    pub(super) async fn set_round_trips(&self, milliseconds: [u64; 3]) -> Result<(), String> {
        eprintln!("setting the round trips to {milliseconds:?} ms");
        let mesh = self.cluster.mesh.as_ref().expect("the cluster has proxies");
        for ((one, other), round_trip) in [(0, 1), (1, 2), (0, 2)].into_iter().zip(milliseconds) {
            mesh.delay(one, other, Duration::from_millis(round_trip));
            mesh.delay(other, one, Duration::from_millis(round_trip));
        }
        sleep(ADAPTATION).await;
        self.settle(LEADER).await
    }

    /// Pins leadership to a region, and waits until every region has all blobs and reads locally.
    pub(super) async fn settle(&self, leader: usize) -> Result<(), String> {
        let region = &self.cluster.regions[leader];
        let transfer = wait::try_until(WAIT_TIMEOUT, || async {
            region.admin().await?.transfer_leader(region.name).await?;
            region.status().await?.is_leader.then_some(()).ok_or("it is still a follower".to_owned())
        });
        transfer.await.map_err(|error| format!("{} did not become the leader {error}", region.name))?;
        self.cluster.await_empty_backlog(WAIT_TIMEOUT).await;
        for (index, region) in self.cluster.regions.iter().enumerate() {
            let client = self.cluster.at(index);
            let leased = wait::try_until(WAIT_TIMEOUT, || async {
                let elapsed = self.read_tag(&client, "latest").await?;
                if elapsed < LOCAL_READ_MAX { Ok(()) } else { Err(format!("a tag GET took {elapsed:?}")) }
            });
            leased.await.map_err(|error| format!("{} got no read lease {error}", region.name))?;
        }
        Ok(())
    }

    /// Fails if an election has changed the roles that a measurement assumes.
    pub(super) async fn check_leader(&self) -> Result<(), String> {
        let is_leader = self.cluster.regions[LEADER].status().await?.is_leader;
        is_leader.then_some(()).ok_or("the leader changed during a measurement; run on an idle machine".to_owned())
    }

    /// Times a tag GET, which must be linearizable and return the manifest of [`Regions::image`].
    pub(super) async fn read_tag(&self, client: &Registry, tag: &str) -> Result<Duration, String> {
        let started = Instant::now();
        let response =
            client.manifest(REPOSITORY, tag).await.map_err(|error| format!("a tag GET failed: {error:?}"))?;
        let elapsed = started.elapsed();
        if response.is_marked_stale() {
            let warning = response.header("warning");
            return Err(format!("a tag GET was not linearizable ({warning}); check that the machine is idle"));
        }
        if response.body != self.image.manifest.body {
            return Err(format!("a tag GET returned the wrong manifest: {response:?}"));
        }
        Ok(elapsed)
    }
}
