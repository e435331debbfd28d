//! Reads `/proc`, and sets the scheduling of a thread and the limits of a process.

use std::{fs, io};

use rustix::process::Pid;

/// Reads a file by its path below `/proc`. The fallback fails.
pub fn read_proc(path: &str) -> io::Result<String> {
    if !crate::uses_linux_calls() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    fs::read_to_string(format!("/proc/{path}"))
}

/// Changes with every reboot. `None` if the system does not tell.
pub fn boot_id() -> Option<String> {
    read_proc("sys/kernel/random/boot_id").ok()
}

/// The number of open descriptors, if the system lists them.
pub fn open_descriptors() -> Option<u64> {
    let listed = fs::read_dir(if crate::uses_linux_calls() { "/proc/self/fd" } else { "/dev/fd" }).ok()?.count();
    // Exclude the descriptor used to list the directory.
    Some(listed.saturating_sub(1) as u64)
}

/// Switches this thread to `SCHED_BATCH`, unless the operator has set a niceness or scheduling policy. The fallback
/// does nothing.
pub fn use_batch_scheduling() {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        use thread_priority::NormalThreadSchedulePolicy::{Batch, Other};
        use thread_priority::ThreadSchedulePolicy::Normal;
        use thread_priority::{
            ThreadPriority, set_thread_priority_and_policy, thread_native_id, thread_schedule_policy,
        };

        if rustix::process::getpriority_process(None) == Ok(0) && thread_schedule_policy() == Ok(Normal(Other)) {
            // Keep niceness 0. A sandbox may deny the call, which only affects performance.
            let _best_effort =
                set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Os(<_>::default()), Normal(Batch));
        }
    }
}

/// Keeps the memory of this process and of its children out of core dumps, because it holds keys and passwords.
pub fn disable_core_dumps() {
    use rustix::process::{Resource, Rlimit, setrlimit};
    // Lowering a limit cannot fail.
    let _infallible = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    if crate::uses_linux_calls() {
        // Linux ignores the limit if it pipes dumps to a collector. This filter leaves all memory out of them.
        let _absent_without_proc = fs::write("/proc/self/coredump_filter", "0");
    }
}

/// Limits the heap of a running child. The fallback sets no limit.
pub fn limit_memory(child: Pid, bytes: u64) {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        use rustix::process::{Resource, Rlimit, prlimit};
        // This fails only if the process has exited, or has a lower limit already.
        let _ignored = prlimit(Some(child), Resource::Data, Rlimit { current: Some(bytes), maximum: Some(bytes) });
    }
}
