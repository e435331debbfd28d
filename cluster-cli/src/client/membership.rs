//! Keeps the locally stored CA, node keys and endpoints of a cluster up to date.
//!
//! A removed node still has its own key and an earlier CA key, so it could forge a membership. The CLI therefore checks
//! each report against the other known nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use domain::{ClusterId, KeyId};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::admin::{Believed as WireMembership, ShowTrustRequest};
use tls::TrustAnchor;

use super::connect::AuthenticatedNode;
use super::{STATUS, pool};
use crate::failure::Failure;
use crate::keys::ConfigDirectory;
use crate::output::errln;

/// Maximum number of reported peer addresses to store or query.
const PEERS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// A majority of the known nodes reports this membership.
    Confirmed,
    /// Too few known nodes are left to confirm it, and none contradicts it.
    Uncontested,
    Contested,
}

/// `votes` maps each node that responded to whether it agrees. Only votes from `known` nodes count.
fn decide(known: &[KeyId], votes: &BTreeMap<KeyId, bool>) -> Verdict {
    let count = |agrees: bool| known.iter().filter(|node| votes.get(node) == Some(&agrees)).count();
    match (count(true), count(false)) {
        (agreeing, _) if agreeing * 2 > known.len() => Verdict::Confirmed,
        (_, 0) => Verdict::Uncontested,
        _ => Verdict::Contested,
    }
}

fn node_keys(membership: &WireMembership) -> Vec<KeyId> {
    membership.keys.iter().filter_map(|key| KeyId::from_slice(key)).collect()
}

fn peers(membership: &WireMembership) -> impl Iterator<Item = &str> {
    membership.peers.iter().take(PEERS_MAX).map(String::as_str)
}

fn store(
    home: &ConfigDirectory,
    cluster: &str,
    endpoint: Option<&str>,
    membership: &WireMembership,
) -> Result<(), Failure> {
    if !membership.authority.is_empty() {
        home.save_trust_anchors(cluster, &membership.authority, &node_keys(membership))?;
    }
    home.save_endpoints(cluster, &Vec::from_iter(endpoint.into_iter().chain(peers(membership))))
}

/// Stores a cluster after `init` or `login`, and makes it the default of later commands.
pub(crate) fn save_and_select_cluster(
    home: &ConfigDirectory,
    cluster: &str,
    endpoint: &str,
    membership: Option<WireMembership>,
) -> Result<(), Failure> {
    // The id becomes a file name.
    if ClusterId::from_hex(cluster).is_none() {
        return Err(Failure::failed(format!("{endpoint} sent an invalid cluster id"), ""));
    }
    store(home, cluster, Some(endpoint), &membership.unwrap_or_default())?;
    home.select_cluster(Some(cluster))
}

/// Stores the membership that `source` reported, unless it is outdated or other nodes contradict it.
pub(crate) async fn apply_report(source: &AuthenticatedNode, membership: Option<WireMembership>) {
    if let Some(membership) = membership
        && let Err(failure) = update(source, &membership).await
    {
        errln!("warning: {}", failure.message);
    }
}

async fn update(source: &AuthenticatedNode, membership: &WireMembership) -> Result<(), Failure> {
    let (home, cluster, keys) = (ConfigDirectory::find()?, &source.cluster, node_keys(membership));
    let Ok(ca) = TrustAnchor::from_der(&membership.authority) else { return Ok(()) };
    let (known, endpoints) = (home.load_node_keys(cluster), home.load_endpoints(cluster));
    let has_same_nodes = known == keys && peers(membership).all(|peer| endpoints.iter().any(|stored| stored == peer));
    let is_unchanged_or_outdated =
        |stored: TrustAnchor| has_same_nodes && stored.der() == ca.der() || stored.succeeds(&ca);
    if keys.is_empty() || home.load_ca(cluster).is_some_and(is_unchanged_or_outdated) {
        return Ok(());
    }
    let addresses: BTreeSet<&str> = endpoints.iter().map(String::as_str).chain(peers(membership)).collect();
    let mut replies: FuturesUnordered<_> = addresses.into_iter().map(fetch_membership).collect();
    let mut votes = BTreeMap::from([(source.node, true)]);
    while decide(&known, &votes) != Verdict::Confirmed
        && let Some(reply) = replies.next().await
    {
        // A node with an earlier CA has not seen the change, so it abstains.
        let is_behind = |reported: &WireMembership| {
            TrustAnchor::from_der(&reported.authority).is_ok_and(|reported| ca.succeeds(&reported))
        };
        votes.extend(
            reply
                .filter(|(_, reported)| !is_behind(reported))
                .map(|(node, reported)| (node.node, reported == *membership)),
        );
    }
    let dropped: Vec<KeyId> = known.iter().filter(|key| !keys.contains(key)).copied().collect();
    match decide(&known, &votes) {
        Verdict::Contested => return Ok(()),
        // If the report was forged, the real nodes must stay reachable.
        Verdict::Uncontested if !dropped.is_empty() => home.save_former_node_keys(cluster, &dropped)?,
        Verdict::Uncontested | Verdict::Confirmed => {}
    }
    store(&home, cluster, keys.contains(&source.node).then_some(&source.endpoint), membership)
}

/// Fetches the membership from a node and updates the stored copy.
pub(crate) async fn refresh(endpoint: &str) {
    if let Some((source, membership)) = fetch_membership(endpoint).await {
        apply_report(&source, Some(membership)).await;
    }
}

/// A write may change the membership, and later commands must still recognize the nodes. A change with a plan never
/// does, so only the first of those looks for what other operators have changed.
pub(super) async fn refresh_after_write(endpoint: &str, is_planned: bool) {
    static HAS_REFRESHED: AtomicBool = AtomicBool::new(false);
    if !HAS_REFRESHED.swap(true, Ordering::Relaxed) || !is_planned {
        refresh(endpoint).await;
    }
}

async fn fetch_membership(endpoint: &str) -> Option<(AuthenticatedNode, WireMembership)> {
    let request = async {
        let (client, node) = pool::connect(endpoint).await.ok()?;
        let node = node?;
        let trust = client.show_trust(ShowTrustRequest {}).await.ok()?;
        pool::record_response(endpoint);
        Some((node, trust.believed?))
    };
    tls::resolver::timeout(STATUS.deadline, request).await.ok()?
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn only_known_nodes_confirm_or_contest_a_membership() {
        let key = |number: u8| KeyId::from_slice(&[number; 32]).unwrap();
        let verdict = |votes: &[(u8, bool)]| {
            decide(&[1, 2, 3].map(key), &votes.iter().map(|(node, agrees)| (key(*node), *agrees)).collect())
        };
        assert_eq!(verdict(&[(1, true), (2, true), (3, false)]), Verdict::Confirmed);
        assert_eq!(verdict(&[(1, true), (8, true), (9, true), (3, false)]), Verdict::Contested);
        assert_eq!(verdict(&[(1, true), (9, true)]), Verdict::Uncontested);
        assert_eq!(verdict(&[(8, true), (9, false)]), Verdict::Uncontested);
    }
}
