//! Validates the description of a new region, and derives the commands that add it.

use std::net::SocketAddr;

use api::CliCommand;
use domain::RegionName;
use health::cluster::Node;

use crate::ui;

const HOST_BYTES_MAX: usize = 253;
/// The distance between the default peer port and the default registry port.
const REGISTRY_PORT_OFFSET: u16 = 2000;

pub(super) struct Plan {
    name: RegionName,
    address: String,
    location: Option<(f64, f64)>,
    is_witness: bool,
}

pub(super) struct Step {
    pub(super) title: &'static str,
    pub(super) explanation: String,
    pub(super) command: String,
}

impl Plan {
    pub(super) fn parse(name: &str, address: &str, location: &str, is_witness: bool) -> Result<Plan, String> {
        let name = RegionName::parse(name).map_err(|error| ui::sentence(&error.to_string()))?;
        if !is_peer_address(address) {
            return Err("The peer address is invalid. Enter a host and a port, such as `10.4.0.4:7000`.".to_owned());
        }
        let invalid = "The location is invalid. Enter latitude and longitude in degrees, such as `-33.87,151.21`.";
        let location = match location {
            "" => health::places::locate(name.as_str()),
            text => Some(parse_location(text).ok_or(invalid)?),
        };
        Ok(Plan { name, address: address.to_owned(), location, is_witness })
    }

    /// `peer` is a reachable node of the cluster.
    pub(super) fn steps(&self, peer: &Node) -> Vec<Step> {
        // In a cluster with a DNS name, `join` sets the machine up.
        let machine = self.address.parse::<SocketAddr>().ok().filter(|address| {
            !peer.dns_name.is_empty() && !peer.insecure && !address.ip().is_loopback() && address.port() == 7000
        });
        let mut steps = Vec::from_iter(machine.is_none().then(|| self.start_step(peer)));
        // Without mTLS there are no tokens.
        let token_file = (!peer.insecure).then(|| format!("{}.token", self.name));
        if let Some(file) = &token_file {
            let create = CliCommand::new("token create --join").option("--region", &self.name);
            steps.push(Step {
                title: "Create a join token",
                explanation: "Run this as an owner of the cluster. The token works once, within an hour.".to_owned(),
                command: create
                    .option("--output", file)
                    .option("--endpoint", &peer.peer_address)
                    .flag("--quiet")
                    .to_string(),
            });
        }
        let join = CliCommand::new("join")
            .arg(&peer.peer_address)
            .options("--node", machine.is_none().then_some(&self.address))
            .options("--public-address", machine.map(|address| address.ip()))
            .option("--region", &self.name)
            .options("--location", self.location.map(|(latitude, longitude)| format!("{latitude},{longitude}")))
            .flag_if(self.is_witness, "--witness")
            .options("--token-file", &token_file);
        let token = token_file.map(|file| format!(" Copy `{file}` there first. It is sent to `{}`.", self.address));
        let action = if machine.is_some() { "Install Longshore and run this as root" } else { "Run this" };
        let explanation = format!("{action} on the new node's machine.{}", token.unwrap_or_default());
        steps.push(Step { title: "Join the cluster", explanation, command: join.to_string() });
        steps
    }

    fn start_step(&self, peer: &Node) -> Step {
        let (title, Plan { name, address, .. }) = ("Start the node", self);
        let Some(local) = address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_loopback()) else {
            let explanation = format!(
                "Install Longshore on the new machine, and copy the `node.toml` of {}. Adapt its addresses, \
                 location, certificate and storage, so that peers reach the node at `{address}`.",
                health::cluster::member_name(&peer.region, &peer.member)
            );
            return Step { title, explanation, command: "longshore-node --config node.toml".to_owned() };
        };
        let registry = SocketAddr::new(local.ip(), local.port().saturating_sub(REGISTRY_PORT_OFFSET));
        let settings = [
            ("PEER_LISTEN", address.clone()),
            ("HTTP_LISTEN", registry.to_string()),
            ("METRICS_LISTEN", "127.0.0.1:0".to_owned()),
            ("STORAGE_DATA", format!("{name}/data")),
            ("STORAGE_BLOBS", format!("{name}/blobs")),
            ("RAFT_PROFILE", peer.profile.clone()),
        ];
        let settings = settings.into_iter().chain(peer.insecure.then(|| ("PEER_INSECURE", "true".to_owned())));
        let variables: Vec<_> =
            settings.map(|(key, value)| format!("LONGSHORE_{key}={}", ui::shell([value]))).collect();
        let explanation = "This is a loopback address, so run the node in a terminal on the cluster's machine.".into();
        Step { title, explanation, command: format!("{} longshore-node", variables.join(" ")) }
    }
}

fn is_peer_address(text: &str) -> bool {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return address.port() != 0 && !address.ip().is_unspecified();
    }
    text.split_once(':').is_some_and(|(host, port)| {
        (1..=HOST_BYTES_MAX).contains(&host.len())
            && host.chars().all(|char| char.is_ascii_alphanumeric() || "-._".contains(char))
            && port.parse::<std::num::NonZeroU16>().is_ok()
    })
}

fn parse_location(text: &str) -> Option<(f64, f64)> {
    let (latitude, longitude) = text.split_once(',')?;
    let degrees = |text: &str, max: f64| text.trim().parse::<f64>().ok().filter(|value| value.abs() <= max);
    degrees(latitude, 90.0).zip(degrees(longitude, 180.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_input_gives_no_commands() {
        assert!(Plan::parse("oslo", "[::1]:7000", "-59.9, 10.8", false).is_ok());
        assert!(Plan::parse("$(id)", "[::1]:7000", "", false).is_err());
        for address in ["", "example.com", "0.0.0.0:7000", "example.com:0", "a;b:7000"] {
            assert!(Plan::parse("oslo", address, "", false).is_err(), "{address}");
        }
        for location in ["59", "91,0", "NaN,0", "0,inf"] {
            assert!(Plan::parse("oslo", "example.com:7000", location, false).is_err(), "{location}");
        }
    }

    #[test]
    fn cluster_without_mtls_needs_no_token() {
        let peer = health::wire::node_from_wire(Default::default());
        let peer = Node { insecure: true, peer_address: "example.com:7000".to_owned(), ..peer };
        let steps = Plan::parse("third", "third.example.com:7000", "", true).unwrap().steps(&peer);
        let join = "cluster-cli join example.com:7000 --node third.example.com:7000 --region third --witness";
        assert_eq!(steps[1].command, join);
    }
}
