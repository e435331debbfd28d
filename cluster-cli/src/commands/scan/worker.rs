//! `scan worker`: claims scan jobs from a registry, and runs Trivy on them.
//!
//! The worker is an ordinary client with a robot's secret. It keeps nothing between runs, so it can be stopped anytime.
//!
//! ```text
//! job                    runs one job under its lease, and submits the result
//! database               downloads, unpacks and checks databases
//! canary, inventory      packages that a database must find vulnerable; software that Trivy did not list
//! trivy, coverage        the scanner's command lines; which packages a database covers
//! image, layer_cache     downloads an image; gives a stored analysis back to Trivy
//! registry, sources      requests to the registry; a database's advisories by source
//! sandbox, bolt          runs a program under limits; reads Trivy's database file
//! args, error, scratch   options; errors; the temporary directory
//! ```

mod args;
mod bolt;
mod canary;
mod coverage;
mod database;
mod error;
mod image;
mod inventory;
mod job;
mod layer_cache;
mod registry;
mod sandbox;
mod scratch;
mod sources;
mod trivy;

use std::sync::Arc;
use std::time::Duration;

use scans::protocol::{Claim, ClaimRequest, Database, DatabaseCheck, NAME_BYTES_MAX};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) use self::args::ScanWorker;
use self::database::Databases;
use self::error::Error;
use self::job::{Context, Job, Log, Tools};
use self::registry::Registry;
use self::scratch::Scratch;
use self::trivy::Trivy;
use crate::Failure;
use crate::output::errln;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a database could not be downloaded.
const DOWNLOAD_RETRY_DELAY: Duration = Duration::from_secs(10);
/// A new account or grant may take a moment to reach the node.
const DENIALS_MAX: u32 = 5;
/// How long a stopping worker tries to give its jobs back.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(options: ScanWorker) -> Result<(), Failure> {
    let _pause = spinner::pause();
    let listen =
        |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}"), ""));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut worker = Worker::start(&options, Box::new(|line| errln!("{line}"))).await?;
    let result = tokio::select! {
        failure = worker.serve() => Err(failure),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    worker.stop().await;
    result
}

pub(crate) struct Worker {
    tools: Arc<Tools>,
    registries: Vec<Arc<Registry>>,
    jobs_max: usize,
    jobs: JoinSet<()>,
    /// At most one candidate is checked at a time, beside the jobs.
    checks: JoinSet<()>,
    is_stopping: watch::Sender<bool>,
    /// The digest of the active database, once it is unpacked.
    database: Option<String>,
    /// The generation of the database in each registry's last response. Zero without one.
    generations: Vec<u64>,
}

impl Worker {
    /// Checks the options and Trivy. It does not contact the registry.
    pub(crate) async fn start(options: &ScanWorker, log: Log) -> Result<Worker, Failure> {
        let program = trivy::find(&options.trivy)?;
        let registries = Registry::all(options)?.into_iter().map(Arc::new).collect();
        let scratch = Scratch::create()?;
        let trivy = Trivy::probe(program, options, &scratch).await?;
        log(&format!("{} is ready, with files in {}", trivy.name, scratch.path().display()));
        if let Some(reason) = &trivy.isolation_problem {
            log(&format!("warning: Trivy can reach the network and read the secret, because {reason}"));
        }
        let databases = Databases::new(scratch.databases(), options.disk);
        Ok(Worker {
            tools: Arc::new(Tools { trivy, databases, log, scratch }),
            registries,
            jobs_max: options.jobs.into(),
            jobs: JoinSet::new(),
            checks: JoinSet::new(),
            is_stopping: watch::Sender::new(false),
            database: None,
            generations: vec![0; options.registries.len()],
        })
    }

