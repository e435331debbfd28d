//! OCI distribution conformance tests. The cases run against one node, and against three regions or three siblings
//! behind a round-robin load balancer.
//!
//! Each suite starts one cluster, which its cases share. A case's repositories are named after it, so case names must
//! be unique across files. Cases that need small limits or partitions have their own suites and run serially.

mod architectures;
mod authentication;
mod blobs;
mod chunk_minimum;
mod conditional_requests;
mod deletes;
mod errors;
mod harness;
mod invalid_requests;
mod limits;
mod lists;
mod manifests;
mod mounts;
mod partitions;
mod ranges;
mod referrers;
mod restarts;
mod tag_parameters;
mod upload_errors;
mod uploads;

use std::process::ExitCode;
use std::sync::Arc;

use libtest_mimic::{Arguments, Trial};
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, HttpTransport, Options};
use tests::layout::PARIS;
use tests::scale;
use tokio::runtime::{Handle, Runtime};

use crate::harness::{Case, SharedCluster, TestEnv};

const BUCKET: &str = "registry";

/// The cases that every healthy registry must pass.
fn common_cases() -> Vec<Case> {
    [
        errors::cases(),
        blobs::cases(),
        uploads::cases(),
        upload_errors::cases(),
        mounts::cases(),
        manifests::cases(),
        tag_parameters::cases(),
        conditional_requests::cases(),
        lists::cases(),
        deletes::cases(),
        referrers::cases(),
        ranges::cases(),
        invalid_requests::cases(),
    ]
    .concat()
}

/// The common cases plus those that need authentication enabled.
fn authenticated_cases() -> Vec<Case> {
    [common_cases(), authentication::cases()].concat()
}

/// The cases that depend on the blob store, or all common cases at full scale.
fn storage_cases() -> Vec<Case> {
    if scale::scaled(0, 1) == 1 {
        return common_cases();
    }
    [blobs::cases(), uploads::cases(), mounts::cases(), ranges::cases()].concat()
}

/// Long read timeouts, so that a busy test machine does not cause stale reads. A single node needs them too: its reads
/// wait while it applies another case's 4 MiB manifest.
fn linearizable_options() -> Options {
    Options::default().with_long_waits()
}

/// Clients authenticate with bearer tokens.
fn token_options() -> Options {
    Options { login: true, ..linearizable_options() }
}

/// One region with three members.
fn sibling_options() -> Options {
    Options { layout: PARIS.to_vec(), ..linearizable_options() }
}

/// Clients send Basic credentials with every request.
fn https_options() -> Options {
    Options { transport: HttpTransport::Https, login: true, ..linearizable_options() }
}

fn http2_options() -> Options {
    Options { transport: HttpTransport::Http2, ..linearizable_options() }
}

/// The part that an ARM64 node has in a suite.
#[derive(Clone, Copy, PartialEq)]
enum Arm64 {
    Absent,
    /// It is one of the nodes behind the load balancer.
    Balanced,
    /// It gets all requests.
    Direct,
}

/// A cluster configuration and the cases that run against it.
struct Suite {
    name: &'static str,
    nodes: usize,
    options: fn() -> Options,
    cases: fn() -> Vec<Case>,
    /// True if each region of the layout stores its blobs in MinIO.
    has_bucket: bool,
    /// True if the cases would interfere with each other when run in parallel.
    is_serial: bool,
    /// True if the suite needs `--ignored` or `--include-ignored`, like a test marked `#[ignore = "runs by area"]`.
    runs_by_area: bool,
    arm64: Arm64,
}

const SUITES: [Suite; 10] = [
    Suite::new("one_region", 1, linearizable_options, common_cases).by_area(),
    Suite::new("https", 1, https_options, authenticated_cases),
    Suite::new("http2", 1, http2_options, common_cases).by_area(),
    Suite::new("three_regions", 3, token_options, authenticated_cases).by_area(),
    Suite::new("siblings", 3, sibling_options, common_cases).by_area(),
    Suite::new("chunk_minimum", 3, chunk_minimum::options, chunk_minimum::all_cases).by_area(),
    Suite { has_bucket: true, ..Suite::new("siblings_in_bucket", 3, sibling_options, storage_cases) }.by_area(),
    Suite { is_serial: true, ..Suite::new("small_limits", 1, limits::options, limits::cases) }.by_area(),
    Suite { is_serial: true, ..Suite::new("restarts", 3, restarts::options, restarts::cases) }.by_area(),
    Suite { is_serial: true, ..Suite::new("broken_links", 3, Options::meshed, partitions::cases) }.by_area(),
];

