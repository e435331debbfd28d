//! Starts, signals and measures a node process.

use std::fs;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::environment::isolate;
use crate::wait;

/// Limits the wait after SIGSTOP. Threads on other CPUs keep running for a moment.
const STOP_POLLS_MAX: usize = 1000;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A running node. It exits when its stdin pipe closes, so it never outlives the test process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `longshore-node` and appends its stdout and stderr to `log`.
    pub fn start(binary: &Path, config: &Path, log: &Path) -> Process {
        Process::start_with(binary, config, log, &[])
    }

    /// Like [`Process::start`], with additional environment variables.
    pub fn start_with(binary: &Path, config: &Path, log: &Path, variables: &[(&str, &str)]) -> Process {
        Process::spawn(
            isolate(&mut Command::new(binary)).arg("--config").arg(config).envs(variables.iter().copied()),
            log,
        )
    }

    /// Starts a prepared `longshore-node` command.
    pub fn spawn(command: &mut Command, log: &Path) -> Process {
        let out = File::options().append(true).create(true).open(log).expect("the test directory is writable");
        let err = out.try_clone().expect("the file handle can be cloned");
        let child = command
            .arg("--stop-when-stdin-closes")
            .env("RUST_BACKTRACE", "1")
            .stdin(Stdio::piped())
            .stdout(out)
            .stderr(err)
            .spawn()
            .expect("the node starts");
        Process { child, log: log.to_path_buf() }
    }

    /// Process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    pub(crate) fn write_to_stdin(&self, bytes: &[u8]) {
        self.child.stdin.as_ref().expect("the node has a pipe").write_all(bytes).expect("the node runs");
    }

    fn signal(&self, signal: Signal) {
        let id = Pid::from_child(&self.child);
        // The process may have exited already.
        kill_process(id, signal).ok();
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.child.wait().expect("a killed child can be waited for");
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGSTOP and waits up to a second for all threads to stop. Connections stay open.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        for _ in 0..STOP_POLLS_MAX {
            if self.is_stopped() {
                return;
            }
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
    }

    /// True if every thread is stopped, or will stop before it leaves the kernel.
    fn is_stopped(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id())).into_iter().flatten().flatten();
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok()).all(|stat| {
            // The state follows the name, which is in parentheses and may contain any character.
            let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
            matches!(state, Some('T' | 't' | 'D' | 'Z' | 'X'))
        })
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Returns `None` while the process is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the child can be polled")
    }

    /// Waits for the process to exit, without signalling it.
    pub async fn await_exit(&mut self, timeout: Duration) -> ExitStatus {
        let child = &mut self.child;
        let log = self.log.clone();
        let description = format!("process {} to exit (log {})", child.id(), log.display());
        let mut exit_status =
            move || child.try_wait().expect("the child can be polled").ok_or("still running".to_owned());
        wait::until(&description, timeout, || std::future::ready(exit_status())).await
    }

    /// Resets the peak RSS. RSS is for benchmarks; tests assert [`crate::heap::usage`].
    pub fn reset_peak(&self) {
        fs::write(format!("/proc/{}/clear_refs", self.id()), "5").expect("clear_refs of a child is writable");
    }

    /// Peak RSS in bytes since [`Process::reset_peak`].
    pub fn peak(&self) -> u64 {
        peak_memory(self.id())
    }

    /// Current RSS in bytes.
    pub fn resident(&self) -> u64 {
        memory(self.id(), "VmRSS:")
    }

    /// File-backed RSS in bytes: the program's code and libraries.
    pub fn resident_code(&self) -> u64 {
        memory(self.id(), "RssFile:")
    }

    /// Bytes that the process has read through system calls. `None` if the kernel does not count them.
    pub fn bytes_read(&self) -> Option<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/io", self.id())).ok()?;
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
    }

    /// Bytes that the running threads of this name have written to files and sockets. `None` as for `bytes_read`.
    pub fn bytes_written_by(&self, thread_name: &str) -> Option<u64> {
        self.bytes_read()?;
        let threads = fs::read_dir(format!("/proc/{}/task", self.id())).ok()?.flatten().map(|entry| entry.path());
        let written = threads.filter_map(|thread| {
            fs::read_to_string(thread.join("comm")).ok().filter(|name| name.trim_end() == thread_name)?;
            let counters = fs::read_to_string(thread.join("io")).ok()?;
            counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok())
        });
        Some(written.sum())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            self.kill();
        }
    }
}

/// The peak RSS of any process, in bytes. Like the functions below, it returns 0 if the process is gone.
pub fn peak_memory(pid: u32) -> u64 {
    memory(pid, "VmHWM:")
}

fn memory(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().unwrap_or(0);
    kib * 1024
}

/// User and system time: fields 14 and 15 in proc_pid_stat(5), in hundredths of a second.
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
    let ticks: u64 = fields.split(' ').skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    ticks as f64 / 100.0
}

pub fn open_descriptors(pid: u32) -> u64 {
    let directory = format!("/proc/{pid}/fd");
    // Recent kernels give the count as the directory's size, which is much cheaper than a listing.
    match fs::metadata(&directory).map_or(0, |metadata| metadata.len()) {
        0 => fs::read_dir(directory).map_or(0, |entries| entries.count() as u64),
        count => count,
    }
}
