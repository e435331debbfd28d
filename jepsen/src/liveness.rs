//! `jepsen liveness` lets one fault last, and compares what the nodes report with what their clients get.
//!
//! After 30 seconds, each node that reports ready must complete a push and a pull without retries, and `status` must
//! agree with it. Where a path exists, every node must be ready.

mod names;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures_util::future::{join_all, try_join_all};
use http::Method;
use tests::client::HttpRequest;
use tests::image::Image;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use self::names::Names;
use crate::link::Link;
use crate::outcome::Outcome;
use crate::regions::{MIB, Path, Regions};
use crate::runner::Runner;
use crate::scenario::Scenario;
use crate::testbed::Host;

const PATH: Path = Path::new(100, 80, 0.0);
const FAULT_TIME: Duration = Duration::from_secs(30);
/// For a whole image. containerd allows this long for each response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// The link between the pinned leader and the third region drops all packets
    Link,
    /// That link drops packets above 1,420 bytes
    Mtu,
    /// It drops packets above 1,000 bytes, in one direction
    SmallMtu,
    /// It passes only packets as short as heartbeats, so the log stops
    StalledLog,
    /// All names have IPv6 addresses whose packets vanish, and the nodes restart
    Ipv6,
    /// The first of two name servers is silent, and a node restarts
    NameServer,
    /// One of two regions is down, and the other has the quorum
    Durability,
    /// One of two regions is down, and their witness stands in for it
    StandIn,
    /// The blob disk of the only node is full
    FullDisk,
}

impl Fault {
    fn has_names(self) -> bool {
        matches!(self, Fault::Ipv6 | Fault::NameServer)
    }

    fn scenario(self) -> Scenario {
        match self {
            Fault::Durability => Scenario { members_per_region: 2, ..Scenario::wide_area(2) },
            Fault::FullDisk => Scenario::wide_area(1),
            _ => Scenario { has_buckets: self.has_names(), ..Scenario::wide_area(3) },
        }
    }

    fn impairment(self) -> Link {
        let mtu = match self {
            Fault::Mtu => Some(1420),
            Fault::SmallMtu => Some(1000),
            Fault::StalledLog => Some(400),
            _ => None,
        };
        Link { is_partitioned: self == Fault::Link, mtu, ..Link::default() }
    }

