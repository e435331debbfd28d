//! The `dev` command: runs a multi-region cluster on this machine, with one node process per member.
//!
//! This module supervises the processes and owns the terminal. Running it again on the same data directory resumes the
//! cluster. Each node exits when its stdin pipe closes, so the nodes stop even if this process is killed.

pub(crate) mod args;
mod binary;
mod bootstrap;
mod demo;
mod login;
mod plan;
mod process;
mod scan;
mod screen;

use std::fs::{DirBuilder, File};
use std::io::{BufRead as _, IsTerminal as _};
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use itertools::Itertools as _;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use self::args::Dev;
use self::plan::{MemberPlan, SavedOptions};
use self::process::MemberProcess;
use self::screen::{Hints, MemberRow, Screen};
use crate::client::DEFAULT_ENDPOINTS;
use crate::cluster::{Cluster, RegionState};
use crate::commands::cert::self_signed::{CERTIFICATE_FILE, write_self_signed};
use crate::commands::scan::worker::Worker;
use crate::failure::describe_io_error;
use crate::output::{errln, outln, units};
use crate::{ConfigDirectory, Endpoints, Failure};

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the nodes of a previous run to drain and release their ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(12);
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for readiness before printing the state of each member.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// Records the options that the data directory was last used with.
const SAVED_OPTIONS_FILE: &str = "dev.json";
const DATA_HINT: &str = "choose another directory with --data";

/// The state of a running `dev` command.
struct Session {
    options: Dev,
    data: PathBuf,
    binary: PathBuf,
    members: Vec<MemberProcess>,
    screen: Screen,
    /// The file with the registry password, or `None` if the cluster has no accounts.
    password_file: Option<PathBuf>,
    _lock: File,
}

