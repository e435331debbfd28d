//! Directs a transfer of blobs to the nodes inside their placement.

use futures_util::future::join_all;
use proto::admin::LocateRequest;

use super::{Client, Endpoints, READ, STATUS, node_status};
use crate::output::errln;

impl Endpoints {
    /// Puts the nodes inside the placement of `prefix` first. A node outside refuses by itself under strict residency.
    pub(crate) async fn inside_placement(self, prefix: &str) -> Endpoints {
        let request = LocateRequest { prefix: prefix.to_owned() };
        // The transfer reports any failure.
        let Ok(located) = self.clone().quiet().call(READ, &request, Client::locate).await else { return self };
        if !located.is_outside {
            return self;
        }
        let probes = located
            .endpoints
            .into_iter()
            .map(async |endpoint| node_status(&endpoint, STATUS.deadline).await.is_ok().then_some(endpoint));
        let inside: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
        if inside.is_empty() {
            errln!("warning: no node inside the placement is reachable from here; asking a node outside it");
        }
        Endpoints::new([inside, self.list].concat())
    }
}
