//! Runs a program that reads untrusted data: with an empty environment, under limits, and if possible in namespaces.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};

use super::error::{Error, blocking};
use crate::failure::describe_io_error;
use crate::output::units;

const DISK_POLL_INTERVAL: Duration = Duration::from_millis(500);
const ERROR_OUTPUT_BYTES_MAX: usize = 64 << 10;
const QUOTE_BYTES_MAX: usize = 300;

/// New user, network, mount and PID namespaces. Every process in them ends with `unshare`.
const UNSHARE_OPTIONS: [&str; 7] = ["--user", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child"];

/// The second user namespace takes away the capabilities with which the program could undo the mounts.
///
/// Unlike `mount --bind -o ro`, a separate remount keeps flags such as `nosuid`, which a user namespace cannot clear.
const SETUP_SCRIPT: &str = r#"set -e
ulimit -d "$1"
mount --bind /dev/null "$2"
mount --bind "$3" "$3"
mount -o remount,bind,ro "$3"
shift 3
exec unshare --user "$@""#;

#[derive(Clone, Debug)]
pub(super) struct Sandbox {
    pub(super) timeout_ms: u64,
    pub(super) memory_bytes: u64,
    /// Applies to the working directory.
    pub(super) disk_bytes: u64,
    pub(super) isolation: Option<Isolation>,
}

/// What changes in the namespaces, apart from the missing network. The paths are absolute.
#[derive(Clone, Debug)]
pub(super) struct Isolation {
    pub(super) hidden_file: PathBuf,
    pub(super) read_only_directory: PathBuf,
}

/// Kills the program and its children when a limit is reached or the job is cancelled.
struct ProcessGroup(Child);

impl ProcessGroup {
    fn leader(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.0.id()?).ok()?)
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.leader() {
            // The process may have exited already.
            let _ignored = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl Sandbox {
    /// A command that runs in `directory`, which is also its home and holds its temporary files.
    pub(super) fn command(&self, program: &Path, directory: &Path) -> Command {
        let mut command = match &self.isolation {
            None => Command::new(program),
            Some(isolation) => {
                let mut command = Command::new("unshare");
                command.args(UNSHARE_OPTIONS).args(["sh", "-c", SETUP_SCRIPT, "sh"]);
                command.arg((self.memory_bytes / 1024).to_string());
                command.arg(&isolation.hidden_file).arg(&isolation.read_only_directory).arg(program);
                command
            }
        };
        let path = std::env::var_os("PATH").unwrap_or_else(|| OsString::from("/usr/bin:/bin"));
        // Security control: scanner-environment
        command.env_clear();
        command.env("PATH", path).env("HOME", directory).env("TMPDIR", directory).current_dir(directory);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        command
    }

    /// Runs a command from [`Sandbox::command`]. An unsuccessful exit is [`Error::Invalid`].
    pub(super) async fn run(&self, mut command: Command, directory: &Path) -> Result<(), Error> {
        let spawn_error = |error| Error::Failed(format!("cannot start the scanner: {}", describe_io_error(&error)));
        let mut group = ProcessGroup(command.spawn().map_err(spawn_error)?);
        // In namespaces, the setup script limits the memory.
        if let Some(leader) = group.leader().filter(|_| self.isolation.is_none()) {
            platform::process::limit_memory(leader, self.memory_bytes);
        }
        let errors = group.0.stderr.take();
        let finish = async { tokio::join!(group.0.wait(), read_errors(errors)) };
        let (status, errors) = tokio::select! {
            finished = finish => finished,
            error = watch_disk(directory, self.disk_bytes) => return Err(error),
            () = tokio::time::sleep(Duration::from_millis(self.timeout_ms)) => {
                let limit = units::duration_ms(self.timeout_ms);
                return Err(Error::Failed(format!("the scanner exceeded the worker's --timeout of {limit}")));
            }
        };
        let status = status?;
        if status.success() {
            return Ok(());
        }
        if errors.contains("out of memory") || errors.contains("cannot allocate memory") {
            let limit = units::bytes(self.memory_bytes);
            return Err(Error::Failed(format!("the scanner exceeded the worker's --memory limit of {limit}")));
        }
        let message = format!("the scanner failed ({status}): {}", quote(&errors));
        // A signal comes from outside, for example from the kernel when the machine has no memory left.
        Err(if status.code().is_some() { Error::Invalid(message) } else { Error::Failed(message) })
    }
}

/// Keeps the start of the output, and discards the rest so that the program never blocks.
async fn read_errors(errors: Option<ChildStderr>) -> String {
    let mut start = Vec::new();
    if let Some(mut errors) = errors {
        // The exit status decides the result, so a read error only shortens the message.
        let _ignored = (&mut errors).take(ERROR_OUTPUT_BYTES_MAX as u64).read_to_end(&mut start).await;
        let _ignored = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
    }
    String::from_utf8_lossy(&start).into_owned()
}

/// The part of the error output that says why. Trivy ends its chain of errors with the cause.
fn quote(errors: &str) -> String {
    let is_fatal = |line: &&str| line.contains("FATAL") || line.starts_with("panic") || line.starts_with("fatal");
    let line = errors.lines().find(is_fatal).or(errors.trim_end().lines().next_back()).unwrap_or("no message");
    line[line.ceil_char_boundary(line.len().saturating_sub(QUOTE_BYTES_MAX))..].replace('\t', " ")
}

/// Returns once `directory` holds more than `bytes_max`.
async fn watch_disk(directory: &Path, bytes_max: u64) -> Error {
    loop {
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
        let directory = directory.to_owned();
        if blocking(move || Ok(disk_usage(directory))).await.is_ok_and(|bytes| bytes > bytes_max) {
            let limit = units::bytes(bytes_max);
            return Error::Failed(format!("the scanner exceeded the worker's --disk limit of {limit}"));
        }
    }
}

/// Follows no links, and ignores files that disappear.
fn disk_usage(directory: PathBuf) -> u64 {
    const ENTRY_BYTES_MIN: u64 = 4096;
    let mut bytes: u64 = 0;
    let mut pending = vec![directory];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            bytes = bytes.saturating_add(metadata.len().max(ENTRY_BYTES_MIN));
            if metadata.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENEROUS: Sandbox =
        Sandbox { timeout_ms: 600_000, memory_bytes: 1 << 30, disk_bytes: 1 << 30, isolation: None };

    async fn run(sandbox: Sandbox, script: &str) -> Result<(), Error> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut command = sandbox.command(Path::new("/bin/sh"), directory.path());
        command.args(["-c", script]);
        sandbox.run(command, directory.path()).await
    }

    #[tokio::test]
    async fn scanner_inherits_no_variables_and_no_files() {
        let inherited: Vec<String> = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
        let script = r#"test -z "$(ls -A)" || exit 0; echo "FATAL $(env | cut -d= -f1 | tr '\n' ' ')" >&2; exit 1"#;
        let Err(Error::Invalid(message)) = run(GENEROUS, script).await else { panic!("the directory is not empty") };
        let expected = ["PATH", "HOME", "TMPDIR", "PWD", "OLDPWD", "SHLVL", "_"];
        let mut leaked = message.split(' ').filter(|name| inherited.iter().any(|other| other == name));
        assert!(leaked.all(|name| expected.contains(&name)), "{message}");
    }

    #[tokio::test]
    async fn hang_and_full_directory_end_the_scanner() {
        let hung = run(Sandbox { timeout_ms: 1, ..GENEROUS }, "sleep 600").await.unwrap_err();
        assert!(hung.to_string().contains("--timeout"), "{hung}");
        let script = "mkdir a; head -c 100000 /dev/zero >a/b; sleep 600";
        let full = run(Sandbox { disk_bytes: 50_000, ..GENEROUS }, script).await.unwrap_err();
        assert!(full.to_string().contains("--disk"), "{full}");
    }

    #[test]
    fn quote_is_the_end_of_the_fatal_line() {
        assert_eq!(quote("WARN a\npanic: bad page\ngoroutine 1\n"), "panic: bad page");
        assert!(quote(&format!("FATAL {}: the cause\n", "é".repeat(500))).ends_with("é: the cause"));
        assert_eq!(quote(""), "no message");
    }
}
