//! The running and recent exports of all regions. Nodes keep them in memory only.

use boxed::boxed;
use health::cluster::member_name;
use schemars::JsonSchema;
use serde::Serialize;

use crate::types::ExportRun;
use crate::{Context, Error, NoInput, Operation, Page};

#[derive(Serialize, JsonSchema)]
pub struct Export {
    /// The region that sends the export.
    pub region: String,
    /// The member of that region.
    pub member: String,
    #[serde(flatten)]
    pub run: ExportRun,
}

/// Newest first, on one page.
#[boxed]
pub async fn list(context: &Context, _: NoInput) -> Result<Page<Export>, Error> {
    context.authorize(Operation::ClusterStatus)?;
    let own = context.services().metadata.own_member();
    let local = (own.region_name.to_string(), own.name.to_string(), context.services().exports.activity().runs);
    let peers = context.backend().monitor.peers(context.view())?;
    let mut items = Vec::new();
    for (region, member, runs) in peers.into_iter().map(|peer| (peer.region, peer.member, peer.exports)).chain([local])
    {
        let member = member_name(&region, &member);
        items.extend(runs.into_iter().map(|run| Export { region: region.clone(), member: member.to_owned(), run }));
    }
    items.sort_by_key(|export| std::cmp::Reverse(export.run.started_at_ms));
    Ok(Page { items, next: None })
}
