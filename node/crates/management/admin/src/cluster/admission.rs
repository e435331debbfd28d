//! Decides whether a node that knows the bootstrap secret may join, and which node it replaces.
//!
//! No operator reviews such a replacement, so it must neither evict a running node nor discard a last replica.

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::{Digest, InvitationId, MemberId, StoreId};
use runtime::clock;
use state::rows::{Node, Store};
use state::view::{Error as StateError, View};

use crate::accounts::trust::create_token;
use crate::error::VERSION_HINT;
use crate::types::{CreateTokenRequest, JoinApplication, JoinDecision};
use crate::{Error, Services, request_status};

const TOKEN_TTL_MS: u64 = 10 * 60 * 1000;
/// How long one call searches for last replicas. The applicant then calls again with a cursor.
const SCAN_DURATION: Duration = Duration::from_secs(5);
const PAGE_SIZE: usize = 1000;

/// The node that the applicant's member has.
struct Predecessor {
    node: Node,
    /// Its blob store, unless the applicant has the same disk or bucket.
    lost_store: Option<Store>,
}

/// Registers the applicant's join token, unless the decision has a refusal or a cursor.
#[boxed]
pub async fn decide(services: &Services, origin: Origin, application: JoinApplication) -> Result<JoinDecision, Error> {
    let token = InvitationId::from_slice(&application.token_id);
    let token = token.ok_or_else(|| Error::invalid("the token id must be 32 bytes long", VERSION_HINT))?;
    let view = services.metadata.view(ReadConsistency::Linearizable, None).await.map_err(|error| {
        let advice = "Start the other nodes. If most voters are lost for good, see `cluster-cli recover --help`";
        Error::precondition(format!("a join needs a quorum: {error}. {advice}"), "")
    })?;
    let predecessor = find_predecessor(&view, &application)?;
    let is_registered = view.token_purpose(token)?.is_some();
    drop(view);
    let mut decision = JoinDecision::default();
    if let Some(Predecessor { node, lost_store }) = predecessor {
        if node.peer_address != application.peer_address {
            decision.refusal = format!("it has another peer address, {}, and may still exist", node.peer_address);
        } else if node.id == services.metadata.identity().node || request_status(services, node.id).await.is_ok() {
            decision.refusal = "it is still running".to_owned();
        } else if let Some(store) = lost_store {
            decision = check_replicas(services, &store, Digest::parse(&application.after).ok()).await?;
        }
        decision.replace = node.id.0;
    }
    if !decision.refusal.is_empty() || !decision.next.is_empty() {
        return Ok(decision);
    }
    decision.ca_key_id = match services.metadata.keys().filter(|_| is_registered) {
        // An applicant that keeps retrying must not flood the audit log.
        Some(keys) => keys.anchor().key_id().as_bytes().to_vec().into(),
        None => {
            let JoinApplication { token_id: invitation, region: name, .. } = application;
            let request = CreateTokenRequest { invitation, name, ttl_ms: TOKEN_TTL_MS, ..Default::default() };
            create_token(services, origin, request).await?.authority
        }
    };
    Ok(decision)
}

fn find_predecessor(view: &View, application: &JoinApplication) -> Result<Option<Predecessor>, StateError> {
    let mut members = view.members()?.into_iter().filter(|row| row.region_name.as_str() == application.region);
    let member = members.find(|row| row.name.as_str() == application.member).map(|row| row.id);
    let node = view.nodes()?.into_iter().find(|node| !node.removed && Some(node.member) == member);
    let Some(node) = node else { return Ok(None) };
    let store = view.stores()?.into_iter().find(|store| store.open && store.node == node.id);
    let root = store.as_ref().map(|store| view.root_store(store.id)).transpose()?;
    Ok(Some(Predecessor { node, lost_store: store.filter(|_| root != StoreId::from_slice(&application.store)) }))
}

/// Searches `store` for a blob that an image needs and no other member confirms.
async fn check_replicas(services: &Services, store: &Store, mut after: Option<Digest>) -> Result<JoinDecision, Error> {
    let guard = services.replication.deletion_guard();
    let unhealthy = guard.unhealthy_members(&[store.member]).await?;
    let excluded: Vec<MemberId> = unhealthy.into_iter().map(|(member, _)| member).collect();
    let deadline = clock::now() + SCAN_DURATION;
    let id = store.id;
    loop {
        let view = services.metadata.local_view()?;
        let (needed, last) = runtime::spawn_blocking(move || read_page(&view, id, after)).await??;
        let sole = guard.sole_replicas(store.member, excluded.clone(), needed).await?;
        if let Some(digest) = sole.first() {
            let refusal = format!("it held the last replica of {digest}, or the other holders are down");
            return Ok(JoinDecision { refusal, ..JoinDecision::default() });
        }
        if last.is_none() || clock::now() >= deadline {
            let next = last.map(|digest| digest.to_string()).unwrap_or_default();
            return Ok(JoinDecision { next, ..JoinDecision::default() });
        }
        after = last;
    }
}

/// Returns the referenced blobs of one page, and the cursor of the next. The layers of an unfinished push do not count.
fn read_page(view: &View, store: StoreId, after: Option<Digest>) -> Result<(Vec<Digest>, Option<Digest>), StateError> {
    let page = view.held_by(store, after.as_ref(), PAGE_SIZE)?;
    let mut needed = Vec::new();
    for (digest, _) in &page {
        needed.extend(view.blob(digest)?.is_some_and(|blob| blob.references > 0).then_some(*digest));
    }
    Ok((needed, page.get(PAGE_SIZE - 1).map(|(digest, _)| *digest)))
}
