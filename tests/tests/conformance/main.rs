//! OCI distribution conformance tests. The cases run against one region, and against three regions behind a round-robin
//! load balancer.
//!
//! Each suite starts one cluster, which its cases share. A case's repositories are named after it, so case names must
//! be unique across files. Cases that need small limits or partitions have their own suites and run serially.

mod authentication;
mod blobs;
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
use tests::cluster::{Cluster, HttpTransport, Options};
use tokio::runtime::{Handle, Runtime};

use crate::harness::{Case, SharedCluster, TestEnv};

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

/// Long read timeouts, so that a busy test machine does not cause stale reads.
fn linearizable_options() -> Options {
    let settings = ["reads.strict_wait_ms_max", "reads.failover_wait_ms_max"].map(|key| (key, "\"30s\"".to_owned()));
    Options { profile: "wan", settings: settings.to_vec(), ..Options::default() }
}

/// Clients authenticate with bearer tokens.
fn token_options() -> Options {
    Options { login: true, ..linearizable_options() }
}

/// Clients send Basic credentials with every request.
fn https_options() -> Options {
    Options { transport: HttpTransport::Https, login: true, ..Options::default() }
}

fn http2_options() -> Options {
    Options { transport: HttpTransport::Http2, ..Options::default() }
}

/// A cluster configuration and the cases that run against it.
struct Suite {
    name: &'static str,
    regions: usize,
    options: fn() -> Options,
    cases: fn() -> Vec<Case>,
    /// True if the cases would interfere with each other when run in parallel.
    is_serial: bool,
}

const SUITES: [Suite; 7] = [
    Suite { name: "one_region", regions: 1, options: Options::default, cases: common_cases, is_serial: false },
    Suite { name: "https", regions: 1, options: https_options, cases: authenticated_cases, is_serial: false },
    Suite { name: "http2", regions: 1, options: http2_options, cases: common_cases, is_serial: false },
    Suite { name: "three_regions", regions: 3, options: token_options, cases: authenticated_cases, is_serial: false },
    Suite { name: "small_limits", regions: 1, options: limits::options, cases: limits::cases, is_serial: true },
    Suite { name: "restarts", regions: 3, options: restarts::options, cases: restarts::cases, is_serial: true },
    Suite {
        name: "broken_links",
        regions: 3,
        options: partitions::options,
        cases: partitions::all_cases,
        is_serial: true,
    },
];

impl Suite {
    /// Wraps the cases as tests. Without a cluster, the tests can be listed but not run.
    fn trials(&self, cluster: Option<&SharedCluster>, runtime: &Handle) -> Vec<Trial> {
        let trial = |(name, run): Case| {
            let (cluster, runtime) = (cluster.cloned(), runtime.clone());
            Trial::test(format!("{}::{name}", self.name), move || {
                let cluster = cluster.ok_or("the cluster was not started")?;
                runtime.block_on(async { run(Arc::new(TestEnv::new(cluster, name).await)).await });
                Ok(())
            })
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
        if !listed.iter().any(is_selected) {
            return false;
        }
        let mut arguments = arguments.clone();
        if self.is_serial {
            arguments.test_threads = Some(1);
        }
        let cluster = runtime.block_on(Cluster::start(self.regions, (self.options)()));
        runtime.block_on(harness::set_policies(&cluster));
        let cluster = SharedCluster::new(cluster.into());
        let conclusion = libtest_mimic::run(&arguments, self.trials(Some(&cluster), runtime.handle()));
        let cluster = Arc::into_inner(cluster).expect("all cases have finished");
        runtime.block_on(cluster.into_inner().finish());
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
