//! One cell of the table: a new cluster, one failure, and the same four checks.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{select_ok, try_join_all};
use serde_json::Value;
use tests::image::Image;
use tests::operator::Operator;
use tests::process::Process;
use tokio::time::{Instant, sleep_until, timeout};

use super::clients::{Clients, PULLS, PUSHES};
use super::inject::{self, ActiveFailure};
use super::table::{Failure, Layout, ORIGIN, Service, VICTIM};
use crate::link::Link;
use crate::partition::Partition;
use crate::regions::{MIB, Regions};
use crate::runner::runs_dir;
use crate::testbed::{Host, WAIT_TIMEOUT};
use crate::tool;

/// For a whole image. containerd allows this long for each response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_PUSH_ATTEMPTS: u32 = 60;
/// In bytes per second. A layer then arrives long after its manifest, unless the push waits for it.
const ORIGIN_RATE: u64 = 500_000;

/// Returns how long pushes paused. The outer error is a failure of the harness.
pub(super) async fn run(host: &Host, layout: Layout, failure: Failure) -> Result<Result<Duration, String>, String> {
    let regions = Regions::create_for(host, layout.scenario(failure), layout.path())?;
    let regions = if layout == Layout::Witness { regions.with_witness() } else { regions };
    regions.form_cluster(regions.testbed.members.len()).await?;
    let checks = Checks { regions: &regions, clients: Clients::new(&regions), failure, images: Cell::new(1 << 32) };
    let first = tool::until(WAIT_TIMEOUT, || checks.clients.move_tag()).await?;
    inject::prepare(&regions, failure).await?;
    tool::until(WAIT_TIMEOUT, || checks.check_healthy()).await?;
    match checks.run(&first).await {
        Ok(pause) => Ok(Ok(pause)),
        Err(violation) => Ok(Err(format!("{violation}; the logs are in {}", keep_logs(&regions, layout, failure)?))),
    }
}

/// The next cell would overwrite the logs.
fn keep_logs(regions: &Regions, layout: Layout, failure: Failure) -> Result<String, String> {
    let folder = runs_dir().join(format!("failures-{layout:?}-{failure:?}"));
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    std::fs::create_dir_all(&folder).map_err(failed)?;
    for member in &regions.testbed.members {
        std::fs::copy(member.log(), folder.join(member.name).with_extension("log")).map_err(failed)?;
    }
    Ok(folder.display().to_string())
}

struct Checks<'a> {
    regions: &'a Regions,
    clients: Clients<'a>,
    failure: Failure,
    /// The seed of the last image, so that every push has new blobs.
    images: Cell<u64>,
}

