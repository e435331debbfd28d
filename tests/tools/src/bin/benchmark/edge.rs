//! An edge site that follows a central registry over a slow link: its delay, its idle traffic, and the cost of cuts.
//!
//! Both have one node, and a proxy between them adds the delay. The time for a new tag runs from the response to the
//! manifest's PUT until the site serves the tag, so it includes the transfer. The bytes for a layer are all that the
//! site receives, divided by the layer's size. A site that is killed repeats the parallel ranges that were in memory.

use std::time::Duration;

use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::proxy::{Flow, Proxy};
use tests::wait;
use tokio::time::{Instant, sleep};

use crate::options::Options;
use crate::report::{Row, number, print_rows, summary};

const APP: &str = "fleet/app";
const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
const LINK_BYTES_PER_SECOND: u64 = 1_000_000;
const NEW_TAGS: u64 = 10;
/// Lets the site become idle and report that.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const IDLE_TIME: Duration = Duration::from_secs(120);
const CUT_INTERVAL: Duration = Duration::from_secs(20);
const CUT_LENGTH: Duration = Duration::from_secs(4);
const CUT_LAYER_BYTES: u64 = 50_000_000;
const CRASH_LAYER_BYTES: u64 = 8_000_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

struct Fleet {
    central: Cluster,
    site: Cluster,
    link: Proxy,
}

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    let mut fleet = Fleet::start().await?;
    let delays = fleet.tag_delays(if options.quick { 2 } else { NEW_TAGS }).await?;
    let mut rows = vec![Row::new("From a push to the tag at the site", summary(&delays, "s"), "1 s and the transfer")];
    let requests = fleet.idle_requests_per_minute(options.scaled(IDLE_TIME)).await;
    rows.push(Row::new("Requests of an idle site, per minute", number(requests), "2"));

    fleet.link.limit_replies(LINK_BYTES_PER_SECOND);
    let divisor = if options.quick { 8 } else { 1 };
    let (cost, cuts) = fleet.cost_with_cuts(CUT_LAYER_BYTES / divisor, options.scaled(CUT_INTERVAL)).await?;
    rows.push(Row::new(
        "Bytes for a layer, with the link cut every 20 s",
        format!("{cost:.3} ×, {cuts} cuts"),
        "1.1 ×",
    ));
    let cost = fleet.cost_with_crash(CRASH_LAYER_BYTES / divisor).await?;
    rows.push(Row::new("Bytes for a layer, with the site killed halfway", format!("{cost:.3} ×"), "1.1 ×"));
    print_rows("Edge site", &rows);
    Ok(())
}

impl Fleet {
    async fn start() -> Result<Fleet, String> {
        let central = Cluster::start(1, cluster::Options { login: true, ..cluster::Options::default() }).await;
        let site = Cluster::start(1, cluster::Options::default()).await;
        let link = Proxy::listen().await.map_err(|error| format!("cannot start a proxy: {error}"))?;
        link.set_target(central.regions[0].http.to_string());
        link.delay(ONE_WAY_DELAY);
        let operator = Operator(central.regions[0].endpoint());
        let secret = operator.try_run("robot create ship").await?;
        operator.try_run("grant ship pull fleet").await?;
        let file = site.directory().join("secret");
        std::fs::write(&file, secret.trim()).map_err(|error| format!("cannot write {}: {error}", file.display()))?;
        let command = format!(
            "import start central --from http://{} --allow-http --allow-network 127.0.0.1 --username ship \
             --password-file {} --follow --prune --wait",
            link.address(),
            file.display()
        );
        Operator(site.regions[0].endpoint()).try_run(&command).await?;
        Ok(Fleet { central, site, link })
    }

    async fn push(&self, tag: &str, image: &Image) -> Result<(), String> {
        self.central
            .at(0)
            .push_image(APP, tag, image)
            .await
            .map(drop)
            .map_err(|error| format!("cannot push: {error:?}"))
    }

    async fn await_tag(&self, tag: &str) -> Result<(), String> {
        let site = self.site.at(0);
        let find = || async { site.manifest(APP, tag).await.map(drop).map_err(|error| format!("{tag}: {error:?}")) };
        wait::try_until(4 * WAIT_TIMEOUT, find).await
    }

    async fn tag_delays(&self, count: u64) -> Result<Vec<f64>, String> {
        let mut seconds = Vec::new();
        for seed in 0..count {
            let tag = format!("v{seed}");
            self.push(&tag, &Image::new(seed, &[4096])).await?;
            let pushed = Instant::now();
            self.await_tag(&tag).await?;
            seconds.push(pushed.elapsed().as_secs_f64());
            sleep(SETTLING_TIME).await;
        }
        Ok(seconds)
    }

    /// Counts the bursts of bytes from the site, so that a request without a response counts too.
    async fn idle_requests_per_minute(&self, period: Duration) -> f64 {
        let started = Instant::now();
        let mut sent = self.link.bytes(Flow::Request);
        let mut requests = 0_u32;
        while started.elapsed() < period {
            sleep(SAMPLE_INTERVAL).await;
            let total = self.link.bytes(Flow::Request);
            requests += u32::from(total > sent);
            sent = total;
        }
        f64::from(requests) * 60.0 / period.as_secs_f64()
    }

    /// Returns all bytes that the site receives per byte of the layer, and the number of cuts.
    async fn cost_with_cuts(&self, layer_bytes: u64, interval: Duration) -> Result<(f64, u32), String> {
        let before = self.link.bytes(Flow::Reply);
        let image = Image::new(1000, &[layer_bytes]);
        self.push("cut", &image).await?;
        let mut arrival = std::pin::pin!(self.await_tag("cut"));
        let outage = CUT_LENGTH.min(interval / 2);
        let mut cuts = 0;
        loop {
            if let Ok(result) = tokio::time::timeout(interval - outage, &mut arrival).await {
                result?;
                return Ok((self.verified_cost("cut", &image, before).await?, cuts));
            }
            self.link.partition();
            self.link.reset();
            sleep(outage).await;
            self.link.reset();
            self.link.heal();
            cuts += 1;
        }
    }

    async fn cost_with_crash(&mut self, layer_bytes: u64) -> Result<f64, String> {
        let before = self.link.bytes(Flow::Reply);
        let image = Image::new(1001, &[layer_bytes]);
        self.push("crash", &image).await?;
        let is_halfway = || {
            let received = self.link.bytes(Flow::Reply) - before;
            std::future::ready(if received >= layer_bytes / 2 { Ok(()) } else { Err(format!("{received} bytes")) })
        };
        wait::try_until(WAIT_TIMEOUT, is_halfway).await?;
        self.site.kill(0);
        self.site.restart(0);
        self.await_tag("crash").await?;
        self.verified_cost("crash", &image, before).await
    }

    async fn verified_cost(&self, tag: &str, image: &Image, bytes_before: u64) -> Result<f64, String> {
        self.site.at(0).pull_image(APP, tag, image).await.map_err(|error| format!("cannot pull: {error:?}"))?;
        Ok((self.link.bytes(Flow::Reply) - bytes_before) as f64 / image.blobs[1].len() as f64)
    }
}
