//! The `dev` command: runs a multi-region cluster on this machine, with one node process per region.
//!
//! This module supervises the processes and owns the terminal. Running it again on the same data directory resumes the
//! cluster. Each node exits when its stdin pipe closes, so the nodes stop even if this process is killed.

pub(crate) mod args;
mod binary;
mod bootstrap;
mod login;
mod plan;
mod process;
mod screen;

use std::fs::File;
use std::io::{BufRead as _, IsTerminal as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use itertools::Itertools as _;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use self::args::Dev;
use self::plan::{RegionPlan, SavedOptions};
use self::process::RegionProcess;
use self::screen::{Hints, RegionRow, Screen};
use crate::client::{DEFAULT_ENDPOINTS, Endpoints};
use crate::cluster::{Cluster, RegionState};
use crate::commands::cert::self_signed::{CERTIFICATE_FILE, write_self_signed};
use crate::failure::{Failure, describe_io_error};
use crate::output::{errln, outln, units};

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the nodes of a previous run to drain and release their ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(12);
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for readiness before printing the state of each region.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// Records the options that the data directory was last used with.
const SAVED_OPTIONS_FILE: &str = "dev.json";
const DATA_HINT: &str = "choose another directory with --data";

/// The state of a running `dev` command.
struct Session {
    options: Dev,
    data: PathBuf,
    binary: PathBuf,
    regions: Vec<RegionProcess>,
    screen: Screen,
    /// The file with the registry password, or `None` if the cluster has no accounts.
    password_file: Option<PathBuf>,
    _lock: File,
}

pub(crate) async fn run(options: Dev) -> Result<(), Failure> {
    plan::check_port_ranges(&options)?;
    let mut signals = ShutdownSignals::new()?;
    let binary = binary::find(options.node_binary.clone()).await?;
    let data = create_data_directory(&options)?;
    let result = run_session(options.clone(), data.clone(), binary, &mut signals).await;
    if options.ephemeral
        && let Err(error) = std::fs::remove_dir_all(&data)
    {
        errln!("warning: cannot remove {}: {}", data.display(), describe_io_error(&error));
    }
    result
}

/// Validity of the registry certificate. `dev` replaces it at startup once it reaches `CERTIFICATE_RENEWAL_AGE`.
const CERTIFICATE_DAYS: u32 = 825;
const CERTIFICATE_RENEWAL_AGE: Duration = Duration::from_hours(24 * 400);

/// Generates the registry's TLS certificate if it is missing or due for renewal.
fn ensure_certificate(data: &Path) -> Result<(), Failure> {
    let modified = data.join(CERTIFICATE_FILE).metadata().and_then(|file| file.modified());
    if modified.is_ok_and(|modified| modified.elapsed().is_ok_and(|age| age < CERTIFICATE_RENEWAL_AGE)) {
        return Ok(());
    }
    let names = ["127.0.0.1", "localhost"].map(str::to_owned);
    write_self_signed(data, &names, CERTIFICATE_DAYS).map(drop)
}

/// True if the data was created by a release without mTLS: there are members, but none has keys.
fn predates_mtls(plans: &[RegionPlan]) -> bool {
    let any_has = |file| plans.iter().any(|plan| plan.directory.join("data").join(file).exists());
    any_has("identity") && !any_has("keys")
}

async fn run_session(
    options: Dev,
    data: PathBuf,
    binary: PathBuf,
    signals: &mut ShutdownSignals,
) -> Result<(), Failure> {
    let lock = lock_data_directory(&data)?;
    let mut plans = plan::regions(&options, &data);
    let is_insecure = predates_mtls(&plans);
    plans.iter_mut().for_each(|plan| plan.is_insecure = is_insecure);
    let is_restart = check_saved_options(&options, &data)?;
    await_ports(&plans, is_restart).await?;
    save_options(&options, &data)?;
    ensure_certificate(&data)?;
    let mut session =
        Session { options, data, binary, regions: Vec::new(), screen: Screen::new(), password_file: None, _lock: lock };
    outln!("{}", session.headline());
    let outcome = tokio::select! {
        outcome = session.start_and_supervise(plans) => outcome,
        () = signals.recv() => Ok(()),
    };
    session.stop(signals).await;
    outcome
}

impl Session {
    async fn start_and_supervise(&mut self, plans: Vec<RegionPlan>) -> Result<(), Failure> {
        for plan in plans {
            let profile = self.options.profile.name();
            self.regions.push(RegionProcess::start(plan, &self.binary, profile)?);
        }
        let durability = self.options.durability;
        bootstrap::form_cluster(&mut self.regions, durability, |line| outln!("  {line}")).await?;
        if !self.regions.iter().any(|region| region.plan.is_insecure) {
            let peers = self.regions.iter().map(|region| region.plan.peer_address()).collect();
            self.password_file =
                Some(login::configure(&Endpoints::new(peers).quiet(), &self.data, self.options.open).await?);
        }
        self.await_ready().await?;
        self.supervise().await
    }

    fn headline(&self) -> String {
        let regions = units::count(u64::from(self.options.regions), "region");
        let stop_hint =
            format!("Ctrl-C stops it and {} the data", if self.options.ephemeral { "removes" } else { "keeps" });
        format!("Longshore dev cluster · {regions} · data in {}   ({stop_hint})", self.display_data_directory())
    }

    /// The data directory for display, as the user specified it.
    fn display_data_directory(&self) -> String {
        if self.options.ephemeral {
            return self.data.display().to_string();
        }
        let path = self.options.data.display().to_string();
        if self.options.data.is_absolute() || path.starts_with('.') { path } else { format!("./{path}") }
    }

    fn hints(&self) -> Hints {
        let up: Vec<&RegionProcess> = self.regions.iter().filter(|region| region.pid().is_some()).collect();
        let registry =
            |region: Option<&&RegionProcess>| region.map_or(String::new(), |region| region.plan.registry_address());
        let peers = self.regions.iter().map(|region| region.plan.peer_address()).join(",");
        let endpoints =
            if DEFAULT_ENDPOINTS.starts_with(&peers) { String::new() } else { format!(" --endpoint {peers}") };
        let data = self.display_data_directory();
        let password_file = self.password_file.as_deref().and_then(Path::file_name);
        Hints {
            first_registry: registry(up.first()),
            last_registry: registry(up.last()),
            password_file: password_file.map(|file| format!("{data}/{}", file.display())),
            is_open: self.options.open,
            certificate: format!("{data}/{CERTIFICATE_FILE}"),
            status_command: format!("cluster-cli status --watch{endpoints}"),
            logs: format!("{data}/*/node.log"),
        }
    }

    fn region_rows(&self) -> Vec<RegionRow> {
        let line = |region: &RegionProcess| RegionRow {
            region: region.plan.name,
            registry: region.plan.registry_address(),
            pid: region.pid(),
            exit_reason: match &region.process {
                process::ProcessState::Running(_) => None,
                process::ProcessState::Exited(exit_reason) => Some(exit_reason.clone()),
            },
        };
        self.regions.iter().map(line).collect()
    }

    /// Fetches the cluster status from any running node.
    async fn fetch_status(&self) -> Option<Cluster> {
        let running = self.regions.iter().filter(|region| region.pid().is_some());
        Endpoints::new(running.map(|region| region.plan.peer_address()).collect()).quiet().cluster().await.ok()
    }

    /// Waits until every region is ready, so that the printed example commands work immediately.
    async fn await_ready(&mut self) -> Result<(), Failure> {
        let started = tokio::time::Instant::now();
        let mut states = String::new();
        let mut notice_printed = false;
        while started.elapsed() < READY_TIMEOUT {
            if !notice_printed && started.elapsed() > WAIT_NOTICE_DELAY {
                notice_printed = true;
                outln!(
                    "  waiting for every region to be ready: {}",
                    if states.is_empty() { "no node has responded yet" } else { states.trim_end() }
                );
            }
            if let Some(cluster) = self.fetch_status().await {
                let ready = |region: &RegionProcess| {
                    cluster.region(region.plan.name).is_some_and(|row| row.state == RegionState::Ready)
                };
                if self.regions.iter().all(ready) && cluster.writes_ok {
                    if !self.screen.is_terminal() {
                        self.screen.draw(&self.hints(), &self.region_rows(), Some(&cluster));
                        outln!("{}", screen::render_hints(&self.hints()).trim_end());
                        outln!("ready");
                    }
                    return Ok(());
                }
                if let Some(removed) = self.regions.iter().find(|region| cluster.region(region.plan.name).is_none()) {
                    let message = format!("{} has left this cluster", removed.plan.name);
                    let hint = format!("delete {} to let the region rejoin", removed.plan.directory.display());
                    return Err(Failure::failed(message, hint));
                }
                states = cluster.regions.iter().map(|row| format!("{} {}  ", row.name, row.state.as_str())).collect();
            }
            bootstrap::check_running(&mut self.regions)?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let message = format!("the regions are not ready after {} s: {states}", READY_TIMEOUT.as_secs());
        Err(Failure::unavailable(message, format!("check {}, then run the command again to resume", self.hints().logs)))
    }

    /// Refreshes the dashboard until shutdown. A node that exits stays down until the user presses Enter.
    async fn supervise(&mut self) -> Result<(), Failure> {
        let (sender, mut enter) = mpsc::channel(1);
        watch_enter(sender.clone());
        loop {
            for region in &mut self.regions {
                // Only record the exit. The dashboard shows it.
                let _exit_reason = region.poll_exit();
            }
            let cluster = self.fetch_status().await;
            let (hints, lines) = (self.hints(), self.region_rows());
            self.screen.draw(&hints, &lines, cluster.as_ref());
            tokio::select! {
                () = tokio::time::sleep(REFRESH_INTERVAL) => {}
                Some(()) = enter.recv() => {
                    self.screen.record_enter();
                    self.restart_exited_nodes().await?;
                }
            }
        }
    }

    async fn restart_exited_nodes(&mut self) -> Result<(), Failure> {
        let profile = self.options.profile.name();
        let mut any_restarted = false;
        for region in self.regions.iter_mut().filter(|region| region.pid().is_none()) {
            region.restart(&self.binary, profile)?;
            any_restarted = true;
        }
        if !any_restarted {
            return Ok(());
        }
        let mut messages = Vec::new();
        let report = |line: &str| messages.push(line.to_owned());
        let outcome = bootstrap::form_cluster(&mut self.regions, self.options.durability, report).await;
        for line in messages {
            self.screen.print_line(&line);
        }
        if let Err(failure) = outcome {
            // A node went down again. Report it and keep the other nodes running.
            self.screen.print_line(&failure.to_string());
        }
        Ok(())
    }

    /// Stops all nodes gracefully. A second signal kills them immediately.
    async fn stop(&mut self, signals: &mut ShutdownSignals) {
        outln!("stopping");
        for region in &self.regions {
            region.signal(Signal::TERM);
        }
        let regions = &mut self.regions;
        let graceful_shutdown = async {
            let mut all = true;
            for region in regions.iter_mut() {
                all &= region.wait().await;
            }
            all
        };
        let all_graceful = tokio::select! {
            all = graceful_shutdown => all,
            () = signals.recv() => false,
        };
        if !all_graceful {
            errln!("warning: some nodes did not stop in time; killing them");
            for region in &self.regions {
                region.signal(Signal::KILL);
            }
        }
    }
}

/// The signals that stop `dev`.
struct ShutdownSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

impl ShutdownSignals {
    fn new() -> Result<Self, Failure> {
        let hint = "check the process limits with `ulimit -a`";
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}"), hint))
        };
        Ok(ShutdownSignals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}

/// Sends a message each time the user presses Enter. Does nothing if stdin is not a terminal.
fn watch_enter(pressed: mpsc::Sender<()>) {
    if !std::io::stdin().is_terminal() {
        return;
    }
    // A blocking read cannot be cancelled, so the thread is detached and exits with the process.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            if line.is_err() || pressed.blocking_send(()).is_err() {
                break;
            }
        }
    });
}

