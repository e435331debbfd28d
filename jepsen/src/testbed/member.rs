//! One member of the testbed: a node with its own network namespace and disks.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use domain::injected::Bug;
use tests::admin::{Admin, NodeStatus};
use tests::binaries::{binaries, node_with_injected_bugs};
use tests::config;
use tests::process::Process;
use tokio::sync::Mutex;
use tun_rs::SyncDevice;

use super::cgroup::Cgroup;
use super::cleanup::CleanupLog;
use super::clock::FakeClock;
use super::namespace::{Namespace, client_address, wan_address};
use super::volume::Volume;
use crate::layout::Identity;

const HTTP_PORT: u16 = 5000;
const DNS_PORT: u16 = 53;
const PEER_PORT: u16 = 7000;
const STATUS_TIMEOUT: Duration = Duration::from_millis(700);

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: &'static str,
    /// What its node joins as.
    pub(crate) identity: Identity,
    /// The registry address on the client link, which network faults do not affect.
    pub(crate) http: SocketAddr,
    /// The admin socket. It is outside the node's volumes, so disk faults do not affect it.
    socket: PathBuf,
    /// The peer listener's address on the simulated network.
    pub(crate) peer: SocketAddr,
    /// A fault holds this lock while it controls the node. The supervisor keeps unlocked nodes running.
    pub(crate) node: Mutex<Node>,
    /// Set once a fault has corrupted a metadata file.
    pub(crate) has_corrupt_metadata: AtomicBool,
    namespace: Namespace,
    clock: FakeClock,
    program: PathBuf,
    config: PathBuf,
    log: PathBuf,
}

/// A member's process, disks and cgroups.
#[derive(Debug)]
pub(crate) struct Node {
    /// `None` while the node is down.
    pub(crate) process: Option<Process>,
    /// The node id, or 0 before it joins.
    pub(crate) id: u64,
    /// Disk of identity, log and state.
    pub(crate) log: Volume,
    /// Disk of blobs.
    pub(crate) blobs: Volume,
    pub(crate) cpu_cgroup: Cgroup,
    pub(crate) io_cgroup: Cgroup,
}

impl Node {
    /// Sends SIGKILL if the node is running.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }
}

/// Settings shared by all nodes of a run.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings<'a> {
    /// `auto`, `lan` or `wan`.
    pub(crate) profile: &'a str,
    /// Preloads libfaketime, so that clocks can be skewed.
    pub(crate) has_fake_clock: bool,
    /// The clocks of this many members, from the first, run fast.
    pub(crate) fast_clocks: usize,
    /// The nodes serve DNS for the registry's name.
    pub(crate) has_dns: bool,
    /// `section.key` and TOML value.
    pub(crate) settings: &'a [(&'a str, &'a str)],
    pub(crate) injected_bug: Option<Bug>,
    /// Directory of the disk images, deleted after the run.
    pub(crate) images: &'a Path,
    /// Directory of the logs, kept after the run.
    pub(crate) folder: &'a Path,
}

