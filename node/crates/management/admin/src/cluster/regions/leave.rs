//! Starts, previews, follows and cancels the decommission of a member. A region leaves with its last member.

use std::collections::BTreeSet;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError, Reachability, ReadConsistency, WatchTopic};
use domain::{Digest, MemberId, NodeId, Revision};
use runtime::clock;
use state::Command;
use state::outcome::{InvalidCommand, Refusal};
use state::rows::{Member, MemberState, Region};
use state::view::{Error as StateError, View};

use crate::cluster::dns_effects::{lost_mappings, stale_records};
use crate::cluster::protections::{last_storage_region, lost_protections};
use crate::members::{Selection, Selector};
use crate::paging::decode_cursor;
use crate::peers::fetch_status;
use crate::readiness::has_left;
use crate::replica_scan::{BATCH_DURATION, Cursor, Scope, scan_batch};
use crate::types::{CancelLeaveRequest, CancelLeaveResponse, LeaveRequest, LeaveResponse};
use crate::{Error, Services};

/// How long one call waits for the decommission to finish. The client then learns what it waits for, and polls.
const POLL_WAIT_MAX: Duration = Duration::from_secs(3);
/// The call that starts the decommission waits less, so that the client can report progress early.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(2);
/// Raft's membership and this node's removal can change without an applied entry.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time budget for counting sole replicas when explaining why a member was not removed.
const EXPLAIN_SCAN_DURATION: Duration = Duration::from_secs(5);

#[boxed]
pub async fn cancel_leave(
    services: &Services,
    origin: Origin,
    request: CancelLeaveRequest,
) -> Result<CancelLeaveResponse, Error> {
    let selector = Selector::parse(&request.region, request.member.as_ref())?;
    let mut selection = selector.resolve(&services.metadata.local_view()?)?;
    if selection.members().len() > 1 {
        // The decommission may just have been started through another node.
        selection = selector.resolve(&services.metadata.view(ReadConsistency::Linearizable, None).await?)?;
    }
    let leaving = selection.members().into_iter().min_by_key(|member| member.decommission.is_none());
    let member = leaving.ok_or_else(|| Error::unknown_region(selection.name()))?.id;
    Ok(CancelLeaveResponse { revision: services.execute(origin, Command::CancelDecommission { member }).await? })
}

/// A region with several members can only be previewed or followed.
#[boxed]
pub async fn leave(services: &Services, origin: Origin, request: LeaveRequest) -> Result<LeaveResponse, Error> {
    let LeaveRequest { region, force, dry_run, follow, after, member } = request;
    let selector = Selector::parse(&region, member.as_ref())?;
    let view = match services.metadata.view(ReadConsistency::Linearizable, None).await {
        // The node that is leaving loses its quorum as soon as the decommission succeeds.
        Err(_) if follow > 0 && is_departing(services, &selector)? => services.metadata.local_view()?,
        view => view?,
    };
    if follow > 0 {
        // Even when the member's row is gone, Raft may still need its vote.
        let rows = view.region_by_name(&selector.region)?.map(|region| region.members).unwrap_or_default();
        drop(view);
        let is_selected = |row: &&Member| selector.member.as_ref().is_none_or(|name| row.name == *name);
        let members: Vec<MemberId> = rows.iter().filter(is_selected).map(|row| row.id).collect();
        return wait_for_outcome(services, &members, Revision(follow), POLL_WAIT_MAX).await;
    }
    let selection = selector.resolve(&view)?;
    let voters = services.metadata.reachability().await?;
    if dry_run {
        let cursor = decode_cursor(&after)?;
        let members = member_ids(&selection);
        let unreachable = unreachable_members(&view, &voters)?;
        let mut warnings = Vec::new();
        let mut refusal = None;
        if after.is_empty() && !selection.region.is_plain() {
            warnings = lost_protections(&view, &view.failure_domains()?.without(&members))?;
        }
        if after.is_empty() {
            warnings.extend(last_storage_region(&view, &members)?);
            warnings.extend(lost_mappings(&view, &selection.region, &members)?);
            warnings.extend(stale_records(&view, &selection.region, &members)?);
        }
        if after.is_empty() && members.len() > 1 {
            refusal = region_refusal(services, &view, &selection, &voters, force)?;
        }
        drop(view);
        let (refusal, refusal_hint) =
            refusal.map(|error| (error.to_string(), error.hint().to_owned())).unwrap_or_default();
        let page = scan_replicas(services, members, unreachable, cursor, BATCH_DURATION).await?;
        return Ok(LeaveResponse { refusal, refusal_hint, warnings, ..page });
    }
    let member = only_member(&selection)?;
    if let Some(refusal) = quorum_refusal(services, &view, &selection, &voters)? {
        return Err(refusal);
    }
    drop(view);
    let revision = services.execute(origin, Command::RemoveMember { member, force }).await?;
    wait_for_outcome(services, &[member], Revision(revision), FIRST_WAIT_MAX).await
}