    /// Works until the registry keeps refusing the account.
    pub(crate) async fn serve(&mut self) -> Failure {
        let mut notices = vec![String::new(); self.registries.len()];
        let mut denials = 0;
        let mut index = 0;
        loop {
            let result = self.poll(index).await;
            denials = if matches!(result, Err(Error::Denied(_))) { denials + 1 } else { 0 };
            let notice = match &result {
                Err(error) if denials >= DENIALS_MAX => {
                    let hint = "check --username and --password-file, and run `cluster-cli grant ROBOT scan PREFIX`";
                    return Failure::failed(format!("the registry refuses this worker: {error}"), hint);
                }
                Err(error) => format!("{error}; retrying"),
                Ok(_) if self.database.is_none() => "waiting for a database; see `cluster-cli scan status`".to_owned(),
                Ok(_) => "connected".to_owned(),
            };
            if notices[index] != notice {
                (self.tools.log)(&format!("{}: {notice}", self.registries[index].url));
                notices[index] = notice;
            }
            if !matches!(result, Ok(true)) {
                index = (index + 1) % self.registries.len();
                tokio::select! {
                    Some(_) = self.jobs.join_next() => {}
                    Some(_) = self.checks.join_next() => {}
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
            }
        }
    }

    /// Claims and starts jobs. Returns true if another claim should follow immediately.
    async fn poll(&mut self, index: usize) -> Result<bool, Error> {
        while self.jobs.try_join_next().is_some() {}
        while self.checks.try_join_next().is_some() {}
        let registry = self.registries[index].clone();
        let request = ClaimRequest {
            // The status lists a worker once for each region that it serves.
            worker: if self.registries.len() > 1 { format!("{}-{}", host_name(), index + 1) } else { host_name() },
            scanner: self.tools.trivy.name.clone(),
            isolation: if self.tools.trivy.isolation_problem.is_none() { "namespaces" } else { "none" }.to_owned(),
            database: self.database.clone(),
            limit: self.jobs_max.saturating_sub(self.jobs.len()) as u32,
        };
        self.generations[index] = 0;
        let Claim { database, candidate, losses_accepted, catalogs, rescans } = registry.claim(&request).await?;
        if let Some(database) = &database {
            self.generations[index] = database.generation;
            // A region that is cut off names an earlier database. Following it would download both in turn.
            if self.generations.iter().any(|generation| *generation > database.generation) {
                return Ok(false);
            }
        }
        self.tools.databases.retain(database.iter().chain(&candidate));
        if let Some(candidate) = candidate.filter(|_| self.checks.is_empty()) {
            let baseline = database.clone().filter(|_| !losses_accepted);
            self.checks.spawn(check_candidate(self.tools.clone(), registry.clone(), candidate, baseline));
        }
        let Some(database) = database else {
            self.database = None;
            return Ok(false);
        };
        let has_jobs = !catalogs.is_empty() || !rescans.is_empty();
        for job in catalogs.into_iter().map(Job::from).chain(rescans.into_iter().map(Job::from)) {
            let context = Context { tools: self.tools.clone(), registry: registry.clone(), database: database.clone() };
            self.jobs.spawn(job.run(context, self.is_stopping.subscribe()));
        }
        if let Err(error) = self.tools.databases.load(&registry, &database).await {
            self.database = None;
            tokio::time::sleep(DOWNLOAD_RETRY_DELAY).await;
            return Err(Error::Failed(format!("cannot load the database {}: {error}", database.digest)));
        }
        let is_new = self.database.replace(database.digest) != self.database;
        Ok(is_new || (has_jobs && self.jobs.len() < self.jobs_max))
    }

    /// Ends the running scans, and gives their jobs back.
    pub(crate) async fn stop(mut self) {
        self.is_stopping.send_replace(true);
        let finish = async { while self.jobs.join_next().await.is_some() {} };
        // After the timeout, the leases expire instead.
        let _timeout = tokio::time::timeout(STOP_TIMEOUT, finish).await;
        self.jobs.shutdown().await;
        self.checks.shutdown().await;
    }
}

/// Activates or rejects a database. A failure of the download or of this machine does neither.
async fn check_candidate(tools: Arc<Tools>, registry: Arc<Registry>, candidate: Database, baseline: Option<Database>) {
    let check = async {
        let directory = tools.scratch.job()?;
        let result =
            tools.databases.check(&registry, &candidate, baseline.as_ref(), &tools.trivy, directory.path()).await;
        let java = candidate.java.as_ref().map(|java| java.digest.clone());
        let mut check = DatabaseCheck { digest: candidate.digest.clone(), java, built_ms: None, problem: None };
        match result {
            Ok(built_ms) => check.built_ms = Some(built_ms),
            Err(Error::Invalid(problem)) => check.problem = Some(error::reason(&problem)),
            Err(error) => return Err(error),
        }
        registry.report_check(&check).await?;
        Ok(check.problem)
    };
    match check.await {
        Ok(None) => (tools.log)(&format!("database {} passed the check", candidate.digest)),
        Ok(Some(problem)) => (tools.log)(&format!("database {} is rejected: {problem}", candidate.digest)),
        // Another worker was faster, or the tag has moved.
        Err(Error::Gone(_)) => tokio::time::sleep(POLL_INTERVAL).await,
        Err(error) => {
            (tools.log)(&format!("cannot check the database {}: {error}; retrying", candidate.digest));
            tokio::time::sleep(DOWNLOAD_RETRY_DELAY).await;
        }
    }
}

fn host_name() -> String {
    let name = platform::process::read_proc("sys/kernel/hostname").unwrap_or_else(|_| "worker".to_owned());
    // This leaves space for the number of the registry.
    scans::document::printable(name.trim(), NAME_BYTES_MAX - 4)
}
