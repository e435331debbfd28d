//! Canary requests with which the harness checks availability and measures recovery times.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use tests::content::sha256;
use tests::image::{Image, Manifest};
use tests::registry::Registry;
use tokio::time::{Instant, timeout, timeout_at};

use crate::invariant::Invariant;
use crate::journal::RecoveryKind;
use crate::observations::CANARY_REPOSITORY;
use crate::testbed::{Region, Testbed, WAIT_TIMEOUT};
use crate::tool;

/// The display name of a leader failover is this prefix and the name of the fault.
pub(crate) const LEADER_FAILOVER_PREFIX: &str = "first write after leader fault: ";
/// Close to the manifest size limit.
const LARGE_MANIFEST_BYTES: usize = 3_500_000;
/// Large enough that replicating the layer takes longer than a destroyed region survives after a push.
const LAYER_BYTES: u64 = 4_000_000;
/// Small enough that the upload does not wait for its replicas. Only the manifest does.
const SMALL_LAYER_BYTES: u64 = 1_000_000;
const MOVING_TAG: &str = "moving";
/// A repository with durability `all`.
const DURABILITY_ALL_REPOSITORY: &str = "unanimous";
/// Time limit for the first write after healing.
const FIRST_WRITE_MAX: Duration = Duration::from_secs(10);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A repository with durability `local`.
const DURABILITY_LOCAL_REPOSITORY: &str = "alone";
/// Repository whose placement changes.
const PLACEMENT_REPOSITORY: &str = "placed";

/// An image that was acknowledged.
#[derive(Debug)]
pub(crate) struct PushedImage {
    repository: &'static str,
    tag: String,
    image: Image,
}

/// Holds an image whose blobs are in every region, so that a canary write is a single small manifest.
#[derive(Debug)]
pub(crate) struct Canary {
    image: Image,
}

impl PushedImage {
    /// The hex digests with which the blobs' file names start.
    pub(crate) fn hex_digests(&self) -> Vec<String> {
        self.image.blobs.iter().map(|blob| blob.digest().trim_start_matches("sha256:").to_owned()).collect()
    }
}

impl Canary {
    /// Pushes the canary image.
    pub(crate) async fn start(testbed: &Testbed) -> Result<Canary, String> {
        let image = Image::new(testbed.recorder.seed(), &[100]);
        let registry = Registry::at(testbed.regions[0].http.to_string());
        let pushed = registry.push_image_with_retries(CANARY_REPOSITORY, "first", &image, WAIT_TIMEOUT).await;
        pushed.map_err(|error| format!("the first push to the new cluster failed: {error:?}"))?;
        Ok(Canary { image })
    }

