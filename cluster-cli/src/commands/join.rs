//! `join`: adds a node to a cluster and shows its progress.

mod watch;

use std::time::Duration;

use clap::Args;
use domain::{Coordinates, MemberName, Token};
use health::cluster::member_options;
use policy::RiskKind;
use proto::admin::{JoinRequest, JoinResponse, Risk};
use setup::SetupArgs;
use tokio::net::UnixStream;

use self::watch::watch_join;
use crate::client::connect::connect_plaintext;
use crate::client::wire::node_from_wire;
use crate::client::{call_uninitialized_node, consent, membership};
use crate::cluster::{Cluster, Node, short_cluster_id};
use crate::commands::doctor;
use crate::commands::init::{coordinates_to_wire, local_node, warn_if_keys_unencrypted};
use crate::commands::leave::rpc::preview_leave;
use crate::commands::members::{NewMemberArgs, Scope};
use crate::commands::setup::{inherit, print_records, wait_for_records};
use crate::commands::token::JoinToken;
use crate::output::{errln, outln, units};
use crate::value_parsers::{coordinates, host_port};
use crate::{Client, Endpoints, Failure};

const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-…
  cluster-cli join 10.1.0.4:7000 --region paris --member paris-2 --token lsj1-…
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-… --replace 3   replace node 3 after a disk failure
  cluster-cli join 10.1.0.4:7000 --attach --region tokyo                     watch a join in progress

Run this command on the new node's machine, with a token from `cluster-cli token create --join`. The command is safe to
repeat after a crash. It waits until the node is ready if you are root, the node's user or an operator. After Ctrl-C,
the join continues in the background.

If the machine has no node yet, run it as root. It then writes /etc/longshore/node.toml with the cluster's name, TLS and
DNS, and starts the service.

With --member, the node joins a region beside its other members. They must all use disks, or all share one bucket
prefix. A member keeps its name when its node is replaced, so pass the same --member with --replace.")]
pub(crate) struct Join {
    /// Peer address of any node in the cluster
    #[arg(value_name = "ADDRESS", value_parser = host_port)]
    address: String,
    /// Peer address of the new node. Default: the uninitialized node at port 7000 of this machine, or 127.0.0.1:7001
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    node: Option<String>,
    #[command(flatten)]
    new_member: NewMemberArgs,
    #[command(flatten)]
    token: JoinToken,
    /// Latitude and longitude of the region in degrees. Default: region.location in the node's configuration
    #[arg(long, value_name = "LAT,LON", value_parser = coordinates, allow_hyphen_values = true)]
    location: Option<Coordinates>,
    /// Id of the member's node to replace. Its blob store is treated as lost, unless the new node has it
    #[arg(long, value_name = "NODE", conflicts_with = "attach")]
    replace: Option<u64>,
    /// Join as a witness, which votes, and stores blobs only while a region is down. Use it beside two regions
    #[arg(long, conflicts_with_all = ["replace", "attach"])]
    witness: bool,
    /// Return as soon as the node is in the cluster, without waiting for it to be ready
    #[arg(long)]
    no_wait: bool,
    /// Watch a join in progress instead of starting one
    #[arg(long, conflicts_with_all = ["no_wait", "SetupArgs"])]
    attach: bool,
    /// Do not run the checks of `cluster-cli doctor` first
    #[arg(long, conflicts_with = "attach")]
    skip_checks: bool,
    #[command(flatten)]
    setup: SetupArgs,
}

pub(crate) async fn join(options: Join) -> Result<(), Failure> {
    let Join { address, node, new_member, token, location, replace, witness, no_wait, attach, skip_checks, setup } =
        options;
    let token = token.read()?;
    let mut endpoints = Endpoints::new(vec![address.clone()]).quiet();
    // Skip the checks that need the status if it is unavailable. The cluster still validates the join.
    let cluster = if replace.is_some() { endpoints.cluster().await.ok() } else { None };
    if let Some((cluster, old)) = cluster.as_ref().zip(replace) {
        consent::obtain(check_replacement(cluster, &new_member, old)?.as_slice())?;
    }
    let mut new_node = None;
    let mut installed = None;
    if !attach {
        let may_set_up = node.is_none() && (token.is_some() || setup.is_given());
        let node = local_node(node, Some(&address)).await;
        if may_set_up && inherit::is_wanted(&setup, connect_plaintext(&node).await.is_ok()) {
            installed = inherit::start(&setup, &address, new_member.region.as_str(), token.as_ref(), witness).await?;
        }
        let node = installed.as_ref().map_or(node, |config| config.endpoint());
        if !skip_checks {
            doctor::before_join(&node, doctor::join_request(&address, Some(&new_member), replace, token.as_ref()))
                .await?;
        }
        if let Some(cluster) = &cluster {
            warn_of_sole_replicas(&endpoints, cluster, &new_member).await;
        }
        let request = join_request(&address, &new_member, token.as_ref());
        let place = location.map(coordinates_to_wire);
        let request = JoinRequest { place, replace: replace.unwrap_or(0), witness, ..request };
        let (joined, socket) = join_node(&node, request).await?;
        installed.iter().try_for_each(|config| inherit::select(config, &joined.cluster))?;
        // The user may hold only a join token and no operator key, so poll the new node's local socket.
        let has_socket = (token.is_some() || installed.is_some()) && UnixStream::connect(&socket).await.is_ok();
        if has_socket {
            endpoints = Endpoints::new(vec![format!("unix:{socket}")]).quiet();
        }
        let status = endpoints.cluster().await.ok();
        print_join_started(&joined);
        warn_if_keys_unencrypted(&joined);
        new_node = Some(joined.node);
        if no_wait {
            return Ok(());
        }
        if token.is_some() && !has_socket && status.is_none() {
            warn_of_hidden_progress(&address, &new_member);
            return Ok(());
        }
    }
    let watch = async {
        watch_join(&new_member, &address, new_node, &endpoints).await?;
        let Some(config) = &installed else { return Ok(()) };
        wait_for_records(&endpoints, &new_member, config).await.map(|records| print_records(&records))
    };
    tokio::select! {
        result = watch => result,
        _ = tokio::signal::ctrl_c() => {
            let command = attach_command(&address, &new_member);
            outln!("\n{} continues to join. To watch again: {command}", new_member.name());
            Ok(())
        }
    }
}