fn create_data_directory(options: &Dev) -> Result<PathBuf, Failure> {
    let data = if options.ephemeral {
        std::env::temp_dir().join(format!("longshore-dev-{}", std::process::id()))
    } else {
        options.data.clone()
    };
    std::fs::create_dir_all(&data).map_err(|error| Failure::io("create directory", &data, &error, DATA_HINT))?;
    // Give nodes absolute paths, so that their working directory does not matter.
    data.canonicalize().map_err(|error| Failure::io("resolve", &data, &error, DATA_HINT))
}

fn lock_data_directory(data: &Path) -> Result<File, Failure> {
    let path = data.join("dev.lock");
    let file = File::create(&path).map_err(|error| Failure::io("write", &path, &error, DATA_HINT))?;
    file.try_lock().map_err(|_| {
        let message = format!("another `cluster-cli dev` is using {}", data.display());
        Failure::failed(
            message,
            "stop it, or choose another directory with --data (and other ports with --http-port and --peer-port)",
        )
    })?;
    Ok(file)
}

/// Checks that the options are compatible with those of the previous run. Returns true if there was a previous run.
fn check_saved_options(options: &Dev, data: &Path) -> Result<bool, Failure> {
    let path = data.join(SAVED_OPTIONS_FILE);
    let Ok(text) = std::fs::read_to_string(&path) else { return Ok(false) };
    match serde_json::from_str::<SavedOptions>(&text) {
        Ok(saved) => saved.check_compatible(options, data).map(|()| true),
        Err(_) => {
            let message = format!("cannot parse {} as JSON", path.display());
            Err(Failure::failed(message, "delete the directory to start over, or choose another with --data"))
        }
    }
}

