//! The queries whose responses depend on the caller. An account without a role gets what the console shows it.

use std::time::Duration;

use domain::Revision;
use domain::event::Position;
use state::access::covers;

use crate::accounts::access;
use crate::activity::{audit, events};
use crate::images::inventory;
use crate::policies::{policy, retention};
use crate::resources::namespaces::activity::{self, Activity, ListActivity};
use crate::resources::{self, contents};
use crate::runner::non_empty;
use crate::supply_chain::scan::report;
use crate::types::events_request::Start;
use crate::types::{
    AuditDetail, AuditRecord, AuditRequest, AuditResponse, EventsRequest, EventsResponse, ListApprovedIssuersResponse,
    Principal, ReadScanSbomRequest, ReadScanSbomResponse, ShowAccessRequest, ShowAccessResponse, ShowImageRequest,
    ShowImageResponse, ShowPoliciesRequest, ShowPoliciesResponse,
};
use crate::{Context, Error, Operation};

/// The longest delay of an empty page of events, which paces a client that follows the feed.
const EVENT_POLL_MS: u32 = 1_000;

/// True if a setting on `prefix` can apply in a namespace that the caller may read.
fn reaches_caller(context: &Context, prefix: &str) -> bool {
    context.may_read_namespace(prefix) || context.administered_prefixes().iter().any(|own| covers(prefix, own))
}

/// An operator gets the config or the chart if they may read blobs.
pub(super) async fn image(context: &Context, request: ShowImageRequest) -> Result<ShowImageResponse, Error> {
    if !context.viewer().is_operator() {
        return contents::get_image(context, request).await;
    }
    let mut response = inventory::image(context, request).await?;
    // Security control: contents-operator-role
    if context.may(Operation::Export) {
        inventory::add_contents(context.services(), &mut response, inventory::REQUEST_WAIT).await?;
    }
    Ok(response)
}

pub(super) async fn sbom_part(context: &Context, request: ReadScanSbomRequest) -> Result<ReadScanSbomResponse, Error> {
    if !context.viewer().is_operator() {
        // Security control: rpc-sbom-needs-pull
        contents::authorize_pull(context, &request.repository)?;
    }
    report::sbom_part(context, request).await
}

pub(super) fn issuers(context: &Context) -> ListApprovedIssuersResponse {
    let mut approved = access::issuers::list(context.access());
    approved.issuers.retain(|issuer| reaches_caller(context, &issuer.prefix));
    approved
}

/// A team gets a single page, because a cursor would name another team's prefix. A user who may pull from a repository
/// may see the policies that apply to it.
pub(super) async fn policies(context: &Context, request: ShowPoliciesRequest) -> Result<ShowPoliciesResponse, Error> {
    if context.may(Operation::ShowPolicies) {
        return policy::show(context.services(), request).await;
    }
    let name = non_empty(&request.repository).map(crate::parse::parse_repository).transpose()?;
    match &name {
        // Security control: policy-needs-pull
        Some(name) if !context.viewer().permissions(name).actions.pull => {
            let message = format!("this needs the `pull` permission on `{name}`");
            return Err(context.denied(message, "check the name, or ask an admin of the namespace for access"));
        }
        None if context.administered_prefixes().is_empty() => {
            let hint = "name a repository that you may pull from, as in `cluster-cli policy show REPOSITORY`";
            return Err(context.denied("listing policies needs a user with `admin` on a namespace", hint));
        }
        _ => {}
    }
    let read = move |context: &Context| {
        let is_shown = |prefix: &str| {
            let is_related = reaches_caller(context, prefix) || name.iter().any(|name| covers(prefix, name.as_str()));
            is_related && !context.visibility().is_removed(prefix)
        };
        let mut page = policy::policies(context.view(), name.as_ref(), None)?;
        page.policies.retain(|row| is_shown(&row.prefix));
        for row in &mut page.policies {
            row.quotas.retain(|quota| context.visibility().covers(&quota.prefix));
            for quota in &mut row.quotas {
                quota.trash_bytes = context.visible_trash_bytes(&quota.prefix)?;
            }
        }
        page.teams.retain(|team| is_shown(&team.prefix));
        page.caches.retain(|prefix| is_shown(prefix));
        page.moving.take_if(|prefix| !is_shown(prefix));
        Ok(page)
    };
    let page = context.blocking(read).await?;
    Ok(ShowPoliciesResponse { next_retention_ms: retention::next_run_ms(context.services()).await, ..page })
}

