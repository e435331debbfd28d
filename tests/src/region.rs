//! One node of a test cluster: its process, files and addresses.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::admin::{Admin, NodeStatus};
use crate::binaries::binaries;
use crate::heap;
use crate::layout::Member;
use crate::process::Process;

/// Long enough for a healthy node on a busy machine.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

/// The protocol that clients use to reach a registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpTransport {
    /// Plain HTTP/1.1.
    #[default]
    Plain,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 over TLS.
    Http2,
}

/// A node. It is a whole region, unless the cluster's layout gives it siblings.
#[derive(Debug)]
pub struct Region {
    /// The name of `member`.
    pub name: &'static str,
    pub member: Member,
    /// Address of the registry listener.
    pub http: SocketAddr,
    pub transport: HttpTransport,
    /// Address of the peer listener.
    pub peer: SocketAddr,
    /// Address of the metrics listener.
    pub operator: SocketAddr,
    /// The node id, or 0 before `init` or `join`.
    pub node: u64,
    /// The `name:secret` of a robot with full permissions, if authentication is required.
    pub login: Option<String>,
    pub(crate) counts_heap: bool,
    pub(crate) directory: PathBuf,
    pub(crate) process: Option<Process>,
}

impl Region {
    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Panics if the region is not running.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the region runs")
    }

    /// Panics if the region is not running.
    pub fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the region runs")
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Path of the log file, which is appended to across restarts.
    pub fn log(&self) -> PathBuf {
        self.directory.join("node.log")
    }

    pub fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Starts the node with additional environment variables.
    pub fn start_with(&mut self, variables: &[(&str, &str)]) {
        self.start_binary(&binaries().node, variables);
    }

    /// Like [`Region::start_with`], with another `longshore-node`.
    pub fn start_binary(&mut self, node: &Path, variables: &[(&str, &str)]) {
        assert!(self.process.is_none(), "{} is already running", self.name);
        let config = self.directory.join("node.toml");
        let mut variables = variables.to_vec();
        variables.extend(self.counts_heap.then_some((heap::VARIABLE, "1")));
        self.process = Some(Process::start_with(node, &config, &self.log(), &variables));
    }

    /// The registry address with scheme and credentials, in the form that [`crate::client::Client::new`] takes.
    pub fn registry(&self) -> String {
        let login = self.login.as_ref().map(|login| format!("{login}@")).unwrap_or_default();
        let scheme = match self.transport {
            HttpTransport::Plain => "",
            HttpTransport::Https => "https://",
            HttpTransport::Http2 => "h2://",
        };
        format!("{scheme}{login}{}", self.http)
    }

    /// The admin endpoint: the local socket, which needs no credentials, or the peer listener before bootstrap.
    pub fn endpoint(&self) -> String {
        let socket = self.data().join("admin.sock");
        if socket.exists() { format!("unix:{}", socket.display()) } else { self.peer.to_string() }
    }

    /// Connects to the admin API.
    pub async fn admin(&self) -> Result<Admin, String> {
        Ok(Admin::connect(&self.endpoint()).await?.with_status_timeout(STATUS_TIMEOUT))
    }

    pub async fn status(&self) -> Result<NodeStatus, String> {
        self.admin().await?.node_status().await
    }

    /// The files in the data directory whose path contains `part`, largest first.
    pub fn files(&self, part: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut pending = vec![self.data()];
        while let Some(folder) = pending.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.is_dir() {
                    pending.push(path);
                } else if path.to_string_lossy().contains(part) {
                    found.push((entry.metadata().map_or(0, |metadata| metadata.len()), path));
                }
            }
        }
        found.sort_by(|left, right| right.cmp(left));
        found.into_iter().map(|(_, path)| path).collect()
    }
}