/// True if `selector` names this node, and the node knows that it has been removed.
fn is_departing(services: &Services, selector: &Selector) -> Result<bool, StateError> {
    let metadata = &services.metadata;
    let own = metadata.own_member();
    let is_selected = selector.region == own.region_name && selector.member.iter().all(|name| *name == own.name);
    Ok(is_selected && (metadata.removal().is_some() || has_left(&metadata.local_view()?, metadata.identity())?))
}

fn member_ids(selection: &Selection) -> Vec<MemberId> {
    selection.members().iter().map(|member| member.id).collect()
}

/// Refuses several members, because a client that knows only regions would report the first as the whole region.
fn only_member(selection: &Selection) -> Result<MemberId, Error> {
    let members = member_ids(selection);
    if let [only] = members[..] {
        return Ok(only);
    }
    let name = selection.name();
    let hint = format!("upgrade cluster-cli, or remove each with `cluster-cli leave {name} --member NAME`");
    Err(Error::precondition(format!("{name} has {} members; nothing was changed", members.len()), &hint))
}

/// Why the removal of one of the region's members would be refused, after others have already left.
fn region_refusal(
    services: &Services,
    view: &View,
    selection: &Selection,
    voters: &Reachability,
    force: bool,
) -> Result<Option<Error>, StateError> {
    let mut others = view.regions()?;
    others.retain(|other| other.id != selection.region.id);
    if !others.iter().any(Region::counts_for_durability) {
        let message = format!("{} cannot leave, because no other region is ready", selection.name());
        return Ok(Some(Error::precondition(message, "start or join another region, and wait until it is ready")));
    }
    let quorum = quorum_refusal(services, view, selection, voters)?;
    if force || quorum.is_some() {
        return Ok(quorum);
    }
    let leaving = others.iter().flat_map(|other| &other.members).find(|member| member.decommission.is_some());
    let refusal = match leaving {
        Some(member) => Some(Refusal::Invalid(InvalidCommand::DecommissionInProgress(member.id))),
        None => view.region_removal_refusal(selection.region.id)?,
    };
    Ok(refusal.map(|refusal| Error::with_names(ProposeError::Refused(refusal), view)))
}

/// Runs one batch of the scan that counts the replicas of `members`, those that no other member confirms, and the
/// affected repositories.
async fn scan_replicas(
    services: &Services,
    members: Vec<MemberId>,
    unreachable: Vec<MemberId>,
    cursor: Cursor,
    limit: Duration,
) -> Result<LeaveResponse, Error> {
    let mut causes: Vec<_> = unreachable.iter().map(|member| (*member, "it is unreachable".to_owned())).collect();
    let skipped = [&unreachable[..], &members[..]].concat();
    causes.extend(services.replication.deletion_guard().unhealthy_members(&skipped).await?);
    let unreachable: Vec<MemberId> = causes.iter().map(|(member, _)| *member).collect();
    let mut uncounted = Vec::new();
    for (other, cause) in causes {
        let row = services.metadata.local_view()?.member(other)?;
        let row = row.filter(|row| !members.contains(&row.id) && !row.witness);
        uncounted.extend(row.map(|row| format!("replicas in {} do not count: {cause}", row.name)));
    }
    let metadata = services.metadata.clone();
    let replication = services.replication.clone();
    let runtime = tokio::runtime::Handle::current();
    let scan = move || {
        let excluded = [&unreachable[..], &members[..]].concat();
        let guard = replication.deletion_guard();
        let find = |digests: Vec<Digest>| -> Result<BTreeSet<Digest>, StateError> {
            let mut sole = BTreeSet::<Digest>::new();
            for member in &members {
                let pending = digests.iter().filter(|digest| !sole.contains(*digest)).copied().collect();
                sole.extend(runtime.block_on(guard.sole_replicas(*member, excluded.clone(), pending))?);
            }
            Ok(sole)
        };
        let scope = Scope { members: &members, unreachable: &unreachable, find_sole_replicas: &find };
        scan_batch(|| metadata.local_view(), &scope, cursor, clock::now() + limit)
    };
    Ok(LeaveResponse { uncounted, ..runtime::spawn_blocking(scan).await?? })
}