/// These replace all other suites if [`architectures::programs`] is set.
const ARM64_SUITES: [Suite; 2] = [
    Suite { arm64: Arm64::Direct, ..Suite::new("arm64_node", 3, https_options, authenticated_cases) },
    Suite { arm64: Arm64::Balanced, ..Suite::new("arm64_and_amd64", 3, token_options, authenticated_cases) },
];

impl Suite {
    const fn new(name: &'static str, nodes: usize, options: fn() -> Options, cases: fn() -> Vec<Case>) -> Suite {
        Suite {
            name,
            nodes,
            options,
            cases,
            has_bucket: false,
            is_serial: false,
            runs_by_area: false,
            arm64: Arm64::Absent,
        }
    }

    const fn by_area(self) -> Suite {
        Suite { runs_by_area: true, ..self }
    }

    /// Wraps the cases as tests. Without a cluster, the tests can be listed but not run.
    fn trials(&self, cluster: Option<&SharedCluster>, runtime: &Handle) -> Vec<Trial> {
        let trial = |(name, run): Case| {
            let (cluster, runtime) = (cluster.cloned(), runtime.clone());
            let is_direct = self.arm64 == Arm64::Direct;
            Trial::test(format!("{}::{name}", self.name), move || {
                let cluster = cluster.ok_or("the cluster was not started")?;
                runtime.block_on(async {
                    let env = if is_direct {
                        let address = cluster.read().await.regions[architectures::ARM64].registry();
                        TestEnv::for_address(cluster, address, name)
                    } else {
                        TestEnv::new(cluster, name).await
                    };
                    run(Arc::new(env)).await;
                });
                Ok(())
            })
            .with_ignored_flag(self.runs_by_area)
        };
        (self.cases)().into_iter().map(trial).collect()
    }

    /// Runs the cases that match the command-line filter. Returns true if any failed.
    fn run(&self, arguments: &Arguments, runtime: &Runtime) -> bool {
        let listed = self.trials(None, runtime.handle());
        if arguments.list {
            return libtest_mimic::run(arguments, listed).has_failed();
        }
        let is_selected = |trial: &Trial| {
            let is_match =
                |text: &String| if arguments.exact { trial.name() == text } else { trial.name().contains(text) };
            arguments.filter.as_ref().is_none_or(is_match) && !arguments.skip.iter().any(is_match)
        };
        let is_in_tier = arguments.include_ignored || arguments.ignored == self.runs_by_area;
        if !is_in_tier || !listed.iter().any(is_selected) {
            return false;
        }
        let mut arguments = arguments.clone();
        if self.is_serial {
            arguments.test_threads = Some(1);
        } else if !arguments.ignored && !arguments.include_ignored {
            // This suite runs alone. Unlike libtest, the harness does not read the variable.
            let from_environment = || std::env::var("RUST_TEST_THREADS").ok()?.parse().ok();
            arguments.test_threads = arguments.test_threads.or_else(from_environment);
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let minio = self.has_bucket.then(|| MinioServer::start_or_skip(directory.path(), &[BUCKET]));
        let options = match &minio {
            None => (self.options)(),
            Some(Some(server)) => (self.options)().with_bucket(server, BUCKET),
            Some(None) => return false,
        };
        let cluster = match self.arm64 {
            Arm64::Absent => runtime.block_on(Cluster::start(self.nodes, options)),
            Arm64::Balanced | Arm64::Direct => runtime.block_on(architectures::start_cluster(options)),
        };
        runtime.block_on(harness::set_policies(&cluster));
        let cluster = SharedCluster::new(cluster.into());
        let conclusion = libtest_mimic::run(&arguments, self.trials(Some(&cluster), runtime.handle()));
        let mut cluster = Arc::into_inner(cluster).expect("all cases have finished").into_inner();
        if self.arm64 != Arm64::Absent {
            runtime.block_on(architectures::swap_data(&mut cluster));
        }
        runtime.block_on(cluster.finish());
        conclusion.has_failed()
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let runtime = match Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("failed to start the Tokio runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let run = |suite: &Suite| suite.run(&arguments, &runtime);
    if let Some(programs) = architectures::programs() {
        tests::binaries::use_programs_in(&programs);
        return if ARM64_SUITES.iter().any(run) { ExitCode::FAILURE } else { ExitCode::SUCCESS };
    }
    if arguments.list {
        let _has_failed = SUITES.each_ref().map(run);
        return ExitCode::SUCCESS;
    }
    // Run the suites in parallel, because the serial ones spend most of their time waiting.
    let all_passed = std::thread::scope(|scope| {
        let running = SUITES.each_ref().map(|suite| scope.spawn(|| run(suite)));
        running.map(|suite| matches!(suite.join(), Ok(false))).iter().all(|passed| *passed)
    });
    if all_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