    /// A command that must name the fault, and how.
    fn diagnosis(self) -> (&'static str, &'static str) {
        match self {
            Fault::Link => ("status", "the link between paris and tokyo is broken in both directions"),
            Fault::Mtu => ("doctor", "MTU of about 1420 bytes"),
            Fault::SmallMtu => ("doctor", "MTU of about 1000 bytes"),
            Fault::StalledLog => ("status", " is broken"),
            Fault::Ipv6 => ("status", "3 of 3 regions up"),
            Fault::NameServer => ("doctor", "/etc/resolv.conf"),
            Fault::Durability => ("status", "pushes fail: virginia is down"),
            Fault::StandIn => ("status", "stands in for virginia"),
            Fault::FullDisk => ("status", "pushes fail: paris is full"),
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Default: all faults
    #[arg(value_name = "FAULT")]
    faults: Vec<Fault>,
    /// The directory of the programs to check, such as those of a release
    #[arg(long, value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<Outcome, String> {
    options.programs.as_deref().inspect(|directory| tests::binaries::use_programs_in(directory));
    let Some(Runner { host, runtime }) = Runner::prepare("liveness")? else { return Ok(Outcome::NotRun) };
    let mut outcome = Outcome::Held;
    let faults = if options.faults.is_empty() { Fault::value_variants() } else { &options.faults };
    for fault in faults.iter().filter(|fault| fault.scenario().can_run()) {
        match runtime.block_on(inject(&host, *fault))? {
            Ok(()) => println!("{fault:?}: passed"),
            Err(violation) => {
                println!("{fault:?}: BROKEN: {violation}");
                outcome = Outcome::Broken;
            }
        }
    }
    Ok(outcome)
}

/// The outer error is a failure of the harness.
async fn inject(host: &Host, fault: Fault) -> Result<Result<(), String>, String> {
    let regions = Regions::create_for(host, fault.scenario(), PATH)?;
    let regions = if fault == Fault::StandIn { regions.with_witness() } else { regions };
    let members = &regions.testbed.members;
    let names =
        if fault.has_names() { Some(Names::start(members).await.map_err(|error| error.to_string())?) } else { None };
    regions.form_cluster(members.len()).await?;
    if fault != Fault::StandIn {
        regions.testbed.await_full_replication().await?;
    }
    if let Some(Names { faults, .. }) = &names {
        let flag = if fault == Fault::Ipv6 { &faults.has_ipv6 } else { &faults.is_first_server_silent };
        flag.store(true, Ordering::Relaxed);
    }
    let last = members.len() - 1;
    let pairs = if fault == Fault::SmallMtu { vec![(0, last)] } else { vec![(0, last), (last, 0)] };
    let _impairment = regions.testbed.wan.impair(pairs, fault.impairment());
    let _ballast = if fault == Fault::FullDisk { Some(members[0].node.lock().await.blobs.fill()?) } else { None };
    let killed = match fault {
        Fault::Ipv6 => &members[..],
        Fault::NameServer | Fault::Durability => &members[2..],
        Fault::StandIn => &members[1..2],
        _ => &[],
    };
    for member in killed {
        let mut node = member.node.lock().await;
        node.kill();
        if fault.has_names() {
            member.start(&mut node)?;
        }
    }
    let checks = async {
        observe(&regions, fault).await;
        check(&regions, fault).await?;
        if let Some(names) = &names { names.check_cli(&members[0], &members[1]).await } else { Ok(()) }
    };
    Ok(checks.await)
}

fn image(seed: usize) -> Image {
    Image::new(seed as u64 * 100, &[2 * MIB, MIB / 2, 5000, 4000, 3000, 2000, 1000, 500])
}

async fn is_ready(regions: &Regions, index: usize) -> bool {
    let response = regions.registry(index).send(HttpRequest::new(Method::GET, "/readyz?for=push")).await;
    response.is_ok_and(|response| response.status.is_success())
}

/// Pushes during [`FAULT_TIME`], and prints when the last node was first unready and when it first took a push.
async fn observe(regions: &Regions, fault: Fault) {
    let started = Instant::now();
    let last = regions.testbed.members.len() - 1;
    let unready = async {
        let mut progress = (0, started);
        while is_ready(regions, last).await {
            if let Ok(status) = regions.member(last).status().await
                && status.applied > progress.0
            {
                progress = (status.applied, Instant::now());
            }
            sleep(Duration::from_millis(250)).await;
        }
        println!(
            "{fault:?}: unready after {:.1?}, and {:.1?} after its last entry",
            started.elapsed(),
            progress.1.elapsed()
        );
    };
    let pushed = async {
        // A new client starts every two seconds, so that one that hangs does not hide the recovery.
        let push = |attempt: u32| {
            Box::pin(async move {
                sleep_until(started + Duration::from_secs(2) * attempt).await;
                regions.registry(last).push_image("early", "v1", &Image::new(u64::from(attempt) * 4, &[5000])).await
            })
        };
        if futures_util::future::select_ok((0..15).map(push)).await.is_ok() {
            println!("{fault:?}: a push succeeded after {:.1?}", started.elapsed());
        }
    };
    let at_leader = async { regions.registry(0).push_image("early", "large", &image(1)).await };
    drop(timeout_at(started + FAULT_TIME, async { tokio::join!(unready, pushed, at_leader) }).await);
    sleep_until(started + FAULT_TIME).await;
}

async fn check(regions: &Regions, fault: Fault) -> Result<(), String> {
    let count = regions.testbed.members.len();
    let readiness = join_all((0..count).map(|index| is_ready(regions, index))).await;
    let ready = Vec::from_iter((0..count).filter(|index| readiness[*index]));
    for &origin in &ready {
        let name = regions.member(origin).name;
        let image = &image(2 + origin);
        let push = async { regions.registry(origin).push_image("app", name, image).await };
        complete(name, "push", push).await?;
        let pull = |index| async move { regions.registry(index).pull_image("app", name, image).await };
        try_join_all(ready.iter().map(|index| complete(regions.member(*index).name, "pull", pull(*index)))).await?;
    }
    let has_path = !matches!(fault, Fault::Durability | Fault::FullDisk);
    if has_path && ready.len() < count - usize::from(fault == Fault::StandIn) {
        return Err(format!("a path exists, but the readiness of the nodes is {readiness:?}"));
    }
    let status = print(regions, "status").await?;
    if status.contains("writes ok") != has_path {
        return Err(format!("the readiness of the nodes is {readiness:?}, but `status` prints:\n{status}"));
    }
    if fault == Fault::Link {
        let report = print(regions, "doctor").await?;
        let is_named = |link| report.lines().any(|line| line.contains(link) && line.contains("is unreachable"));
        if !is_named("paris -> tokyo") || is_named("paris -> virginia") {
            return Err(format!("`doctor` does not name the broken link:\n{report}"));
        }
    }
    let (command, expected) = fault.diagnosis();
    let text = print(regions, command).await?;
    if text.contains(expected) { Ok(()) } else { Err(format!("`{command}` lacks `{expected}`:\n{text}")) }
}

async fn complete<T, E: std::fmt::Debug>(
    name: &str,
    what: &str,
    work: impl Future<Output = Result<T, E>>,
) -> Result<(), String> {
    match timeout(CLIENT_TIMEOUT, work).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(format!("{name} reports ready, but a {what} fails: {error:?}")),
        Err(_) => Err(format!("{name} reports ready, but a {what} hangs")),
    }
}

/// The output of a command at the first member, whatever its exit code. It is also saved beside that member's log.
async fn print(regions: &Regions, command: &str) -> Result<String, String> {
    let mut cli = tokio::process::Command::from(tests::binaries::cli());
    let output = cli.args([command, "--endpoint", &regions.member(0).endpoint()]).output().await;
    let output = output.map_err(|error| error.to_string())?;
    std::fs::write(regions.member(0).log().with_extension(command), &output.stdout)
        .map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