pub(crate) async fn run(options: Dev) -> Result<(), Failure> {
    let _pause = spinner::pause();
    // Commands meant for the dev cluster must not go to the cluster of an earlier login.
    ConfigDirectory::find()?.select_cluster(None)?;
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
fn predates_mtls(plans: &[MemberPlan]) -> bool {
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
    let previous = load_saved_options(&options, &data)?;
    let mut plans = plan::members(&options, previous.as_ref(), &data);
    let is_insecure = predates_mtls(&plans);
    plans.iter_mut().for_each(|plan| plan.is_insecure = is_insecure);
    await_ports(&plans, previous.is_some()).await?;
    save_options(&SavedOptions::new(&options, &plans), &data)?;
    ensure_certificate(&data)?;
    let mut session =
        Session { options, data, binary, members: Vec::new(), screen: Screen::new(), password_file: None, _lock: lock };
    outln!("{}", session.headline());
    if cfg!(debug_assertions) {
        outln!("This is a trial build. For full speed, use: cargo run --release -- dev");
    }
    let mut worker = None;
    let outcome = tokio::select! {
        outcome = session.start_and_supervise(plans, &mut worker) => outcome,
        () = signals.recv() => Ok(()),
    };
    if let Some(worker) = worker {
        worker.stop().await;
    }
    session.stop(signals).await;
    outcome
}

impl Session {
    async fn start_and_supervise(
        &mut self,
        plans: Vec<MemberPlan>,
        worker: &mut Option<Worker>,
    ) -> Result<(), Failure> {
        for plan in plans {
            self.members.push(MemberProcess::start(plan, &self.binary, self.options.profile)?);
        }
        let durability = self.options.durability;
        bootstrap::form_cluster(&mut self.members, durability, |line| outln!("  {line}")).await?;
        if !self.members.iter().any(|member| member.plan.is_insecure) {
            let peers = self.members.iter().map(|member| member.plan.peer_address()).collect();
            self.password_file = Some(
                login::configure(&Endpoints::new(peers).quiet().with_consent(), &self.data, self.options.open).await?,
            );
        }
        if self.options.scan {
            match scan::start(&self.members, &self.data).await {
                Ok(started) => *worker = Some(started),
                Err(failure) => errln!("warning: images are not scanned: {}\nnext: {}", failure.message, failure.hint),
            }
        }
        let cluster = self.await_ready().await?;
        if self.options.demo {
            self.run_demo().await;
        }
        if !self.screen.is_terminal() {
            self.screen.draw(&self.hints(), &self.member_rows(), Some(&cluster));
            outln!("{}", screen::render_hints(&self.hints()).trim_end());
            outln!("ready");
        }
        tokio::select! {
            outcome = self.supervise() => outcome,
            () = scan::serve(worker.as_mut()) => Ok(()),
        }
    }

    /// A failure leaves the cluster running. The cause may be a policy, which only a running cluster can change.
    async fn run_demo(&self) {
        let plans: Vec<&MemberPlan> = self.members.iter().map(|member| &member.plan).collect();
        if let Err(failure) = demo::run(&plans, self.password_file.as_deref()).await {
            errln!("warning: the demo stopped, but the cluster keeps running: {}", failure.message);
            for detail in &failure.details {
                errln!("  {detail}");
            }
            errln!("next: check `cluster-cli status` and `cluster-cli policy show demo`, or omit --demo");
        }
    }

    fn headline(&self) -> String {
        let mut regions = units::count(u64::from(self.options.regions), "region");
        if self.options.members > 1 {
            regions += &format!(" of {} members", self.options.members);
        }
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
        let up: Vec<&MemberProcess> = self.members.iter().filter(|member| member.pid().is_some()).collect();
        let registry =
            |member: Option<&&MemberProcess>| member.map_or(String::new(), |member| member.plan.registry_address());
        let peers = self.members.iter().map(|member| member.plan.peer_address()).join(",");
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

    fn member_rows(&self) -> Vec<MemberRow> {
        let line = |member: &MemberProcess| MemberRow {
            region: member.plan.region,
            name: member.plan.name.clone(),
            registry: member.plan.registry_address(),
            pid: member.pid(),
            exit_reason: member.exit_reason.clone(),
        };
        self.members.iter().map(line).collect()
    }

    /// Fetches the cluster status from any running node.
    async fn fetch_status(&self) -> Option<Cluster> {
        let running = self.members.iter().filter(|member| member.pid().is_some());
        Endpoints::new(running.map(|member| member.plan.peer_address()).collect()).quiet().cluster().await.ok()
    }

    /// Waits until every member is ready, so that the printed example commands work immediately.
    async fn await_ready(&mut self) -> Result<Cluster, Failure> {
        let started = tokio::time::Instant::now();
        let mut states = String::new();
        let mut notice_printed = false;
        let noun = if self.options.members > 1 { "member" } else { "region" };
        while started.elapsed() < READY_TIMEOUT {
            if !notice_printed && started.elapsed() > WAIT_NOTICE_DELAY {
                notice_printed = true;
                outln!(
                    "  waiting for every {noun} to be ready: {}",
                    if states.is_empty() { "no node has responded yet" } else { states.trim_end() }
                );
            }
            if let Some(cluster) = self.fetch_status().await {
                let find = |plan: &MemberPlan| cluster.region(plan.region)?.member(&plan.name);
                let is_ready = |process: &MemberProcess| {
                    let member = find(&process.plan).and_then(|entry| entry.member);
                    member.is_some_and(|member| member.state == RegionState::Ready)
                };
                if self.members.iter().all(is_ready) && cluster.writes_ok && !cluster.is_vote_pending() {
                    return Ok(cluster);
                }
                if let Some(removed) = self.members.iter().find(|member| find(&member.plan).is_none()) {
                    let message = format!("{} has left this cluster", removed.plan.name);
                    let hint = format!("delete {} to let the {noun} rejoin", removed.plan.directory.display());
                    return Err(Failure::failed(message, hint));
                }
                let members = cluster.members().filter_map(|entry| entry.member);
                states = members.map(|member| format!("{} {}  ", member.name, member.state)).collect();
            }
            bootstrap::check_running(&mut self.members)?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let message = format!("the {noun}s are not ready after {} s: {states}", READY_TIMEOUT.as_secs());
        Err(Failure::unavailable(message, format!("check {}, then run the command again to resume", self.hints().logs)))
    }

    /// Refreshes the dashboard until shutdown. A node that exits stays down until the user presses Enter.
    async fn supervise(&mut self) -> Result<(), Failure> {
        let (sender, mut enter) = mpsc::channel(1);
        watch_enter(sender.clone());
        loop {
            let cluster = self.fetch_status().await;
            // Poll afterwards, or a node that exited during the query would be shown as starting.
            for member in &mut self.members {
                // Only record the exit. The dashboard shows it.
                let _exit_reason = member.poll_exit();
            }
            let (hints, lines) = (self.hints(), self.member_rows());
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
        let mut any_restarted = false;
        for member in self.members.iter_mut().filter(|member| member.pid().is_none()) {
            *member = MemberProcess::start(member.plan.clone(), &self.binary, self.options.profile)?;
            any_restarted = true;
        }
        if !any_restarted {
            return Ok(());
        }
        let mut messages = Vec::new();
        let report = |line: &str| messages.push(line.to_owned());
        let outcome = bootstrap::form_cluster(&mut self.members, self.options.durability, report).await;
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
        for member in &self.members {
            member.signal(Signal::TERM);
        }
        let members = &mut self.members;
        let graceful_shutdown = async {
            let mut all = true;
            for member in members.iter_mut() {
                all &= member.wait().await;
            }
            all
        };
        let all_graceful = tokio::select! {
            all = graceful_shutdown => all,
            () = signals.recv() => false,
        };
        if !all_graceful {
            errln!("warning: some nodes did not stop in time; killing them");
            for member in &self.members {
                member.signal(Signal::KILL);
            }
        }
    }
}

/// The signals that stop `dev`.
struct ShutdownSignals(Vec<tokio::signal::unix::Signal>);

impl ShutdownSignals {
    fn new() -> Result<Self, Failure> {
        let hint = "check the process limits with `ulimit -a`";
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let signals = kinds.into_iter().map(signal).try_collect().map(ShutdownSignals);
        signals.map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}"), hint))
    }

    async fn recv(&mut self) {
        futures_util::future::select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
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
    // The logs of the nodes name accounts and private images.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&data)
        .map_err(|error| Failure::io("create directory", &data, &error, DATA_HINT))?;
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

/// Returns the options of the previous run, if there was one. Fails unless `options` are compatible with them.
fn load_saved_options(options: &Dev, data: &Path) -> Result<Option<SavedOptions>, Failure> {
    let path = data.join(SAVED_OPTIONS_FILE);
    let Ok(text) = std::fs::read_to_string(&path) else { return Ok(None) };
    match serde_json::from_str::<SavedOptions>(&text) {
        Ok(saved) => saved.check_compatible(options, data).map(|()| Some(saved)),
        Err(_) => {
            let message = format!("cannot parse {} as JSON", path.display());
            Err(Failure::failed(message, "delete the directory to start over, or choose another with --data"))
        }
    }
}

/// Saves the options for the next run. The ports must not change, because nodes store each other's addresses.
fn save_options(options: &SavedOptions, data: &Path) -> Result<(), Failure> {
    let path = data.join(SAVED_OPTIONS_FILE);
    std::fs::write(&path, serde_json::json!(options).to_string())
        .map_err(|error| Failure::io("write", &path, &error, DATA_HINT))
}

/// Checks that the ports are free. On a restart, waits for the previous run's nodes to release them.
async fn await_ports(plans: &[MemberPlan], is_restart: bool) -> Result<(), Failure> {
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