fn attach_command(address: &str, new_member: &NewMemberArgs) -> String {
    format!("cluster-cli join {address} --attach {}", member_options(new_member.region.as_str(), new_member.name()))
}

/// Fails if the node to be replaced belongs to a sibling. It is a risk if it still responds under its node id.
fn check_replacement(cluster: &Cluster, new_member: &NewMemberArgs, old: u64) -> Result<Option<Risk>, Failure> {
    let Some((region, member)) = cluster.region_of(old).zip(cluster.member_of(old)) else { return Ok(None) };
    let name = &member.name;
    if region.name == new_member.region.as_str() && name != new_member.name() {
        let message = format!("node {old} belongs to member {name}, not to {}", new_member.name());
        return Err(Failure::refused(message, format!("check the node id, or pass --member {name}")));
    }
    let text = format!(
        "node {old} of {name} is up: replacing it removes it as a voter and marks all its blob replicas as lost; check \
         the node id, and stop that node first"
    );
    Ok(member.is_reachable().then(|| RiskKind::Irreversible.of(text)))
}

/// The join has started, so this is no error.
fn warn_of_hidden_progress(address: &str, new_member: &NewMemberArgs) {
    let name = new_member.name();
    errln!("warning: not waiting until {name} is ready: you have no operator key, and cannot open its admin socket");
    errln!("         the join continues; an operator can watch it with: {}", attach_command(address, new_member));
}

fn print_join_started(Node { member, cluster, node, .. }: &Node) {
    outln!("joining {member} to cluster {} as node {node}", short_cluster_id(cluster));
}

/// Warns if the store that is being replaced has blobs that no other member confirms. Says nothing if the scan takes
/// long.
async fn warn_of_sole_replicas(endpoints: &Endpoints, cluster: &Cluster, new_member: &NewMemberArgs) {
    let Some(entry) = new_member.find(cluster) else { return };
    let member = MemberName::parse(entry.name).ok().filter(|_| entry.region.has_named_members());
    let scope = Scope { region: new_member.region.clone(), member };
    if let Ok(Ok(impact)) = tokio::time::timeout(SCAN_TIMEOUT, preview_leave(endpoints, &scope, false, |_| {})).await
        && impact.last_copies > 0
    {
        let blobs = units::count(impact.last_copies, "blob");
        let risk = "they are lost unless the new node has the old store";
        errln!("warning: no other {} confirms {blobs} of {scope}; {risk}", scope.kind());
    }
}

/// Asks to join the cluster of the node at `address`.
pub(crate) fn join_request(address: &str, new_member: &NewMemberArgs, token: Option<&Token>) -> JoinRequest {
    let (region, new_member) = new_member.to_wire();
    let token = token.map(Token::reveal).unwrap_or_default();
    JoinRequest { member: address.to_owned(), region, new_member, token, ..JoinRequest::default() }
}

/// Sends `request` to the node at `endpoint`. Returns the node's new status and its admin socket, through which the CLI
/// can query the cluster from that machine.
pub(crate) async fn join_node(endpoint: &str, request: JoinRequest) -> Result<(Node, String), Failure> {
    let response = call_uninitialized_node(endpoint, request.clone(), Client::join).await?;
    let JoinResponse { node, socket } = response;
    if !request.token.is_empty() {
        membership::refresh(&request.member).await;
    }
    Ok((node_from_wire(node.unwrap_or_default()), socket))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::{cluster, cluster_with_siblings};
    use crate::commands::members::tests::new_member;

    #[test]
    fn replacing_running_node_needs_confirmation() {
        let mut cluster = cluster();
        let paris = new_member("paris", None);
        assert!(check_replacement(&cluster, &paris, 1).unwrap().is_some());
        assert_eq!(check_replacement(&cluster, &paris, 99), Ok(None));
        // A wiped node responds at the old address, but has no node id yet.
        cluster.regions[0].nodes[0].status.as_mut().unwrap().node = 0;
        assert_eq!(check_replacement(&cluster, &paris, 1), Ok(None));
        cluster.regions[0].nodes[0].status = None;
        assert_eq!(check_replacement(&cluster, &paris, 1), Ok(None));
    }

    #[test]
    fn replacing_the_node_of_a_sibling_names_that_member() {
        let check = |member| check_replacement(&cluster_with_siblings(), &new_member("paris", member), 4);
        assert!(check(None).unwrap_err().hint.ends_with("--member paris-2"));
        let risk = check(Some("paris-2")).unwrap().expect("replacing a running node needs consent");
        assert!(risk.text.starts_with("node 4 of paris-2 is up"), "{risk:?}");
    }
}
