//! Starts, monitors and stops the node process of each member.

use std::fs::{File, OpenOptions};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};

use super::plan::MemberPlan;
use crate::Failure;
use crate::failure::describe_io_error;

/// Time between SIGTERM and SIGKILL. Slightly longer than a node's drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
/// Environment variables that nodes must not inherit, because they would give every node the same ports and
/// directories.
const PER_NODE_ENV_PREFIXES: [&str; 5] =
    ["LONGSHORE_HTTP_", "LONGSHORE_METRICS_", "LONGSHORE_OPERATOR_", "LONGSHORE_PEER_", "LONGSHORE_STORAGE_"];

pub(crate) enum ProcessState {
    Running(Box<RunningNode>),
    /// Holds a description of the exit status.
    Exited(String),
}

/// A running node. Its stdin pipe is held open but never written. The node exits when the pipe closes, which also
/// happens if this process is killed.
pub(crate) struct RunningNode {
    child: Child,
    _stdin: Option<ChildStdin>,
}

/// A member and its process.
pub(crate) struct MemberProcess {
    pub(crate) plan: MemberPlan,
    pub(crate) process: ProcessState,
}

impl MemberProcess {
    /// Writes the configuration and starts the node, appending its output to the log file.
    pub(crate) fn start(plan: MemberPlan, binary: &Path, profile: &str) -> Result<Self, Failure> {
        let process = ProcessState::Running(Box::new(spawn(&plan, binary, profile)?));
        Ok(MemberProcess { plan, process })
    }

    pub(crate) fn restart(&mut self, binary: &Path, profile: &str) -> Result<(), Failure> {
        self.process = ProcessState::Running(Box::new(spawn(&self.plan, binary, profile)?));
        Ok(())
    }

    /// The process id, or `None` after the node has exited.
    pub(crate) fn pid(&self) -> Option<u32> {
        match &self.process {
            ProcessState::Running(running) => running.child.id(),
            ProcessState::Exited(_) => None,
        }
    }

    /// Checks without blocking whether the node has exited. Returns the exit reason only on the call that detects it.
    pub(crate) fn poll_exit(&mut self) -> Option<String> {
        let ProcessState::Running(running) = &mut self.process else { return None };
        let exit_reason = match running.child.try_wait() {
            Ok(None) => return None,
            Ok(Some(status)) => describe_exit(status),
            Err(error) => format!("exit status unknown: {error}"),
        };
        self.process = ProcessState::Exited(exit_reason.clone());
        Some(exit_reason)
    }

    /// Sends `signal` to the node if it is running.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // Ignore the error: the process may have exited already.
            let _ignored = kill_process(pid, signal);
        }
    }

    /// Waits for the node to exit. Returns false if it timed out and had to be killed.
    pub(crate) async fn wait(&mut self) -> bool {
        let ProcessState::Running(running) = &mut self.process else { return true };
        let (status, graceful) = match tokio::time::timeout(STOP_TIMEOUT, running.child.wait()).await {
            Ok(status) => (status, true),
            Err(_) => {
                // An error means that the process has already exited. `wait` returns its status either way.
                let _ignored = running.child.start_kill();
                (running.child.wait().await, false)
            }
        };
        self.process =
            ProcessState::Exited(status.map_or_else(|error| format!("exit status unknown: {error}"), describe_exit));
        graceful
    }

    /// The last lines of the node's log, for error messages.
    pub(crate) fn log_tail(&self, lines: usize) -> Vec<String> {
        let text = std::fs::read(self.plan.log_file()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text[text.len().saturating_sub(16 * 1024)..]).into_owned();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].iter().map(|line| (*line).to_owned()).collect()
    }
}

fn spawn(plan: &MemberPlan, binary: &Path, profile: &str) -> Result<RunningNode, Failure> {
    let fail = |action: &str, error: &std::io::Error| {
        let message = format!("cannot {action} for {}: {}", plan.name, describe_io_error(error));
        Failure::failed(message, format!("check {}, or choose another directory with --data", plan.directory.display()))
    };
    std::fs::create_dir_all(&plan.directory).map_err(|error| fail("create the directory", &error))?;
    std::fs::write(plan.config_file(), plan.render_config(profile))
        .map_err(|error| fail("write the configuration", &error))?;
    let log = OpenOptions::new().create(true).append(true).open(plan.log_file());
    let log: File = log.map_err(|error| fail("open the log", &error))?;
    let stdout_log = log.try_clone().map_err(|error| fail("open the log", &error))?;
    let mut command = Command::new(binary);
    command.arg("--config").arg(plan.config_file()).arg("--stop-when-stdin-closes");
    command.stdin(Stdio::piped()).stdout(stdout_log).stderr(log);
    // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the nodes gracefully.
    command.process_group(0);
    for (key, _) in std::env::vars_os() {
        if key.to_str().is_some_and(|key| PER_NODE_ENV_PREFIXES.iter().any(|prefix| key.starts_with(prefix))) {
            command.env_remove(key);
        }
    }
    let mut child = command
        .spawn()
        .map_err(|error| Failure::io("run", binary, &error, "pass a working binary with --node-binary"))?;
    let stdin = child.stdin.take();
    Ok(RunningNode { child, _stdin: stdin })
}

fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(0), _) => "stopped".to_owned(),
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(9)) => "killed".to_owned(),
        (None, Some(signal)) => format!("terminated by signal {signal}"),
        (None, None) => "exited".to_owned(),
    }
}
