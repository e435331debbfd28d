//! Network namespaces: one for the harness and its clients, and one for each node.
//!
//! ```text
//! harness ── veth 10.90.n.0/30, no faults ── node n ── TUN `wan` 10.91.0.n ── simulated network
//! ```

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use tun_rs::{DeviceBuilder, SyncDevice};

use super::cleanup::{CleanupGuard, CleanupLog, Resource};
use crate::tool;

/// The address at which every node reaches the harness, over its client link.
pub(crate) const HARNESS_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);
/// Set once the harness runs in its own network namespace.
const IN_NAMESPACE_VARIABLE: &str = "LONGSHORE_JEPSEN_AT_HOME";

/// Re-executes this program in a private network namespace, unless it is already in one. This isolates a run from the
/// host's network and from other runs.
pub(super) fn enter_private_namespace() -> Result<(), String> {
    if std::env::var_os(IN_NAMESPACE_VARIABLE).is_none() {
        // After `exec`, a failure of `unshare` would end the process with 1, which means that an invariant is broken.
        tool::run("unshare", ["--net", "true"])?;
        let executable = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut command = Command::new("unshare");
        command.arg("--net").arg(executable).args(std::env::args_os().skip(1)).env(IN_NAMESPACE_VARIABLE, "1");
        // Without `CARGO`, the new process uses the binaries that were just built.
        let error = command.env_remove("CARGO").exec();
        return Err(format!("unshare: {error}"));
    }
    tool::run_with_input("ip", ["-batch", "-"], &format!("link set lo up\naddr replace {HARNESS_ADDRESS}/32 dev lo\n"))
        .map(drop)
}

/// The network namespace of a node.
#[derive(Debug)]
pub(super) struct Namespace {
    name: String,
    _cleanup: CleanupGuard,
}

impl Namespace {
    /// Creates the namespace and its client link.
    pub(super) fn create(cleanup_log: &CleanupLog, member: &str, number: u8) -> Result<Namespace, String> {
        let name = format!("longshore-{}-{member}", std::process::id());
        let cleanup = cleanup_log.register(Resource::Namespace(name.clone()))?;
        tool::run("ip", ["netns", "add", &name])?;
        let harness_side = format!("node{number}");
        // The previous run's namespace and link can linger until its killed processes have been scheduled. Usually
        // there is nothing to delete.
        tool::run("ip", ["link", "del", &harness_side]).ok();
        let add_veth = ["link", "add", &harness_side, "type", "veth", "peer", "name", "clients", "netns", &name];
        tool::retry(|| tool::run("ip", add_veth).map(drop))?;
        let harness_side =
            format!("addr add {}/30 dev node{number}\nlink set node{number} up\n", harness_address(number));
        tool::run_with_input("ip", ["-batch", "-"], &harness_side)?;
        let namespace = Namespace { name, _cleanup: cleanup };
        let client_address = client_address(number);
        namespace.ip(&format!("link set lo up\naddr add {client_address}/30 dev clients\nlink set clients up\n"))?;
        namespace.ip(&format!("route add {HARNESS_ADDRESS}/32 via {}\n", harness_address(number)))?;
        Ok(namespace)
    }

    fn ip(&self, commands: &str) -> Result<(), String> {
        tool::run_with_input("ip", ["-n", &self.name, "-batch", "-"], commands).map(drop)
    }

    /// Gives the namespace the socket buffers of Debian and Ubuntu, whatever this machine has. `congestion_control` is
    /// the argument of `ip route`: `cubic`, or `lock cubic` for a host on which programs can select nothing else.
    pub(super) fn set_tcp_defaults(&self, congestion_control: &str) -> Result<(), String> {
        let settings = ["tcp_rmem=4096 131072 6291456", "tcp_wmem=4096 16384 4194304", "tcp_no_metrics_save=1"];
        for setting in settings {
            tool::run("ip", ["netns", "exec", &self.name, "sysctl", &format!("net.ipv4.{setting}")])?;
        }
        self.ip(&format!("route replace {}/24 dev wan congctl {congestion_control}\n", wan_address(0)))
    }

    /// The command prefix that runs a program in this namespace.
    pub(super) fn prefix(&self) -> String {
        format!("nsenter --net=/run/netns/{}", self.name)
    }

    /// Creates the node's `wan` interface and returns the harness's end of it.
    pub(super) fn attach_wan(&self, number: u8) -> Result<SyncDevice, String> {
        let failed = |error: std::io::Error| format!("TUN device: {error}");
        let name = format!("wan{number}");
        let device = DeviceBuilder::new().name(&name).offload(true).build_sync().map_err(failed)?;
        // The file descriptor stays valid after the device moves to another namespace.
        tool::run("ip", ["link", "set", &name, "netns", &self.name])?;
        let address = wan_address(number);
        self.ip(&format!(
            "link set {name} name wan mtu 1500 txqueuelen 5000\n\
             addr add {address}/24 dev wan\nlink set wan up\n"
        ))?;
        Ok(device)
    }
}

/// Where clients reach node `number`.
pub(super) fn client_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 90, number, 2)
}

/// Where node `number` reaches the harness.
pub(super) fn harness_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 90, number, 1)
}

/// Where other nodes reach node `number`.
pub(super) fn wan_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 91, 0, number)
}
