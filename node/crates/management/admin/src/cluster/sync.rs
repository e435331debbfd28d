//! Admin operations that start an anti-entropy run and report its result. A run compares the local store with the
//! metadata and with other members.

use boxed::boxed;
use consensus::Origin;
use replication::handle::{PeerComparison, ReconcileReport};
use state::rows::Member;

use crate::activity::audit::record_action;
use crate::cluster::status::scrub_to_api;
use crate::types::{ComparisonResponse, RegionComparison, SyncRequest, SyncResponse};
use crate::{Error, Services};

#[boxed]
pub async fn start(services: &Services, origin: Origin, request: SyncRequest) -> SyncResponse {
    let SyncRequest { confirm_loss, read_again } = request;
    let needed_confirmation = services.replication.progress().confirm_loss;
    let number = services.replication.reconcile_report().completed_runs;
    services.replication.request_reconcile(confirm_loss);
    if read_again {
        services.replication.request_scrub();
    }
    let identity = services.metadata.identity();
    let region = services.metadata.region_name().to_string();
    let member = identity.member_name.to_string();
    if confirm_loss {
        record_action(services, origin, "blobs.confirm-loss", member.clone()).await;
    }
    SyncResponse { node: identity.node.0, region, member, was_asked: needed_confirmation, number }
}

pub fn last_result(services: &Services) -> Result<ComparisonResponse, Error> {
    let ReconcileReport { completed_runs, held, missing, duration_ms, peers } = services.replication.reconcile_report();
    let view = services.metadata.local_view()?;
    let nodes = view.nodes()?;
    let members = view.members()?;
    let mut compared = Vec::new();
    for (node, result) in peers {
        let member = nodes.iter().find(|row| row.id == node && !row.removed).map(|row| row.member);
        // Skip removed nodes.
        let Some(member) = members.iter().find(|row| Some(row.id) == member) else { continue };
        compared.push(comparison_to_api(member, result));
    }
    Ok(ComparisonResponse {
        number: completed_runs,
        held,
        missing,
        took_ms: duration_ms,
        regions: compared,
        scrub: Some(scrub_to_api(&services.replication.scrub_progress())),
        confirm_loss: services.replication.progress().confirm_loss,
    })
}

fn comparison_to_api(member: &Member, result: PeerComparison) -> RegionComparison {
    RegionComparison {
        region: member.region_name.to_string(),
        member: member.name.to_string(),
        failed: result.error,
        only_here: result.only_local,
        only_there: result.only_remote,
        missing: result.missing,
        coming: result.in_backlog,
        elsewhere: result.placed_elsewhere,
        missing_there: result.missing_remote,
        bytes: result.bytes,
        round_trips: result.round_trips,
        took_ms: result.duration_ms,
        age_ms: result.age_ms,
    }
}