impl Checks<'_> {
    async fn run(&self, first: &Image) -> Result<Duration, String> {
        let active = ActiveFailure::begin(self.regions, self.failure).await?;
        let during_failure = async {
            let pause = self.await_first_push("first").await?;
            active.bring_back(first).await?;
            tool::until(WAIT_TIMEOUT, || self.check_readiness()).await?;
            self.check_service().await?;
            tool::until(WAIT_TIMEOUT, || self.check_status()).await?;
            if self.failure == Failure::Frozen {
                self.thaw_for_a_while(&active).await?;
            }
            Ok::<_, String>(pause)
        };
        let pause = self.with_readers(during_failure).await?;
        let image = self.push_and_lose_origin().await?;
        active.repair().await?;
        // There may be no quorum now, so stale answers are allowed.
        self.check_survival(&image).await?;
        Ok(pause)
    }

    async fn with_readers<T>(&self, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        tokio::select! {
            result = work => result,
            Err(violation) = self.clients.keep_checking() => Err(violation),
        }
    }

    /// The readers check the answers of the node when it wakes up.
    async fn thaw_for_a_while(&self, active: &ActiveFailure<'_>) -> Result<(), String> {
        let image = self.new_image(5000);
        self.push(ORIGIN, "thaw", &image).await?;
        active.signal(Process::resume).await;
        tool::until(WAIT_TIMEOUT, || self.pull(VICTIM, "thaw", &image)).await?;
        active.signal(Process::pause).await;
        self.await_first_push("frozen-again").await.map(drop)
    }

    fn new_image(&self, layer_bytes: u64) -> Image {
        self.images.set(self.images.get() + 1);
        Image::new(self.images.get(), &[layer_bytes, 5000])
    }

    /// A new client starts every second, so that one that hangs does not hide the recovery.
    async fn await_first_push(&self, name: &str) -> Result<Duration, String> {
        let started = Instant::now();
        let push = |attempt: u32| {
            Box::pin(async move {
                sleep_until(started + Duration::from_secs(attempt.into())).await;
                self.push(ORIGIN, &format!("{name}-{attempt}"), &self.new_image(5000)).await
            })
        };
        select_ok((0..FIRST_PUSH_ATTEMPTS).map(push))
            .await
            .map_err(|error| format!("pushes do not resume: {error}"))?;
        Ok(started.elapsed())
    }

    fn members(&self) -> std::ops::Range<usize> {
        0..self.regions.testbed.members.len()
    }

    fn promised_service(&self, member: usize) -> Service {
        if self.regions.member(member).identity.is_witness {
            Service::Nothing
        } else if member == VICTIM {
            self.failure.service()
        } else {
            Service::Everything
        }
    }

    /// The members that pass the probe.
    async fn passing(&self, probe: &str) -> Vec<usize> {
        let mut passing = Vec::new();
        for member in self.members() {
            if self.clients.passes(member, probe).await {
                passing.push(member);
            }
        }
        passing
    }

    /// Every member is ready for what the table promises.
    async fn check_readiness(&self) -> Result<(), String> {
        for member in self.members() {
            let probes: &[&str] = match self.promised_service(member) {
                Service::Nothing => &[],
                Service::Pulls => &[PULLS],
                Service::Everything => &[PULLS, PUSHES],
            };
            for probe in probes {
                if !self.clients.passes(member, probe).await {
                    return Err(format!("{} fails {probe}", self.regions.member(member).name));
                }
            }
        }
        Ok(())
    }

    /// Each member that is ready does its work without retries. It may instead turn unready, if the table allows that.
    async fn check_service(&self) -> Result<(), String> {
        for origin in self.passing(PUSHES).await {
            let tag = self.regions.member(origin).name;
            let image = &self.new_image(MIB / 16);
            if let Err(error) = self.push(origin, tag, image).await {
                self.excuse(origin, Service::Everything, PUSHES, error).await?;
                continue;
            }
            let pull = async |member| match self.pull(member, tag, image).await {
                Ok(()) => Ok(()),
                Err(error) => self.excuse(member, Service::Pulls, PULLS, error).await,
            };
            try_join_all(self.passing(PULLS).await.into_iter().map(pull)).await?;
        }
        Ok(())
    }

    /// A member needs a few seconds to notice that its store has failed.
    async fn excuse(&self, member: usize, service: Service, probe: &str, error: String) -> Result<(), String> {
        if self.promised_service(member) >= service {
            return Err(error);
        }
        tool::until(WAIT_TIMEOUT, || async {
            if self.clients.passes(member, probe).await { Err(format!("{error}, but passes {probe}")) } else { Ok(()) }
        })
        .await
    }

    async fn push(&self, member: usize, tag: &str, image: &Image) -> Result<(), String> {
        let registry = self.regions.registry(member);
        self.complete(member, "push", registry.push_image("checks", tag, image)).await
    }

    async fn pull(&self, member: usize, tag: &str, image: &Image) -> Result<(), String> {
        let registry = self.regions.registry(member);
        self.complete(member, "pull", registry.pull_image("checks", tag, image)).await
    }

    async fn complete<T, E: std::fmt::Debug>(
        &self,
        member: usize,
        what: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<(), String> {
        let name = self.regions.member(member).name;
        match timeout(CLIENT_TIMEOUT, work).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("{name} fails a {what}: {error:?}")),
            Err(_) => Err(format!("{name} does not finish a {what}")),
        }
    }

    async fn status(&self) -> Result<Value, String> {
        let lines = Operator(self.regions.member(ORIGIN).endpoint()).json("status").await?;
        lines.into_iter().next().ok_or_else(|| "`status` prints nothing".to_owned())
    }

    async fn check_healthy(&self) -> Result<(), String> {
        let status = self.regions.testbed.cluster_status().await?;
        let mut members = status.regions.iter().flat_map(|region| &region.members);
        let is_replicated = members.all(|member| member.is_ready && member.backlog_blobs == 0);
        if !is_replicated || status.is_vote_pending || self.regions.testbed.leader().await != Some(VICTIM) {
            // The pin names a region, so a sibling may lead.
            if self.regions.testbed.layout.has_siblings() {
                let victim = self.regions.member(VICTIM).identity;
                let command = format!("transfer-leader {} --member {}", victim.region, victim.name);
                drop(self.regions.cli(VICTIM, &command).await);
            }
            return Err(format!("the cluster has not settled: {status:?}"));
        }
        Ok(())
    }

    /// `status` agrees with the nodes on where pushes work. It names the victim unless that is healthy again.
    async fn check_status(&self) -> Result<(), String> {
        let status = self.status().await?;
        let findings = format!("{} {}", status["problems"], status["warnings"]);
        let victim = self.regions.member(VICTIM).name;
        let names_failure = match self.failure {
            Failure::FarBehind => status["problems"].as_array().is_some_and(Vec::is_empty),
            Failure::Replaced => {
                let members = self.regions.testbed.cluster_status().await?;
                members.member(victim).is_some_and(|member| !member.is_ready)
            }
            _ => findings.contains(victim),
        };
        // A region that is up without a working store refuses pushes. In a region with zones, the siblings take them.
        let has_failed_store = matches!(self.failure, Failure::DiskFails | Failure::BucketFails | Failure::DiskFull);
        let is_refusing = has_failed_store && !self.regions.testbed.layout.has_siblings();
        let no_pushes = status["no_pushes"].as_str().unwrap_or_default();
        let describes_pushes = if is_refusing {
            status["pushes_ok"] == false && no_pushes == format!("pushes fail in {victim}")
        } else {
            status["pushes_ok"] == true
        };
        if describes_pushes && names_failure {
            return Ok(());
        }
        Err(format!("`status` is wrong: pushes_ok is {} ({no_pushes}), with {findings}", status["pushes_ok"]))
    }

    async fn push_and_lose_origin(&self) -> Result<Image, String> {
        let testbed = &self.regions.testbed;
        let pairs = Partition::Outbound.pairs(&[ORIGIN], testbed.members.len());
        let _throttle = testbed.wan.impair(pairs, Link { rate: ORIGIN_RATE, ..Link::default() });
        let image = self.new_image(MIB / 2);
        let origin = self.regions.member(ORIGIN);
        let mut node = origin.node.lock().await;
        self.push(ORIGIN, "last", &image).await?;
        node.kill();
        if self.failure == Failure::Replaced {
            // The replacement does not vote yet, so the quorum needs the origin's log.
            node.blobs.unmount()?;
            origin.start(&mut node)?;
        }
        Ok(image)
    }

    async fn check_survival(&self, image: &Image) -> Result<(), String> {
        let survived = tool::until(WAIT_TIMEOUT, || self.pull(VICTIM, "last", image)).await;
        survived.map_err(|error| format!("an acknowledged push is lost with its origin: {error}"))
    }
}
