//! The checks of `cluster-cli doctor`. They read only local state, so they work without a quorum.

mod backups;
mod findings;
pub(crate) mod join;
mod link;
mod names;
pub(crate) mod responder;
pub(crate) mod store;

use admin::cluster::links;
use admin::types::{CheckResult, DiagnoseRequest, DiagnoseResponse, Finding, NodeStatusRequest};
use admin::{Error, Services};
use consensus::PathMtu;
use domain::KeyId;
use futures_util::future::join_all;
use state::rows;
use tls::{NodeName, PeerDialer, SAFE_MTU};

use self::findings::Check;
use super::forward;
use crate::config::Config;
use crate::peer_probe::{ProbeError, TIMEOUT, call, connect};
use crate::server::Server;

pub(crate) async fn diagnose(server: &Server, request: DiagnoseRequest) -> Result<DiagnoseResponse, Error> {
    if let Some(client) = forward::client_for(server, request.node)? {
        return forward::response(store::TIMEOUT + TIMEOUT, client.diagnose(request)).await;
    }
    let (config, services) = (server.config(), server.phase.get().services());
    let (mut peers, mut dns_name) = (Vec::new(), None);
    if let Some(services) = &services {
        let view = services.metadata.local_view()?;
        dns_name = view.dns_zone()?.map(|zone| zone.settings.name);
        peers = link::members(&view)?;
        peers.retain(|(node, _)| node.id != services.metadata.identity().node);
    }
    let mut links = Vec::new();
    if let Some(services) = &services {
        links.extend(peers.iter().map(|(node, member)| check_peer(&config, services, node, member)));
    }
    let names = names::check_member(server, dns_name.as_deref());
    let backups = join_all(services.as_deref().map(|services| backups::check(server, services, &peers)));
    let (links, mut names, store, backups) = tokio::join!(join_all(links), names, store::check(server, None), backups);
    let links = links.concat();
    // The other ports of a member that is down say nothing new.
    let failures = links.iter().filter(|link| link.check == "reachability" && link.result() == CheckResult::Failed);
    names.retain(|finding| failures.clone().all(|failure| failure.peer_member != finding.peer_member));
    Ok(DiagnoseResponse { findings: [vec![check_quorum(services.as_deref()), store], backups, names, links].concat() })
}

fn check_quorum(services: Option<&Services>) -> Finding {
    let Some(Services { metadata, .. }) = services else {
        let hint = "run `cluster-cli init`, or check a join with `cluster-cli doctor --join ADDRESS --token TOKEN`";
        return Check::Quorum.warning("the node is not in a cluster yet", hint);
    };
    match metadata.removal() {
        Some(removal) => Check::Quorum.failed(removal.describe(metadata.identity().node), "stop this node"),
        None if metadata.leader_link().is_log_stalled() => {
            Check::Quorum.failed("its log has stopped, although there is a leader", "check its links and its disk")
        }
        None if metadata.quorum().has_quorum => Check::Quorum.ok("in contact with a quorum"),
        None if metadata.is_cut_off_from_leader() => {
            Check::Quorum.failed(metadata.no_quorum_reason(), "repair that link")
        }
        None if metadata.own_member().is_plain => {
            Check::Quorum.failed(metadata.no_quorum_reason(), findings::QUORUM_HINT)
        }
        None => Check::Quorum.failed(metadata.no_quorum_reason(), findings::VOTERS_HINT),
    }
}

/// Opens a new connection, because a firewall may let an established one continue.
async fn check_peer(config: &Config, services: &Services, peer: &rows::Node, member: &rows::Member) -> Vec<Finding> {
    let address = config.peer.via.0.get(&peer.id).unwrap_or(&peer.peer_address);
    let dialer = services.metadata.keys().map(|keys| {
        let pinned = keys.client().pinned(KeyId::decode_list(&peer.certificate).collect());
        pinned.dialer(Some(NodeName { node: peer.id, ..keys.name() }))
    });
    let mtu = services.metadata.peers.mtu(peer.id).map_or(SAFE_MTU, |mtu| mtu.min(SAFE_MTU));
    let dialer = dialer.unwrap_or_else(PeerDialer::plaintext).with_mtu(Some(mtu));
    let loss = link::measure_loss(address, dialer.clone());
    let measured = async {
        let client = connect(address, Some(dialer)).await?;
        link::measure(|| async {
            let status = call(TIMEOUT, client.clone().node_status(NodeStatusRequest {})).await?;
            if status.node == peer.id.0 { Ok((status.wall_ms, status.profile)) } else { Err(ProbeError::WrongNode) }
        })
        .await
    };
    let (measured, path, loss) = tokio::join!(measured, services.metadata.peers.measure_mtu(peer.id), loss);
    let mut found = match measured {
        Ok(sample) => {
            let mut found = findings::measured(address, &sample, services.metadata.timing().profile);
            let link = services.replication.progress().sources.into_iter().find(|(node, _)| *node == peer.id);
            found.extend(link.map(|(node, link)| findings::throughput(&links::report(services, node, link))));
            found.push(findings::mtu(path));
            found
        }
        Err(_) if matches!(path, PathMtu::Limited(_)) => vec![findings::mtu(path)],
        Err(error) => vec![findings::unreachable(address, &error)],
    };
    // A path with a low MTU loses every large packet.
    found.extend(findings::loss(&loss).filter(|_| !matches!(path, PathMtu::Limited(_))));
    let label =
        |finding| Finding { peer: member.region_name.to_string(), peer_member: member.name.to_string(), ..finding };
    found.into_iter().map(label).collect()
}