/// Saves the options for the next run. The ports must not change, because nodes store each other's addresses.
fn save_options(options: &Dev, data: &Path) -> Result<(), Failure> {
    let path = data.join(SAVED_OPTIONS_FILE);
    std::fs::write(&path, serde_json::json!(SavedOptions::from_options(options)).to_string())
        .map_err(|error| Failure::io("write", &path, &error, DATA_HINT))
}

/// Checks that the ports are free. On a restart, waits for the previous run's nodes to release them.
async fn await_ports(plans: &[RegionPlan], is_restart: bool) -> Result<(), Failure> {
    let started = tokio::time::Instant::now();
    loop {
        let ports = plans.iter().flat_map(|plan| [plan.http_port, plan.peer_port]);
        let busy: Vec<u16> = ports.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_err()).collect();
        if busy.is_empty() {
            return Ok(());
        }
        if !is_restart || started.elapsed() > PORT_RELEASE_TIMEOUT {
            let list: Vec<String> = busy.iter().map(|port| format!("127.0.0.1:{port}")).collect();
            let message = format!("address already in use: {}", list.join(", "));
            let hint = "stop the process that listens there (another `cluster-cli dev`?), or choose other ports with \
                 --http-port and --peer-port";
            return Err(Failure::failed(message, hint));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