impl Member {
    /// Creates member `number`, counted from 1. Also returns its TUN device for the simulated network.
    pub(crate) fn create(
        cleanup_log: &CleanupLog,
        identity: Identity,
        number: u8,
        common: &NodeSettings<'_>,
    ) -> Result<(Member, SyncDevice), String> {
        let name = identity.name;
        let images = common.images.join(name);
        fs::create_dir_all(&images).map_err(|error| format!("{}: {error}", images.display()))?;
        let log = Volume::create(cleanup_log, &images, "log")?;
        let blobs = Volume::create(cleanup_log, &images, "blobs")?;
        let cpu_cgroup = Cgroup::create(cleanup_log, "cpu", name);
        let io_cgroup = Cgroup::create(cleanup_log, "blkio", name);
        let namespace = Namespace::create(cleanup_log, name, number)?;
        let device = namespace.attach_wan(number)?;
        let clock = if usize::from(number) <= common.fast_clocks {
            FakeClock::Fast
        } else if common.has_fake_clock {
            FakeClock::Adjustable(images.join("clock"))
        } else {
            FakeClock::Real
        };
        let member = Member {
            name,
            identity,
            program: write_start_script(&images, &namespace, &clock, common.injected_bug)?,
            clock,
            http: SocketAddr::new(IpAddr::V4(client_address(number)), HTTP_PORT),
            socket: images.join("admin.sock"),
            peer: SocketAddr::new(IpAddr::V4(wan_address(number)), PEER_PORT),
            node: Mutex::new(Node { process: None, id: 0, log, blobs, cpu_cgroup, io_cgroup }),
            has_corrupt_metadata: AtomicBool::new(false),
            namespace,
            config: common.folder.join(format!("{name}.toml")),
            log: common.folder.join(format!("{name}.log")),
        };
        // The checks read the log, so it must hold nothing of an earlier run in the same folder.
        fs::write(&member.log, "").map_err(|error| format!("{}: {error}", member.log.display()))?;
        Ok((member, device))
    }

    /// Writes the node's configuration file, with member-specific `overrides`.
    pub(crate) fn configure(&mut self, common: &NodeSettings<'_>, overrides: &[(&str, String)]) -> Result<(), String> {
        let node = self.node.get_mut();
        let listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PEER_PORT);
        let mut settings = config::base(self.http, listen, &node.log.data(), common.profile);
        settings.set("peer.address", config::quoted(self.peer));
        settings.set("peer.socket", config::quoted(self.socket.display()));
        settings.set("http.plain", "true");
        settings.set("storage.blobs", config::quoted(node.blobs.data().display()));
        if common.has_dns {
            // Health probes between members must cross the simulated network, so that partitions affect them.
            settings.set("http.listen", config::quoted(SocketAddr::new(listen.ip(), HTTP_PORT)));
            settings.set("http.public_url", config::quoted(format!("http://{}", self.http)));
            settings.set("dns.listen", config::quoted(self.name_server()));
            settings.set("dns.addresses", format!("[{}]", config::quoted(self.peer.ip())));
        }
        for (key, value) in common.settings {
            settings.set(key, *value);
        }
        for (key, value) in overrides {
            settings.set(key, value.clone());
        }
        fs::write(&self.config, settings.render()).map_err(|error| format!("{}: {error}", self.config.display()))
    }

    /// Starts the node unless it is running.
    pub(crate) fn start(&self, node: &mut Node) -> Result<(), String> {
        if node.process.is_none() {
            let process = Process::start(&self.program, &self.config, &self.log);
            node.cpu_cgroup.add_process(process.id());
            node.io_cgroup.add_process(process.id());
            node.process = Some(process);
        }
        Ok(())
    }

    /// See [`Namespace::set_tcp_defaults`].
    pub(crate) fn set_tcp_defaults(&self, congestion_control: &str) -> Result<(), String> {
        self.namespace.set_tcp_defaults(congestion_control)
    }

    /// The command prefix that runs a program on this member's host.
    pub(crate) fn command_prefix(&self) -> String {
        self.namespace.prefix()
    }

    /// Runs the node through a wrapper program from its next start on.
    pub(crate) fn wrap_start(&self, wrapper: &Path) -> std::io::Result<()> {
        let script = fs::read_to_string(&self.program)?;
        fs::write(&self.program, script.replace("exec ", &format!("exec sh {} ", wrapper.display())))
    }

    /// Skews the node's wall clock. Fails if libfaketime is unavailable.
    pub(crate) fn set_clock(&self, ahead_s: i64) -> Result<(), String> {
        self.clock.set(ahead_s)
    }

    /// The peer listener's address on the client link, which network faults do not affect.
    pub(crate) fn direct_peer_address(&self) -> String {
        SocketAddr::new(self.http.ip(), PEER_PORT).to_string()
    }

    /// The DNS server's address on the client link.
    pub(crate) fn name_server(&self) -> SocketAddr {
        SocketAddr::new(self.http.ip(), DNS_PORT)
    }

    /// The admin API endpoint.
    pub(crate) fn endpoint(&self) -> String {
        format!("unix:{}", self.socket.display())
    }

    /// Connects to the admin API.
    pub(crate) async fn admin(&self) -> Result<Admin, String> {
        Admin::connect(&self.endpoint()).await
    }

    /// Asks this member's node to remove `leaving`, and waits for completion.
    pub(crate) async fn decommission(&self, leaving: &Member) -> Result<(), String> {
        let mut admin = self.admin().await?;
        if leaving.name == leaving.identity.region {
            admin.leave(leaving.name).await
        } else {
            admin.leave_member(leaving.identity).await
        }
    }

    /// Queries the node's status with a short timeout.
    pub(crate) async fn status(&self) -> Result<NodeStatus, String> {
        let request = async { self.admin().await?.node_status().await };
        tokio::time::timeout(STATUS_TIMEOUT, request)
            .await
            .unwrap_or_else(|_| Err(format!("status request to {} timed out", self.name)))
    }

    /// Succeeds if the node has joined and has a quorum.
    pub(crate) async fn check_recovered(&self) -> Result<(), String> {
        let status = self.status().await?;
        if status.is_member && status.has_quorum { Ok(()) } else { Err("the node has no quorum".to_owned()) }
    }

    /// Succeeds if the node has applied `index`.
    pub(crate) async fn has_applied(&self, index: u64) -> Result<(), String> {
        let applied = self.status().await?.applied;
        if applied >= index { Ok(()) } else { Err(format!("{} is at {applied} of {index}", self.name)) }
    }

    /// The JSON log lines of its node whose `code` field is one of `codes`.
    pub(crate) fn log_events(&self, codes: &[&str]) -> Vec<serde_json::Value> {
        let log = fs::read(&self.log).unwrap_or_default();
        events_with_code(&String::from_utf8_lossy(&log), codes)
    }

    /// Path of the configuration file.
    pub(crate) fn config(&self) -> &Path {
        &self.config
    }

    /// Path of the node's log file.
    pub(crate) fn log(&self) -> &Path {
        &self.log
    }
}