    /// Attempts one write with a short timeout.
    async fn try_write(&self, region: &Region) -> Result<(), String> {
        let registry = Registry::at(region.http.to_string());
        match timeout(ATTEMPT_TIMEOUT, registry.put_manifest(CANARY_REPOSITORY, region.name, &self.image.manifest))
            .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("{error:?}")),
            Err(_) => Err(format!("no response within {ATTEMPT_TIMEOUT:?}")),
        }
    }

    /// Retries a write for up to [`FIRST_WRITE_MAX`].
    pub(crate) async fn await_write(&self, region: &Region) -> Result<(), String> {
        tool::until(FIRST_WRITE_MAX, || self.try_write(region)).await
    }

    /// The hex digest of the first blob. In a state file, this text occurs only inside the canary manifest.
    pub(crate) fn manifest_marker(&self) -> String {
        self.image.blobs[0].digest().trim_start_matches("sha256:").to_owned()
    }

    /// False only if the region serves the canary manifest with wrong bytes.
    pub(crate) async fn is_manifest_intact(&self, region: &Region) -> bool {
        let registry = Registry::at(region.http.to_string());
        let response =
            timeout(ATTEMPT_TIMEOUT, registry.manifest(CANARY_REPOSITORY, &self.image.manifest.digest)).await;
        !matches!(response, Ok(Ok(response)) if response.body != self.image.manifest.body)
    }

    /// Points [`MOVING_TAG`] at a new manifest, and returns its digest.
    pub(crate) async fn move_tag(&self, region: &Region, number: u64) -> Result<String, String> {
        let (registry, manifest) = (Registry::at(region.http.to_string()), Manifest::padded_index(number, 100));
        let moved = tool::until(RECOVERY_TIMEOUT, || async {
            let put = timeout(ATTEMPT_TIMEOUT, registry.put_manifest(CANARY_REPOSITORY, MOVING_TAG, &manifest)).await;
            put.map_err(|_| "timed out".to_owned())?.map_err(|error| format!("{error:?}"))
        });
        moved.await.map(|_| manifest.digest)
    }

    /// Puts a manifest close to the size limit.
    pub(crate) async fn put_large(&self, region: &Region, number: u64) -> Result<(), String> {
        let (registry, manifest) =
            (Registry::at(region.http.to_string()), Manifest::padded_index(number, LARGE_MANIFEST_BYTES));
        let put = timeout(RECOVERY_TIMEOUT, registry.put_manifest(CANARY_REPOSITORY, "large", &manifest)).await;
        put.map_err(|_| "timed out".to_owned())?.map(drop).map_err(|error| format!("{error:?}"))
    }

    /// False only if the region serves another digest for [`MOVING_TAG`] without a stale warning.
    pub(crate) async fn is_current(&self, region: &Region, digest: &str) -> bool {
        let registry = Registry::at(region.http.to_string());
        let response = timeout(ATTEMPT_TIMEOUT, registry.manifest(CANARY_REPOSITORY, MOVING_TAG)).await;
        !matches!(response, Ok(Ok(response)) if !response.is_marked_stale() && sha256(&response.body) != digest)
    }

    /// True if the region serves [`MOVING_TAG`] before `deadline`, without a stale warning.
    pub(crate) async fn is_read_by(&self, region: &Region, deadline: Instant) -> bool {
        let registry = Registry::at(region.http.to_string());
        let response = timeout_at(deadline, registry.manifest(CANARY_REPOSITORY, MOVING_TAG)).await;
        Instant::now() < deadline && matches!(response, Ok(Ok(response)) if !response.is_marked_stale())
    }

    /// Creates a repository with durability `all` and pushes the canary image to it.
    pub(crate) async fn prepare_durability_all(&self, region: &Region) -> Result<(), String> {
        region.admin().await?.set_durability(DURABILITY_ALL_REPOSITORY, "all").await?;
        let registry = Registry::at(region.http.to_string());
        let pushed =
            registry.push_image_with_retries(DURABILITY_ALL_REPOSITORY, "before", &self.image, RECOVERY_TIMEOUT).await;
        pushed.map(drop).map_err(|error| format!("{error:?}"))
    }

    /// Attempts one write with durability `all`, with a short timeout.
    pub(crate) async fn write_durability_all(&self, region: &Region) -> Result<(), String> {
        let registry = Registry::at(region.http.to_string());
        match timeout(ATTEMPT_TIMEOUT, registry.put_manifest(DURABILITY_ALL_REPOSITORY, "after", &self.image.manifest))
            .await
        {
            Ok(done) => done.map(drop).map_err(|error| format!("{error:?}")),
            Err(_) => Err("timed out".to_owned()),
        }
    }

    /// Pushes a new, unique image.
    pub(crate) async fn push(&self, region: &Region, number: u64) -> Result<PushedImage, String> {
        self.push_to(CANARY_REPOSITORY, region, number, LAYER_BYTES).await
    }

    /// Pushes a new image whose largest layer has [`SMALL_LAYER_BYTES`].
    pub(crate) async fn push_small(&self, region: &Region, number: u64) -> Result<PushedImage, String> {
        self.push_to(CANARY_REPOSITORY, region, number, SMALL_LAYER_BYTES).await
    }

    /// Pushes a new image with durability `local`.
    pub(crate) async fn push_durability_local(&self, region: &Region, number: u64) -> Result<PushedImage, String> {
        region.admin().await?.set_durability(DURABILITY_LOCAL_REPOSITORY, "local").await?;
        self.push_to(DURABILITY_LOCAL_REPOSITORY, region, number, LAYER_BYTES).await
    }

    /// Pushes a new image that is placed only in `region`.
    pub(crate) async fn push_placed(&self, region: &Region, number: u64) -> Result<PushedImage, String> {
        self.set_placement(region, region.name).await?;
        self.push_to(PLACEMENT_REPOSITORY, region, number, LAYER_BYTES).await
    }

    /// Places the blobs of [`PLACEMENT_REPOSITORY`] only in region `target`.
    pub(crate) async fn set_placement(&self, region: &Region, target: &str) -> Result<(), String> {
        // An earlier placement change may still be in progress.
        tool::until(RECOVERY_TIMEOUT, || async {
            region.admin().await?.set_placement(PLACEMENT_REPOSITORY, target).await
        })
        .await
    }

    async fn push_to(
        &self,
        repository: &'static str,
        region: &Region,
        number: u64,
        layer_bytes: u64,
    ) -> Result<PushedImage, String> {
        let pushed =
            PushedImage { repository, tag: format!("p{number:x}"), image: Image::new(number, &[3000, layer_bytes]) };
        let registry = Registry::at(region.http.to_string());
        let done = registry.push_image_with_retries(repository, &pushed.tag, &pushed.image, RECOVERY_TIMEOUT).await;
        done.map(|_| pushed).map_err(|error| format!("{error:?}"))
    }

    /// Measures the time until all regions are fully replicated.
    pub(crate) async fn measure_backfill(&self, testbed: &Testbed, description: &str) {
        let begin = testbed.recorder.clock().now();
        let result = testbed.await_full_replication().await;
        testbed.recorder.record_recovery(RecoveryKind::Backfill, description, begin, result.is_ok());
        if let Err(error) = result {
            testbed.recorder.record_liveness_violation("", format!("replication did not complete: {error}"));
        }
    }

    /// Waits for full replication, and records a finding for each region that cannot serve the image.
    pub(crate) async fn verify_everywhere(&self, testbed: &Testbed, pushed: &PushedImage) {
        self.measure_backfill(testbed, "backfill after region loss").await;
        for region in &testbed.regions {
            let registry = Registry::at(region.http.to_string());
            let pulled =
                registry.pull_image_with_retries(pushed.repository, &pushed.tag, &pushed.image, RECOVERY_TIMEOUT).await;
            if let Err(error) = pulled {
                testbed.recorder.record_violation(
                    Invariant::Durability,
                    region.name,
                    format!("acknowledged image {} was lost: {error:?}", pushed.tag),
                );
            }
        }
    }

    /// Measures the time from a leader fault until any of `survivors` accepts a write.
    pub(crate) async fn measure_failover(&self, testbed: &Testbed, survivors: &[usize], description: &str) {
        let begin = testbed.recorder.clock().now();
        let survivors = survivors.iter().map(|region| &testbed.regions[*region]);
        let first = survivors.map(|region| Box::pin(tool::until(RECOVERY_TIMEOUT, move || self.try_write(region))));
        let (written, _, _) = select_all(first).await;
        testbed.recorder.record_recovery(
            RecoveryKind::LeaderFailover,
            &format!("{LEADER_FAILOVER_PREFIX}{description}"),
            begin,
            written.is_ok(),
        );
    }

    /// Measures the time until all regions reach the currently highest applied index.
    pub(crate) async fn measure_convergence(&self, testbed: &Testbed, description: &str) {
        let begin = testbed.recorder.clock().now();
        let statuses = join_all(testbed.regions.iter().map(Region::status)).await;
        let newest = statuses.into_iter().flatten().map(|status| status.applied).max().unwrap_or(0);
        let caught_up =
            testbed.regions.iter().map(|region| tool::until(RECOVERY_TIMEOUT, || region.has_applied(newest)));
        let all = join_all(caught_up).await;
        testbed.recorder.record_recovery(RecoveryKind::Convergence, description, begin, all.iter().all(Result::is_ok));
    }

    /// After healing, records a finding unless every region accepts a write in time and becomes ready.
    pub(crate) async fn settle(&self, testbed: &Testbed) {
        let begin = testbed.recorder.clock().now();
        let written = join_all(testbed.regions.iter().map(|region| async move {
            let written = tool::until(FIRST_WRITE_MAX, || self.try_write(region)).await;
            testbed.recorder.record_recovery(
                RecoveryKind::WriteAfterHeal,
                "first write after healing",
                begin,
                written.is_ok(),
            );
            (region, written)
        }));
        for (region, written) in written.await {
            if let Err(error) = written {
                testbed
                    .recorder
                    .record_liveness_violation(region.name, format!("writes still fail after healing: {error}"));
            }
        }
        if let Err(error) = testbed.await_full_replication().await {
            testbed
                .recorder
                .record_liveness_violation("", format!("some regions are not ready after healing: {error}"));
        }
    }
}