/// Refuses a decommission that would leave no reachable majority of voters. This also applies with `--force`: if the
/// unreachable voters are lost, the cluster could never write again.
fn quorum_refusal(
    services: &Services,
    view: &View,
    selection: &Selection,
    voters: &Reachability,
) -> Result<Option<Error>, StateError> {
    let nodes = view.nodes()?;
    let members = view.members()?;
    let selected = member_ids(selection);
    let leaving: BTreeSet<NodeId> =
        nodes.iter().filter(|node| selected.contains(&node.member)).map(|node| node.id).collect();
    // A learner may inherit a vote.
    let remaining = services.metadata.wanted_voters(&voters.reachable, &leaving)?;
    let Err(unreachable) = voters.check_change(&remaining) else { return Ok(None) };
    let member_of = |id: NodeId| {
        let node = nodes.iter().find(|node| node.id == id)?;
        members.iter().find(|row| row.id == node.member)
    };
    let name = |id: NodeId| member_of(id).map_or_else(|| format!("node {id}"), |row| row.name.to_string());
    let unreachable: Vec<NodeId> = unreachable.difference(&leaving).copied().collect();
    // With none unreachable, this is the last member. `apply` rejects that with a better message.
    let Some(first) = unreachable.first().copied() else { return Ok(None) };
    let (kind, target) = match member_of(first) {
        Some(row) if view.region(row.region)?.is_some_and(|region| !region.is_plain()) => {
            ("members", format!("{} --member {}", row.region_name, row.name))
        }
        _ => ("regions", name(first)),
    };
    let hint = format!(
        "start the {kind} that are down, then retry. If one is permanently lost, remove it first: \
         cluster-cli leave {target} --force"
    );
    let names: Vec<String> = unreachable.into_iter().map(name).collect();
    Ok(Some(Error::precondition(quorum_loss_message(selection.name(), &names), &hint)))
}

fn quorum_loss_message(leaving: &str, unreachable: &[String]) -> String {
    let is_or_are = if unreachable.len() == 1 { "is" } else { "are" };
    let names = unreachable.join(", ");
    format!(
        "{leaving} cannot leave now: {names} {is_or_are} unreachable, so the cluster would lose quorum without \
         {leaving}"
    )
}

/// Members without a reachable node. Their replicas may be lost.
fn unreachable_members(view: &View, voters: &Reachability) -> Result<Vec<MemberId>, StateError> {
    let nodes = view.nodes()?;
    let is_reachable = |member: MemberId| {
        nodes.iter().any(|node| node.member == member && !node.removed && voters.reachable.contains(&node.id))
    };
    Ok(view.members()?.into_iter().map(|row| row.id).filter(|member| !is_reachable(*member)).collect())
}

