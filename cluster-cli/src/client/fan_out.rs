//! Sends a diagnostic request to every node, directly or through another member. Needs no quorum.

use std::time::Duration;

use futures_util::future::join_all;
use health::cluster::member_name;
use itertools::Itertools as _;
use tonic::Status;

use super::{CallOptions, Client, Endpoints, STATUS, node_status};
use crate::cluster::{Cluster, Member, Node};
use crate::failure::Failure;

/// The nodes of a cluster, and a way to reach each.
pub(crate) struct Inventory {
    /// As the first responding endpoint sees it. `None` if that node is not in a cluster.
    pub(crate) cluster: Option<Cluster>,
    pub(crate) targets: Vec<Target>,
}

pub(crate) struct Target {
    pub(crate) node: u64,
    pub(crate) region: String,
    pub(crate) member: String,
    pub(crate) address: String,
    /// The endpoint that reaches the node and the node's status, or why there is none.
    pub(crate) route: Result<(String, Node), String>,
}

impl Inventory {
    /// Asks all endpoints in parallel, because one may be frozen and each may see another side of a partition.
    pub(crate) async fn discover(endpoints: &Endpoints) -> Result<Inventory, Failure> {
        let ask = async |endpoint: &String| {
            Endpoints::new(vec![endpoint.clone()]).cluster().await.map(|cluster| (endpoint.clone(), cluster))
        };
        let (mut views, failures): (Vec<_>, Vec<_>) =
            join_all(endpoints.list.iter().map(ask)).await.into_iter().partition_result();
        // A node that has just joined has no metadata yet.
        views.retain(|(_, view)| !view.regions.is_empty());
        let Some((_, cluster)) = views.first().cloned() else {
            let direct = join_all(endpoints.list.iter().map(|endpoint| Target::at(endpoint))).await;
            return match direct.into_iter().flatten().next() {
                Some(target) => Ok(Inventory { cluster: None, targets: vec![target] }),
                None => Err(combine(failures)),
            };
        };
        views.retain(|(_, view)| view.cluster == cluster.cluster);
        let newest = views.iter().map(|(_, view)| view).max_by_key(|view| view.revision).unwrap_or(&cluster);
        let members = newest.regions.iter().flat_map(|region| region.nodes.iter().map(move |member| (region, member)));
        let targets = members.map(async |(region, member)| Target {
            node: member.node,
            region: region.name.clone(),
            member: member.name.clone(),
            address: member.peer_address.clone(),
            route: find_route(&views, &cluster.cluster, member).await,
        });
        let targets = join_all(targets).await;
        Ok(Inventory { cluster: Some(cluster), targets })
    }
}

/// Prefers a node's own error to the connection failures, which are listed together.
fn combine(failures: Vec<Failure>) -> Failure {
    let details = failures.iter().flat_map(|failure| failure.details.clone()).collect();
    let chosen = failures.into_iter().min_by_key(|failure| failure.details.len());
    chosen.unwrap_or_else(|| Failure::unavailable("no node is available", "retry")).with_details(details)
}

async fn find_route(views: &[(String, Cluster)], cluster: &str, member: &Member) -> Result<(String, Node), String> {
    for (endpoint, view) in views.iter().sorted_by_key(|(_, view)| view.answered_by != member.node) {
        let mut statuses = view.regions.iter().flat_map(|region| &region.nodes).filter_map(|seen| seen.status.as_ref());
        if let Some(status) = statuses.find(|status| status.node == member.node) {
            return Ok((endpoint.clone(), status.clone()));
        }
    }
    match node_status(&member.peer_address, STATUS.deadline).await {
        Ok(status) if status.node == member.node && status.cluster == cluster => {
            Ok((member.peer_address.clone(), status))
        }
        _ => Err(member.unreachable.as_deref().unwrap_or("no response").to_owned()),
    }
}

impl Target {
    /// The node at `endpoint`, which need not be a member.
    pub(crate) async fn at(endpoint: &str) -> Result<Target, Failure> {
        let status = node_status(endpoint, STATUS.deadline).await?;
        let region = if status.region.is_empty() { "uninitialized".to_owned() } else { status.region.clone() };
        let member = member_name(&region, &status.member).to_owned();
        let (node, address) = (status.node, status.peer_address.clone());
        Ok(Target { node, region, member, address, route: Ok((endpoint.to_owned(), status)) })
    }

    pub(crate) async fn call<Q: Clone, T>(
        &self,
        deadline: Duration,
        request: Q,
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        let hint = "start that node or reconnect it; if it is running, repeat this command on its machine";
        let (endpoint, _) = self.route.as_ref().map_err(|cause| {
            Failure::unavailable(format!("node {} at {} is unreachable: {cause}", self.node, self.address), hint)
        })?;
        let options = CallOptions { deadline, is_write: false };
        let response = Endpoints::new(vec![endpoint.clone()]).call(options, &request, rpc).await;
        response.map_err(|failure| match failure.details.first() {
            Some(cause) => Failure::unavailable(cause, hint),
            None => failure,
        })
    }
}