/// Without a role, a caller sees itself, the robots that it manages, and who is in the groups of its teams.
pub(super) fn accounts(context: &Context, request: ShowAccessRequest) -> Result<ShowAccessResponse, Error> {
    if context.may(Operation::ShowAccess) {
        return access::show(context.services(), request);
    }
    let is_of_team = |name: &str| context.namespace_of(name).is_some_and(|namespace| context.administers(namespace));
    let is_visible =
        |name: &str| name.is_empty() || context.viewer().name() == Some(name) || context.owns(name) || is_of_team(name);
    if !is_visible(&request.name) {
        context.authorize(Operation::ShowAccess)?;
    }
    // The grants that apply to a hidden account would reveal its groups, and a cursor its name.
    let only = request.only.clone().filter(|name| is_visible(name));
    let mut page = access::show(context.services(), ShowAccessRequest { after: None, only, ..request })?;
    page.principals.retain_mut(|account| {
        // Security control: rpc-accounts-filtered
        if is_visible(&account.name) {
            return true;
        }
        let Principal { name, is_robot, mut team_groups, .. } = std::mem::take(account);
        team_groups.retain(|group| domain::role::team_name(group).is_some_and(|(home, _)| context.administers(home)));
        *account = Principal { name, is_robot, team_groups, ..Principal::default() };
        !account.team_groups.is_empty()
    });
    resources::grants::retain_visible(context, &mut page.grants)?;
    Ok(page)
}

/// A team reads the activity of one namespace, which has no hash chain and is indexed only backwards.
pub(super) async fn audit_page(context: &Context, request: AuditRequest) -> Result<AuditResponse, Error> {
    if context.may(Operation::Audit) || request.after.is_some() {
        // Security control: rpc-audit-role
        context.authorize(Operation::Audit)?;
        return audit::show(context.services(), request).await;
    }
    let AuditRequest { before, actor, action, target, .. } = request;
    let own = context.administered_prefixes();
    let named = non_empty(target.split([':', '@']).next().unwrap_or_default().trim_end_matches('/'));
    let namespace = named.or(own.first().filter(|_| own.len() == 1).and_then(|only| non_empty(only)));
    let unnamed = || context.denied("the whole audit log needs the role `view`", "name a namespace with --target");
    let query = ListActivity {
        namespace: namespace.ok_or_else(unnamed)?.to_owned(),
        action: non_empty(&action).map(str::to_owned),
        after: before.map(|revision| Position::before(Revision(revision)).to_string()),
        limit: None,
    };
    let page = activity::list(context, query).await?;
    let revision = |id: &str| id.parse::<Position>().map_or(0, |position| position.revision.0);
    let to_record = |Activity { id, at_ms, actor, region, action, target, details, .. }| {
        let details = details.into_iter().map(|(name, value)| AuditDetail { name, value }).collect();
        AuditRecord { revision: revision(&id), at_ms, actor, region, action, target, details, ..AuditRecord::default() }
    };
    let is_wanted = |entry: &Activity| {
        !entry.is_refusal() && entry.target.starts_with(&target) && (actor.is_empty() || entry.actor == actor)
    };
    Ok(AuditResponse {
        records: page.items.into_iter().filter(is_wanted).map(to_record).collect(),
        looked_at: page.next.as_deref().map(revision),
        more: page.next.is_some(),
        ..AuditResponse::default()
    })
}

/// For a tenant, the cursor at the end of the feed is a revision, because the id of a hidden event would reveal it.
pub(super) async fn event_page(context: &Context, request: EventsRequest) -> Result<EventsResponse, Error> {
    if context.may(Operation::Events) {
        return events::page(context.services(), request).await;
    }
    let end = context.view().revision().0 + 1;
    let (from, after) = match request.start {
        None => (None, None),
        Some(Start::Now(_)) => (Some(end), None),
        Some(Start::FromRevision(revision)) => (Some(revision), None),
        Some(Start::After(cursor)) => match cursor.parse::<u64>() {
            Ok(revision) => (Some(revision), None),
            Err(_) => (None, Some(cursor)),
        },
    };
    let prefix = Some(request.prefix);
    let query = resources::events::ListEvents { prefix, kind: request.kinds, from, after, limit: None };
    let page = resources::events::list(context, query).await?;
    if page.items.is_empty() {
        tokio::time::sleep(Duration::from_millis(request.wait_ms.min(EVENT_POLL_MS).into())).await;
    }
    Ok(EventsResponse {
        events: page.items.iter().map(|event| serde_json::json!(event).to_string()).collect(),
        more: page.next.is_some(),
        next: page.next.unwrap_or_else(|| end.max(from.unwrap_or(0)).to_string()),
        stale: context.as_of().stale,
    })
}
