//! A new cluster for a rollout, with the place from which its node gets the blobs.

use std::process::Stdio;

use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;

use super::fleet::Fleet;
use super::pull::{Release, TAG};
use super::tenant::SecondTenant;
use crate::binaries;
use crate::bucket::MinioServer;
use crate::bucket::proxy::Proxy;
use crate::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use crate::metrics::metric;
use crate::operator::Operator;
use crate::source_registry::{Match, SourceRegistry};
use crate::wait;

/// The name of the fleet's user, and the prefix of its repositories.
const FLEET: &str = "fleet";
const PASSWORD: &str = "the password of the whole fleet";
/// The repository for the release that [`Testbed::publish`] gets.
pub const PULLED_REPOSITORY: &str = "fleet/app";
/// The name of [`PULLED_REPOSITORY`] at an upstream.
const UPSTREAM_REPOSITORY: &str = "app";
/// A repository to which the fleet can push, except with [`Origin::Upstream`].
pub const PUSHED_REPOSITORY: &str = "fleet/builds";
const BUCKET: &str = "rollout";

/// Where the blobs of a release are when its rollout begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Disk,
    /// A bucket of MinIO.
    Bucket,
    /// Another region, in a cluster of three.
    OtherRegion,
    /// The upstream of a pull-through cache.
    Upstream,
}

enum Backend {
    Disk,
    Bucket { proxy: Proxy, _server: Box<MinioServer>, _directory: TempDir },
    OtherRegion,
    Upstream(Box<SourceRegistry>),
}

/// What a node has asked of the origin.
#[derive(Clone, Copy, Debug, Default)]
pub struct OriginTraffic {
    /// The requests to a bucket or an upstream.
    pub requests: u64,
    pub downloaded_bytes: u64,
}

impl OriginTraffic {
    pub fn since(self, earlier: OriginTraffic) -> OriginTraffic {
        OriginTraffic {
            requests: self.requests - earlier.requests,
            downloaded_bytes: self.downloaded_bytes - earlier.downloaded_bytes,
        }
    }
}

pub struct Testbed {
    cluster: Cluster,
    backend: Backend,
}

impl Testbed {
    /// With [`Options::login`], the fleet shares the password of one user. Returns `None`, and reports a skip, if the
    /// origin needs MinIO and that is missing.
    pub async fn start(origin: Origin, mut options: Options) -> Option<Testbed> {
        let backend = match origin {
            Origin::Disk => Backend::Disk,
            Origin::OtherRegion => Backend::OtherRegion,
            Origin::Upstream => Backend::Upstream(Box::new(SourceRegistry::in_memory().await)),
            Origin::Bucket => {
                let directory = tempfile::tempdir().expect("a temporary directory");
                let server = MinioServer::start_or_skip(directory.path(), &[BUCKET])?;
                let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), server.address(), 0);
                let proxy = proxy.expect("a loopback port is free");
                options.settings.extend(server.settings_via(proxy.address(), BUCKET, "blobs"));
                Backend::Bucket { proxy, _server: Box::new(server), _directory: directory }
            }
        };
        let regions = if origin == Origin::OtherRegion { 3 } else { 1 };
        let testbed = Testbed { cluster: Cluster::start(regions, options).await, backend };
        if testbed.region().login.is_some() {
            testbed.add_user().await;
        }
        Some(testbed)
    }

    async fn add_user(&self) {
        let mut cli = tokio::process::Command::from(binaries::cli());
        cli.args(["user", "create", FLEET, "--password-stdin", "--endpoint"]).arg(self.region().endpoint());
        cli.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = cli.spawn().expect("cluster-cli runs");
        // A command that fails may exit before it reads its input.
        child.stdin.take().expect("a pipe").write_all(PASSWORD.as_bytes()).await.ok();
        let output = child.wait_with_output().await.expect("cluster-cli exits");
        assert!(output.status.success(), "cannot add a user: {}", String::from_utf8_lossy(&output.stderr));
        Operator(self.region().endpoint()).run(&format!("grant {FLEET} push {FLEET}")).await;
    }

    /// The region that gets the load.
    pub fn region(&self) -> &Region {
        self.cluster.regions.last().expect("a cluster has a region")
    }

    /// Throttled clients of [`Testbed::region`].
    pub fn fleet(&self, clients: usize) -> Fleet {
        let region = self.region();
        let login = region.login.is_some().then(|| format!("{FLEET}:{PASSWORD}"));
        Fleet { transport: region.transport, login, ..Fleet::new(region.http, clients) }
    }

    /// Sets up a tenant with an account of its own. Call it before [`Testbed::publish`].
    pub async fn second_tenant(&self) -> Result<SecondTenant, String> {
        let fleet = Fleet { login: self.region().login.clone(), ..self.fleet(1) };
        SecondTenant::set_up(fleet, &self.cluster.at(self.cluster.regions.len() - 1)).await
    }

    /// Stores a release of [`PULLED_REPOSITORY`] at the origin, and nowhere else.
    pub async fn publish(&self, release: &Release) -> Result<(), String> {
        let operator = Operator(self.cluster.regions[0].endpoint());
        match &self.backend {
            Backend::Upstream(source) => {
                source.push_image(UPSTREAM_REPOSITORY, TAG, &release.image).await;
                let flags = format!("--url {} {}", source.url(), source.allow_flags());
                return operator.try_run(&format!("upstream create hub --prefix {FLEET} {flags}")).await.map(drop);
            }
            Backend::OtherRegion => {
                // A paused region still fetches the blobs for which a push waits, so the push must wait for none.
                operator.try_run(&format!("policy set {PULLED_REPOSITORY} --durability local --yes")).await?;
                operator.try_run(&format!("pause {}", self.region().name)).await?;
            }
            Backend::Disk | Backend::Bucket { .. } => {}
        }
        let pushed = release.push_to(&self.cluster.at(0)).await;
        pushed.map_err(|error| format!("cannot push {PULLED_REPOSITORY}: {error:?}"))?;
        let registry = self.cluster.at(self.cluster.regions.len() - 1);
        wait::try_until(WAIT_TIMEOUT, || async {
            // A listing, unlike a pull, warms no cache.
            let tags = registry.tags(PULLED_REPOSITORY).await.map_err(|error| format!("{error:?}"))?;
            if tags.iter().any(|tag| tag == TAG) { Ok(()) } else { Err("the region lacks the tag".to_owned()) }
        })
        .await
    }

    /// The traffic since the start. Of an upstream's downloads, only the blobs of `release` count.
    pub async fn origin_traffic(&self, release: &Release) -> Result<OriginTraffic, String> {
        Ok(match &self.backend {
            Backend::Disk => OriginTraffic::default(),
            Backend::Bucket { proxy, .. } => {
                OriginTraffic { requests: proxy.stats().requests, downloaded_bytes: proxy.downloaded_bytes() }
            }
            Backend::OtherRegion => {
                let downloaded_bytes = metric(self.region(), "longshore_fetched_bytes_total").await?;
                OriginTraffic { requests: 0, downloaded_bytes }
            }
            Backend::Upstream(source) => {
                let bytes = release.blobs.iter().map(|(digest, content)| source.downloads(digest) * content.len());
                OriginTraffic {
                    requests: source.count(Match::any()) as u64,
                    downloaded_bytes: bytes.sum::<usize>() as u64,
                }
            }
        })
    }

    /// See [`Cluster::finish`].
    pub async fn finish(self) {
        self.cluster.finish().await;
    }
}