/// Waits until the members are removed and their votes are no longer needed, or the decommission is aborted. The
/// replicated state drives the decommission, so it continues without this call.
async fn wait_for_outcome(
    services: &Services,
    members: &[MemberId],
    started_at: Revision,
    timeout: Duration,
) -> Result<LeaveResponse, Error> {
    let deadline = clock::now() + timeout;
    let mut applied = services.metadata.watch(WatchTopic::Applied);
    loop {
        applied.borrow_and_update();
        let view = services.metadata.local_view()?;
        // A removed node may never receive the entries that complete its decommission.
        if let Some(removal) = services.metadata.removal().filter(|removal| removal.successor.is_none())
            && removal.revision >= started_at
            && members.contains(&services.metadata.identity().member)
        {
            return Ok(LeaveResponse { revision: removal.revision.0, ..LeaveResponse::default() });
        }
        let mut remaining = view.members()?;
        remaining.retain(|row| members.contains(&row.id) && row.state != MemberState::Leaving);
        let revision = view.revision();
        let mut vote_needed = false;
        if revision >= started_at && remaining.iter().all(|row| row.decommission.is_none()) {
            if let Some(member) = remaining.pop() {
                return Err(explain_abort(services, view, member).await?);
            }
            vote_needed = is_vote_needed(services, &view)?;
            if !vote_needed {
                return Ok(LeaveResponse { revision: revision.0, ..LeaveResponse::default() });
            }
        }
        drop(view);
        let time_left = deadline.saturating_duration_since(clock::now());
        if time_left.is_zero() {
            let waits_for = waits_for(services).await.unwrap_or_default();
            let revision = started_at.0;
            return Ok(LeaveResponse { revision, under_way: true, vote_needed, waits_for, ..Default::default() });
        }
        drop(tokio::time::timeout(time_left.min(RECHECK_INTERVAL), applied.changed()).await);
    }
}

/// Asks the leader, which drives the decommission.
async fn waits_for(services: &Services) -> Option<String> {
    let leader = services.metadata.quorum().leader?;
    if leader == services.metadata.identity().node {
        return services.replication.deletion_guard().kept_files().leave_waits_for;
    }
    Some(fetch_status(services, leader).await.ok()?.leave_waits_for)
}

/// Whether Raft still depends on a node of a removed member. Such a node must not be stopped yet.
fn is_vote_needed(services: &Services, view: &View) -> Result<bool, StateError> {
    let remaining: BTreeSet<MemberId> =
        view.members()?.into_iter().filter(|row| row.state != MemberState::Leaving).map(|row| row.id).collect();
    let removed = view.nodes()?.into_iter().filter(|node| node.removed && !remaining.contains(&node.member));
    // A removed node receives no further Raft updates, so its view of the voters is stale.
    Ok(services.metadata.removal().is_none()
        && services.metadata.has_any_raft_member(&removed.map(|node| node.id).collect()))
}

/// Explains an aborted decommission. This node did not make the decision, so it infers the cause from a short scan.
async fn explain_abort(services: &Services, view: View, member: Member) -> Result<Error, Error> {
    let voters = services.metadata.reachability().await?;
    let unreachable = unreachable_members(&view, &voters)?;
    let kind = if view.region(member.region)?.is_none_or(|region| region.is_plain()) { "region" } else { "member" };
    drop(view);
    let scan = scan_replicas(services, vec![member.id], unreachable, Cursor::default(), EXPLAIN_SCAN_DURATION).await?;
    Ok(match scan.last_copies {
        0 => {
            let message =
                format!("the {kind} was not removed: the decommission was cancelled, or no other {kind} was ready");
            Error::precondition(message, "check `cluster-cli status`, then retry")
        }
        // The decommission would have kept waiting if another member could take these blobs.
        count => {
            let message = format!(
                "the {kind} was not removed and holds {count} sole replicas: the decommission was cancelled, or no \
                 other {kind} can take them"
            );
            let hint = "check `cluster-cli status`, then retry; --force discards these blobs";
            Error::precondition([vec![message], scan.uncounted].concat().join("; "), hint)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn region_is_removed_only_with_its_last_member() {
        let mut fixture = fixture_with_blobs(0);
        let selector = Selector::parse("paris", None).unwrap();
        assert_eq!(only_member(&selector.resolve(&fixture.view().unwrap()).unwrap()), Ok(MemberId(1)));
        fixture.join("paris", "paris-2");
        let error = only_member(&selector.resolve(&fixture.view().unwrap()).unwrap()).unwrap_err();
        assert_eq!(error.message, "paris has 2 members; nothing was changed");
    }

    #[test]
    fn message_names_unreachable_regions() {
        let message = quorum_loss_message("virginia", &["tokyo".to_owned()]);
        let expected =
            "virginia cannot leave now: tokyo is unreachable, so the cluster would lose quorum without virginia";
        assert_eq!(message, expected);
        assert!(
            quorum_loss_message("virginia", &["tokyo".to_owned(), "oslo".to_owned()])
                .contains("tokyo, oslo are unreachable")
        );
    }
}
