//! Gives the members and their bucket host names, and serves those from two name servers that can misbehave.
//!
//! The name `ip-10-91-0-2.test` has the address 10.91.0.2.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;
use tests::binaries::binaries;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::testbed::{HARNESS_ADDRESS, Member};
use crate::tool;

const HEADER_BYTES: usize = 12;
const TYPE_A: u8 = 1;

#[derive(Default)]
pub(super) struct Faults {
    pub(super) is_first_server_silent: AtomicBool,
    /// Names have IPv6 addresses too. The simulated network drops all IPv6 packets.
    pub(super) has_ipv6: AtomicBool,
}

pub(super) struct Names {
    pub(super) faults: Arc<Faults>,
    directory: TempDir,
    servers: JoinSet<io::Result<()>>,
}

fn name(address: IpAddr) -> String {
    format!("ip-{}.test", address.to_string().replace('.', "-"))
}

impl Names {
    /// Call this before the nodes start.
    pub(super) async fn start(members: &[Member]) -> io::Result<Names> {
        let mut names = Names { faults: Arc::default(), directory: tempfile::tempdir()?, servers: JoinSet::new() };
        names.servers.spawn(serve(UdpSocket::bind((HARNESS_ADDRESS, 53)).await?, names.faults.clone(), false));
        for (number, member) in (1..).zip(members) {
            let gateway = IpAddr::from([10, 90, number, 1]);
            names.servers.spawn(serve(UdpSocket::bind((gateway, 53)).await?, names.faults.clone(), true));
            let wrapper = names.directory.path().join(member.name);
            let servers = wrapper.with_extension("conf");
            std::fs::write(&servers, format!("nameserver {gateway}\nnameserver {HARNESS_ADDRESS}\n"))?;
            // Tests usually turn DNS off. Here, queries can reach only these two servers.
            let mount = format!("mount --bind {} /etc/resolv.conf && unset RES_OPTIONS", servers.display());
            std::fs::write(&wrapper, format!("exec unshare --mount sh -c '{mount} && exec \"$@\"' - \"$@\"\n"))?;
            member.wrap_start(&wrapper)?;
            let mut config = std::fs::read_to_string(member.config())?;
            for address in [member.peer.ip(), gateway] {
                config = config.replace(&format!("{address}:"), &format!("{}:", name(address)));
            }
            std::fs::write(member.config(), config)?;
            let add = format!("{} ip address add 2001:db8::{number}/64 dev wan nodad", member.command_prefix());
            tool::run("sh", ["-c", &add]).map_err(io::Error::other)?;
        }
        Ok(names)
    }

    /// Runs the CLI on one member's host against another's name. Without a login, it gets as far as the handshake.
    pub(super) async fn check_cli(&self, from: &Member, to: &Member) -> Result<(), String> {
        let mut cli = tokio::process::Command::new("sh");
        tests::environment::isolate(cli.as_std_mut());
        cli.arg(self.directory.path().join(from.name)).args(from.command_prefix().split(' ')).arg(&binaries().cli);
        cli.args(["status", "--endpoint", &format!("{}:{}", name(to.peer.ip()), to.peer.port())]);
        let output =
            cli.env("LONGSHORE_HOME", self.directory.path()).output().await.map_err(|error| error.to_string())?;
        let errors = String::from_utf8_lossy(&output.stderr);
        if errors.contains("not logged in") { Ok(()) } else { Err(format!("the CLI did not connect: {errors}")) }
    }
}

async fn serve(socket: UdpSocket, faults: Arc<Faults>, is_first: bool) -> io::Result<()> {
    let mut query = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut query).await?;
        let is_silent = is_first && faults.is_first_server_silent.load(Ordering::Relaxed);
        if let Some(response) = answer(&query[..length], faults.has_ipv6.load(Ordering::Relaxed)).filter(|_| !is_silent)
        {
            socket.send_to(&response, client).await?;
        }
    }
}

/// The query has one question and nothing after it. Source: RFC 1035 §4.1.
fn answer(query: &[u8], has_ipv6: bool) -> Option<Vec<u8>> {
    let (length, name) = query.get(HEADER_BYTES..)?.split_first()?;
    let label = str::from_utf8(name.get(..usize::from(*length))?).ok()?;
    let kind = query[query.len() - 3];
    let data = match label.trim_start_matches("ip-").replace('-', ".").parse::<Ipv4Addr>() {
        Ok(address) if kind == TYPE_A => address.octets().to_vec(),
        Ok(address) if has_ipv6 => {
            Ipv6Addr::from_bits(0x2001_0db8 << 96 | u128::from(address.to_bits())).octets().to_vec()
        }
        _ => Vec::new(),
    };
    let mut response = query.to_vec();
    response[2..4].copy_from_slice(&[0x81, 0x80]);
    if !data.is_empty() {
        response[7] = 1;
        response.extend([0xc0, HEADER_BYTES as u8, 0, kind, 0, 1, 0, 0, 0, 0, 0, data.len() as u8]);
        response.extend(data);
    }
    Some(response)
}
