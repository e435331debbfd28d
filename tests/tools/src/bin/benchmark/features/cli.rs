//! Runs `cluster-cli` with one login, and measures its process.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use tempfile::NamedTempFile;
use tests::process::peak_memory;
use tokio::process::Command;

use crate::tools::{self, COMMAND_TIMEOUT, cpu_time};

/// An exited process has no memory statistics, so the peak is that of the last poll.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(super) struct Cli {
    /// Holds the login.
    home: PathBuf,
    /// Replaces the endpoint of the login.
    endpoint: Option<String>,
}

/// What an operation has printed, and what its `cluster-cli` has used.
#[derive(Default)]
pub(super) struct Output {
    pub(super) text: String,
    pub(super) cpu: Duration,
    pub(super) peak_bytes: u64,
}

impl Cli {
    pub(super) fn new(home: PathBuf, endpoint: Option<String>) -> Cli {
        Cli { home, endpoint }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::from(tests::binaries::cli());
        command.envs(["LONGSHORE_HOME", "HOME", "DOCKER_CONFIG"].map(|name| (name, &self.home)));
        match &self.endpoint {
            Some(endpoint) => command.env("LONGSHORE_ENDPOINTS", endpoint),
            None => command.env_remove("LONGSHORE_ENDPOINTS"),
        };
        command.args(line.split_whitespace()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Adds `--yes` if the command has that option, which depends on the release.
    pub(super) async fn with_consent(&self, line: &str) -> Result<String, String> {
        let (help, _) = tools::run(self.command(line).arg("--help"), COMMAND_TIMEOUT).await?;
        let is_option = |help_line: &str| help_line.trim_start().trim_start_matches("-y, ").starts_with("--yes");
        let has_option = help.lines().any(is_option);
        Ok(if has_option { format!("{line} --yes") } else { line.to_owned() })
    }

    /// Fails unless the command succeeds.
    pub(super) async fn run(&self, line: &str) -> Result<Output, String> {
        self.run_to_files(line).await.map_err(|error| format!("`{line:.80}`: {error}"))
    }

    async fn run_to_files(&self, line: &str) -> io::Result<Output> {
        let stdout = NamedTempFile::new()?;
        let stderr = NamedTempFile::new()?;
        let mut child = self.command(line).stdout(stdout.reopen()?).stderr(stderr.reopen()?).spawn()?;
        let id = child.id().ok_or(io::ErrorKind::NotFound)?;
        let mut peak_bytes = 0;
        while !has_exited(id)? {
            tokio::time::sleep(POLL_INTERVAL).await;
            peak_bytes = peak_bytes.max(peak_memory(id));
        }
        let cpu = cpu_time(id)?;
        let status = child.wait().await?;
        if !status.success() {
            return Err(io::Error::other(format!("{status}: {}", fs::read_to_string(stderr.path())?.trim())));
        }
        Ok(Output { text: fs::read_to_string(stdout.path())?, cpu, peak_bytes })
    }
}

/// Does not reap the child, so its CPU time stays readable.
fn has_exited(id: u32) -> io::Result<bool> {
    let pid = Pid::from_raw(id.cast_signed()).ok_or(io::ErrorKind::NotFound)?;
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Ok(waitid(WaitId::Pid(pid), options)?.is_some())
}
