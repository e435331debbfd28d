//! `init`: creates a cluster on its first node.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use clap::Args;
use domain::{Coordinates, Durability};
use health::cluster::describe_member;
use proto::admin::{InitRequest, InitResponse, NodeStatusRequest, Place as WireCoordinates};

use super::members::NewMemberArgs;
use super::setup::first::FirstMachine;
use super::token::NODE_ADVICE;
use crate::client::wire::node_from_wire;
use crate::client::{call_uninitialized_node, connect, membership};
use crate::cluster::{Node, short_cluster_id};
use crate::output::{errln, outln, print_json, shell_word};
use crate::value_parsers::{coordinates, durability, host_port};
use crate::{Client, ConfigDirectory, Exit, Failure, Output, STATUS};

/// The first peer address of `cluster-cli dev`, and a node's default `peer.listen`.
const LOCAL_NODES: [&str; 2] = ["127.0.0.1:7001", "127.0.0.1:7000"];
const DEFAULT_PEER_PORT: u16 = 7000;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli init --region paris --name registry.example.com --acme --agree-terms
  cluster-cli init --region paris --name registry.example.com --acme --agree-terms --backup s3://backups/longshore
  cluster-cli init --region paris --durability majority                  for a node that you have started
  cluster-cli init --region paris --member paris-1 --zone eu-west-3a     the first of several members

