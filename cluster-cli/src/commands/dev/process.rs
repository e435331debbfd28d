//! Starts, monitors and stops the node process of each member.

use std::fs::{File, OpenOptions};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};

use super::args::Profile;
use super::plan::MemberPlan;
use crate::Failure;
use crate::failure::describe_io_error;

/// Time between SIGTERM and SIGKILL. Slightly longer than a node's drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
/// Environment variables that nodes must not inherit, because they would give every node the same ports and
/// directories.
const PER_NODE_ENV_PREFIXES: [&str; 4] =
    ["LONGSHORE_HTTP_", "LONGSHORE_METRICS_", "LONGSHORE_PEER_", "LONGSHORE_STORAGE_"];

/// A member and its process.
pub(crate) struct MemberProcess {
    pub(crate) plan: MemberPlan,
    /// Describes the exit status, once the node has exited.
    pub(crate) exit_reason: Option<String>,
    child: Child,
    /// Held open but never written. The node exits when the pipe closes, which also happens if this process is killed.
    _stdin: Option<ChildStdin>,
}

impl MemberProcess {
    /// Writes the configuration and starts the node, appending its output to the log file.
    pub(crate) fn start(plan: MemberPlan, binary: &Path, profile: Profile) -> Result<Self, Failure> {
        let mut child = spawn(&plan, binary, profile)?;
        Ok(MemberProcess { plan, exit_reason: None, _stdin: child.stdin.take(), child })
    }

    /// The process id, or `None` after the node has exited.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.id().filter(|_| self.exit_reason.is_none())
    }

    /// Checks without blocking whether the node has exited. Returns the exit reason only on the call that detects it.
    pub(crate) fn poll_exit(&mut self) -> Option<String> {
        if self.exit_reason.is_some() {
            return None;
        }
        self.exit_reason = self.child.try_wait().transpose().map(describe_exit);
        self.exit_reason.clone()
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
        if self.exit_reason.is_some() {
            return true;
        }
        let (status, graceful) = match tokio::time::timeout(STOP_TIMEOUT, self.child.wait()).await {
            Ok(status) => (status, true),
            Err(_) => {
                // An error means that the process has already exited. `wait` returns its status either way.
                let _ignored = self.child.start_kill();
                (self.child.wait().await, false)
            }
        };
        self.exit_reason = Some(describe_exit(status));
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

fn spawn(plan: &MemberPlan, binary: &Path, profile: Profile) -> Result<Child, Failure> {
    let fail = |action: &str, error: &std::io::Error| {
        let message = format!("cannot {action} for {}: {}", plan.name, describe_io_error(error));
        Failure::failed(message, format!("check {}, or choose another directory with --data", plan.directory.display()))
    };
    std::fs::create_dir_all(&plan.directory).map_err(|error| fail("create the directory", &error))?;
    std::fs::write(plan.config_file(), plan.render_config(&profile.to_string()))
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
    command.spawn().map_err(|error| Failure::io("run", binary, &error, "pass a working binary with --node-binary"))
}

fn describe_exit(status: std::io::Result<ExitStatus>) -> String {
    let status = match status {
        Ok(status) => status,
        Err(error) => return format!("exit status unknown: {error}"),
    };
    match (status.code(), status.signal()) {
        (Some(0), _) => "stopped".to_owned(),
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(9)) => "killed".to_owned(),
        (None, Some(signal)) => format!("terminated by signal {signal}"),
        (None, None) => "exited".to_owned(),
    }
}
