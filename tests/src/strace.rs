//! Attaches strace to a running node, to observe system calls or inject errors into them.

use std::fs;
use std::process::{Child, Command, Stdio};

use crate::cluster::{Region, WAIT_TIMEOUT};
use crate::wait;

/// A running strace, which detaches on drop.
#[derive(Debug)]
pub struct Strace {
    child: Child,
}

impl Strace {
    /// Attaches to every thread of a region's node. Fails with a reason if this machine cannot trace it.
    pub async fn attach(region: &Region, arguments: &[&str]) -> Result<Strace, String> {
        let id = region.process().id();
        let child = Command::new("strace")
            .args(["-f", "-p", &id.to_string()])
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|_| "strace is not installed".to_owned())?;
        let mut strace = Strace { child };
        let tracer_id = strace.child.id();
        let attached = wait::until("strace to attach to every thread", WAIT_TIMEOUT, || {
            let has_exited = strace.child.try_wait().expect("the child can be polled").is_some();
            async move {
                if has_exited {
                    return Ok(false);
                }
                let tasks = fs::read_dir(format!("/proc/{id}/task")).map_err(|error| error.to_string())?;
                let traced = |task: fs::DirEntry| {
                    let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
                    status.lines().any(|line| line == format!("TracerPid:\t{tracer_id}"))
                };
                if tasks.flatten().all(traced) { Ok(true) } else { Err("some threads are not traced".to_owned()) }
            }
        })
        .await;
        if attached { Ok(strace) } else { Err("strace is not permitted to attach on this machine".to_owned()) }
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        let id = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(id, rustix::process::Signal::INT).ok();
        self.child.wait().ok();
    }
}