Run this command on the node's machine. You become the cluster's owner, and your key is stored in ~/.config/longshore.
With --name, run it as root. It then writes /etc/longshore/node.toml, starts the service, and creates the user admin.
The command is safe to repeat after a crash. Without --name, it exits with 4 if the node already belongs to a cluster.")]
pub(crate) struct Init {
    /// Peer address of the node. Default: the uninitialized node at 127.0.0.1:7000 or 127.0.0.1:7001
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    node: Option<String>,
    #[command(flatten)]
    new_member: NewMemberArgs,
    /// Latitude and longitude of the region in degrees. Default: region.location in the node's configuration
    #[arg(long, value_name = "LAT,LON", value_parser = coordinates, allow_hyphen_values = true)]
    location: Option<Coordinates>,
    /// Regions that must store a push before it is acknowledged: local, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = durability)]
    durability: Durability,
    /// Name of the first operator
    #[arg(long, value_name = "NAME", env = "USER", default_value = "owner")]
    operator: String,
    /// Turn authentication off: any client can pull, push and delete
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    setup: FirstMachine,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn init(options: Init) -> Result<(), Failure> {
    let Init { node, new_member, location, durability, operator, open, setup, output } = options;
    // Security control: login-required-by-default
    let create = async |node: &str| init_node(node, &new_member, location, durability, &operator, !open).await;
    if let Some(started) = setup.start(new_member.region.as_str()).await? {
        let is_repeated = started.begin()?;
        match create(started.peer_address()).await {
            Err(failure) if is_repeated && failure.exit == Exit::Refused => {}
            created => warn_if_keys_unencrypted(&created?),
        }
        return started.finish(&new_member, open, output).await;
    }
    let node = local_node(node, None).await;
    let new_node = create(&node).await?;
    warn_if_keys_unencrypted(&new_node);
    if output.json {
        return print_json(&new_node);
    }
    let name = short_cluster_id(&new_node.cluster);
    let region = describe_member(new_member.region.as_str(), new_member.name());
    outln!("cluster {name} initialized in {region} (node {} at {node}), durability {durability}", new_node.node);
    let advertised = &new_node.peer_address;
    if new_node.insecure {
        outln!("next: cluster-cli join {} --region region-2 --insecure", shell_word(advertised));
        outln!("run that on the new machine, with a region name of your choice");
        outln!("{NODE_ADVICE}");
    } else {
        // Behind NAT, this machine may not reach its own advertised address.
        let node = shell_word(&if node == *advertised { node } else { format!("{node},{advertised}") });
        outln!("your key is enrolled as the operator `{operator}` (role: own)");
        outln!("next: cluster-cli token create --join --endpoint {node}");
        if !open {
            outln!(
                "login is required for registry clients; add a user: cluster-cli user create NAME --endpoint {node}"
            );
        }
    }
    Ok(())
}

pub(crate) fn warn_if_keys_unencrypted(new_node: &Node) {
    if new_node.keys_in_clear {
        errln!(
            "warning: this node's keys are stored unencrypted; a copy of its disk gives full control of the cluster"
        );
        errln!("         to encrypt them, set peer.seal_key_file or peer.seal_key_command and restart the node");
    }
}

/// Returns the target of `init` or `join`: the explicit `--node`, or a node at a default port on loopback or on the
/// interface that leads to `member`.
pub(crate) async fn local_node(explicit: Option<String>, member: Option<&str>) -> String {
    if let Some(node) = explicit {
        return node;
    }
    let routed = tls::resolver::timeout(STATUS.deadline, async { source_address(member?).await }).await.ok().flatten();
    let routed = routed.filter(|ip| !ip.is_loopback()).map(|ip| SocketAddr::new(ip, DEFAULT_PEER_PORT).to_string());
    let on_loopback = find_node(LOCAL_NODES, is_uninitialized).await;
    match &routed {
        Some(routed) => find_node([on_loopback, routed], is_uninitialized).await.to_owned(),
        None => on_loopback.to_owned(),
    }
}

/// This machine's address on the route to an address of `member` that works. Connecting a UDP socket sends nothing.
async fn source_address(member: &str) -> Option<IpAddr> {
    let addresses = tls::resolver::lookup_authority(member).await.ok()?;
    let stream = tls::tcp::connect(addresses.clone(), STATUS.deadline / 2, None).await;
    let member = stream.and_then(|stream| stream.peer_addr()).ok().or(addresses.first().copied())?;
    let socket = UdpSocket::bind(if member.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(member).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
}

/// Returns the first uninitialized candidate. Falls back to the first that is listening, then to the last.
async fn find_node(candidates: [&str; 2], is_uninitialized: impl AsyncFn(&str) -> Option<bool>) -> &str {
    let mut listening = None;
    for endpoint in candidates {
        match is_uninitialized(endpoint).await {
            Some(true) => return endpoint,
            Some(false) => listening = listening.or(Some(endpoint)),
            None => {}
        }
    }
    listening.unwrap_or(candidates[1])
}

/// `None` if nothing listens at the endpoint.
async fn is_uninitialized(endpoint: &str) -> Option<bool> {
    let client = connect::connect_plaintext(endpoint).await.ok()?;
    let status = tls::resolver::timeout(STATUS.deadline, client.node_status(NodeStatusRequest {})).await;
    Some(matches!(status, Ok(Ok(status)) if status.node == 0))
}

/// Creates a cluster on an uninitialized node and stores it as the default for later commands.
pub(crate) async fn init_node(
    endpoint: &str,
    new_member: &NewMemberArgs,
    coordinates: Option<Coordinates>,
    durability: Durability,
    operator: &str,
    requires_login: bool,
) -> Result<Node, Failure> {
    let home = ConfigDirectory::find()?;
    let (region, new_member) = new_member.to_wire();
    let request = InitRequest {
        region,
        new_member,
        place: coordinates.map(coordinates_to_wire),
        durability: durability.to_string(),
        operator: operator.to_owned(),
        operator_key: home.load_or_create_key()?.id().as_bytes().to_vec().into(),
        requires_login,
    };
    let response = call_uninitialized_node(endpoint, request, Client::init).await?;
    let InitResponse { node, believed: membership, .. } = response;
    let initialized = node_from_wire(node.unwrap_or_default());
    membership::save_and_select_cluster(&home, &initialized.cluster, endpoint, membership)?;
    Ok(initialized)
}

pub(crate) fn coordinates_to_wire(coordinates: Coordinates) -> WireCoordinates {
    let Coordinates { latitude_micros, longitude_micros } = coordinates;
    WireCoordinates { latitude_micros, longitude_micros }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn default_addresses_include_example_config_address() {
        let example = include_str!("../../../config/node.example.toml");
        assert!(LOCAL_NODES.iter().any(|address| example.contains(&format!("listen = \"{address}\""))));
    }

    #[tokio::test]
    async fn node_is_found_at_either_address() {
        let is_uninitialized = async |endpoint: &str| (endpoint != "closed").then_some(endpoint == "new");
        for (candidates, expected) in [
            (["member", "closed"], "member"),
            (["closed", "member"], "member"),
            (["member", "new"], "new"),
            (["closed", "closed"], "closed"),
        ] {
            assert_eq!(find_node(candidates, is_uninitialized).await, expected);
        }
    }
}
