//! Copies images between loopback registries with crane and skopeo.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use test_support::skip::{Requirement, skip};

use crate::binaries::target_directory;
use crate::environment::isolate;

#[derive(Debug)]
pub enum RealClient {
    Crane(PathBuf),
    Skopeo(PathBuf),
}

/// Looks where `tests/clients/install` puts programs, and in `PATH`.
fn find_or_skip(name: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let folders = [target_directory().join("clients/bin")].into_iter().chain(std::env::split_paths(&paths));
    let program = folders.map(|folder| folder.join(name)).find(|file| file.is_file());
    if program.is_none() {
        skip(Requirement::Clients, &format!("{name} was not found: run .ci/install-tools"));
    }
    program
}

impl RealClient {
    /// Reports each missing client as skipped.
    pub fn installed() -> Vec<RealClient> {
        let crane = find_or_skip("crane").map(RealClient::Crane);
        crane.into_iter().chain(find_or_skip("skopeo").map(RealClient::Skopeo)).collect()
    }

    /// Copies all platforms, in one attempt. Both images are `HOST:PORT/REPOSITORY:TAG`.
    pub async fn copy(&self, from: &str, to: &str) {
        let (RealClient::Crane(program) | RealClient::Skopeo(program)) = self;
        let home = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new(program);
        isolate(command.env_clear()).env("HOME", home.path()).env("XDG_RUNTIME_DIR", home.path());
        match self {
            RealClient::Crane(_) => command.args(["copy", "--insecure", from, to]),
            RealClient::Skopeo(_) => command
                .args(["--insecure-policy", "copy", "--all", "--preserve-digests"])
                .args(["--src-tls-verify=false", "--dest-tls-verify=false"])
                .args([from, to].map(|image| format!("docker://{image}"))),
        };
        let output = tokio::process::Command::from(command).stdin(Stdio::null()).kill_on_drop(true).output().await;
        let output = output.expect("the client starts");
        assert!(output.status.success(), "{self:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