fn events_with_code(log: &str, codes: &[&str]) -> Vec<serde_json::Value> {
    // Logs are long, so only lines that can match are parsed.
    let candidates = log.lines().filter(|line| codes.iter().any(|code| line.contains(code)));
    let events = candidates.filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    events.filter(|event| codes.iter().any(|code| event["code"] == *code)).collect()
}

/// Writes the script that starts a node in its namespace, with its fake clock and injected bug.
fn write_start_script(
    folder: &Path,
    namespace: &Namespace,
    clock: &FakeClock,
    injected_bug: Option<Bug>,
) -> Result<PathBuf, String> {
    let path = folder.join("start");
    let (node, bug) = match injected_bug {
        Some(bug) => (node_with_injected_bugs(), format!("export LONGSHORE_PLANTED={bug}\n")),
        None => (binaries().node.as_path(), String::new()),
    };
    let (node, clock) = (node.display(), clock.exports()?);
    let text = format!("#!/bin/sh\n{bug}{clock}exec {} {node} \"$@\"\n", namespace.prefix());
    let write = || {
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))
    };
    write().map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

#[cfg(test)]
mod test {
    use super::events_with_code;

    #[test]
    fn log_events_match_by_code_not_by_message() {
        let log = r#"{"code":"copies_missing","message":"any wording","missing":3}
{"code":"other","message":"copies_missing"}
copies_missing"#;
        let events = events_with_code(log, &["copies_missing"]);
        assert_eq!(events.iter().map(|event| &event["missing"]).collect::<Vec<_>>(), [3]);
    }
}
