//! The running and recent exports of all regions. Nodes keep them in memory only.

use admin::operation::Operation;
use admin::types::ExportRun;
use schemars::JsonSchema;
use serde::Serialize;

use crate::context::Context;
use crate::error::Error;
use crate::paging::Page;
use crate::route::{NoInput, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![Route::get("/exports", "listExports", "List running and recent exports", list).needs(Operation::ClusterStatus)]
}

#[derive(Serialize, JsonSchema)]
pub struct Export {
    /// The region that sends the export.
    pub region: String,
    #[serde(flatten)]
    pub run: ExportRun,
}

/// Newest first, on one page.
pub async fn list(context: &Context, _: NoInput) -> Result<Page<Export>, Error> {
    context.authorize(Operation::ClusterStatus)?;
    let peers = context.backend().monitor.peers(context.view())?.into_iter().map(|peer| (peer.region, peer.exports));
    let mut items = Vec::new();
    for (region, runs) in peers.chain([(context.as_of().region, context.services().exports.activity().runs)]) {
        items.extend(runs.into_iter().map(|run| Export { region: region.clone(), run }));
    }
    items.sort_by_key(|export| std::cmp::Reverse(export.run.started_at_ms));
    Ok(Page { items, next: None })
}
