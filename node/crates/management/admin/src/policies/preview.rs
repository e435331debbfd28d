//! Says what a change would delete, unprotect or move, before it is made. Every front end prints this text.
//!
//! The change is applied to a scratch copy of the state, and the real retention rules run on the result.

mod images;
mod ineffective;
mod policies;
mod remotes;
mod replicas;
mod retag;
mod scan;
mod team;
mod trash;
mod uses;
mod wording;

use std::collections::BTreeMap;
use std::time::Duration;

use boxed::boxed;
use consensus::ReadConsistency;
use futures_util::future::join_all;
use policy::TeamSettings;
use runtime::spawn_blocking;
use state::command::TrashChange;
use tokio::sync::Semaphore;

use self::scan::Findings;
use crate::members::nodes_of;
use crate::peers::{fetch_status, request_pull_report};
use crate::policies::policy::{explain_refusal, team as team_policy};
use crate::types::ReportPullsResponse;
use crate::{Context, Error, ErrorKind, Operation, Services};
pub use proto::admin::{PreviewChangeRequest, PreviewChangeResponse};

const POLICY_CHANGES_MAX: usize = 10_000;
/// How long a preview waits for a node to report its pulls.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a team's preview waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);

/// Bounds the CPU time that teams can spend on previews. Those of operators' policies do not wait here.
static TEAM_PREVIEWS: Semaphore = Semaphore::const_new(2);

/// Catches up with the leader if there is one, and previews the change.
#[boxed]
pub async fn current(context: &Context, request: PreviewChangeRequest) -> Result<PreviewChangeResponse, Error> {
    context.services().metadata.view(ReadConsistency::Pull, None).await?;
    let context = &context.refreshed()?;
    if !request.policies.iter().any(|change| team_policy::is_target(context, change)) {
        context.authorize(Operation::PreviewChange)?;
        return local(context.services(), request).await;
    }
    // The CLI previews every change, so a denial names the role that the change itself needs.
    let operation = if context.may(Operation::PreviewChange) { Operation::PreviewChange } else { Operation::SetPolicy };
    let mut changes = BTreeMap::<String, TeamSettings>::new();
    for change in request.policies.iter().take(POLICY_CHANGES_MAX) {
        team_policy::authorize(context, change, operation)?;
        changes.entry(change.prefix.clone()).or_insert(team_policy::own(context.view(), &change.prefix)?).apply(change);
    }
    // Of several changes, one may depend on another.
    if changes.len() == 1 {
        changes.iter().try_for_each(|(namespace, settings)| team_policy::check(context, namespace, settings))?;
    }
    team_policies(context, changes).await
}

/// Previews a change on this node's state. The caller needs a role, because any repository may be named.
#[boxed]
pub async fn local(services: &Services, request: PreviewChangeRequest) -> Result<PreviewChangeResponse, Error> {
    if request.policies.len() > POLICY_CHANGES_MAX {
        let message = format!("cannot preview more than {POLICY_CHANGES_MAX} changes of policies");
        return Err(Error::invalid(message, "make the change in several parts"));
    }
    if depends_on_pulls(services, &request) {
        collect_pulls(services).await?;
    }
    let view = services.metadata.local_view()?;
    let scan = move || match request.policies.as_slice() {
        [] => remotes::preview(&view, &request).map(Ok),
        changes => policies::preview(&view, changes),
    };
    let found = spawn_blocking(scan).await??;
    let mut findings = found.map_err(|(refusal, change)| explain_refusal(services, refusal.into(), &change))?;
    for region in unreachable_targets(services, &findings).await? {
        findings.warnings.push(format!(
            "{region} is in the new placement but is unreachable; pushes may fail, and other regions keep their \
             replicas until it has stored them"
        ));
    }
    Ok(wording::describe(findings))
}

/// Previews new policies of teams on this node's state. Names only repositories that the caller may see.
#[boxed]
pub async fn team_policies(
    context: &Context,
    changes: BTreeMap<String, TeamSettings>,
) -> Result<PreviewChangeResponse, Error> {
    let services = context.services();
    if changes.values().any(|settings| settings.retention.is_some()) || services.registry.is_tracking_pulls() {
        collect_pulls(services).await?;
    }
    let turn = take_turn().await?;
    let view = services.metadata.local_view()?;
    let visibility = context.visibility().clone();
    let scan = move || {
        // The scan continues if the client disconnects, so it holds the turn.
        let _turn = turn;
        team::preview(&view, &changes, &visibility)
    };
    Ok(wording::describe(spawn_blocking(scan).await??))
}

pub(crate) async fn take_turn() -> Result<tokio::sync::SemaphorePermit<'static>, Error> {
    let message = "nothing was changed, because too many previews are running";
    let turn = tokio::time::timeout(TURN_TIMEOUT, TEAM_PREVIEWS.acquire()).await.ok().and_then(Result::ok);
    turn.ok_or_else(|| Error::new(ErrorKind::ResourceExhausted, message, "retry in a minute"))
}

fn depends_on_pulls(services: &Services, request: &PreviewChangeRequest) -> bool {
    let mut rules = request.policies.iter().filter_map(|change| change.retention.as_ref());
    services.registry.is_tracking_pulls() || rules.next().is_some()
}

/// Nodes report pulls in batches. A batch that arrived after the preview would change the order of eviction.
pub(crate) async fn collect_pulls(services: &Services) -> Result<(), Error> {
    if !services.metadata.quorum().has_quorum {
        return Ok(());
    }
    let requests =
        services.peer_nodes()?.into_iter().map(|node| request_pull_report(services, node.id, REPORT_TIMEOUT));
    tokio::join!(join_all(requests), report_pulls(services));
    services.metadata.view(ReadConsistency::Pull, None).await?;
    Ok(())
}

/// Writes this node's unreported pulls to the log, if that is possible in time.
#[boxed]
pub async fn report_pulls(services: &Services) -> ReportPullsResponse {
    let _elapsed = tokio::time::timeout(REPORT_TIMEOUT, services.registry.report_pulls()).await;
    ReportPullsResponse {}
}

/// Previews the images that rules would delete after restores from the trash, or once they lose their tags.
pub(crate) async fn of_trash(context: &Context, changes: Vec<TrashChange>) -> Result<PreviewChangeResponse, Error> {
    context
        .blocking(move |context| Ok(describe_visible(context, trash::preview(context.view(), &changes)?, false)))
        .await
}

/// Previews the images that rules would delete once a tag points to an image, which may come from another repository.
pub(crate) async fn of_retag(
    context: &Context,
    request: registry::retag::Request,
) -> Result<PreviewChangeResponse, Error> {
    let limits = context.view().deletion_rules(request.target.as_str())?.size_limits;
    // This depends only on the settings, so it says nothing about the images of others.
    let is_shared = limits.iter().any(|(prefix, _)| !context.visibility().covers(prefix));
    let turn = if limits.is_empty() || context.may(Operation::RetagImage) { None } else { Some(take_turn().await?) };
    if !limits.is_empty() {
        collect_pulls(context.services()).await?;
    }
    let scan = move |context: &Context| {
        let _turn = turn;
        Ok(describe_visible(context, retag::preview(context.view(), &request)?, is_shared))
    };
    context.refreshed()?.blocking(scan).await
}

/// A shared size limit can reach repositories that the caller may not see.
fn describe_visible(context: &Context, mut findings: Findings, is_shared: bool) -> PreviewChangeResponse {
    findings.retain_repositories(|repository| context.visibility().covers(repository));
    let warning = "a size limit that is shared with other repositories may also delete images there";
    findings.warnings.extend(is_shared.then(|| warning.to_owned()));
    wording::describe(findings)
}

async fn unreachable_targets(services: &Services, findings: &Findings) -> Result<Vec<String>, Error> {
    let nodes = services.metadata.local_view()?.nodes()?;
    let regions = services.metadata.local_view()?.regions()?;
    let mut probes = Vec::new();
    for region in regions.iter().filter(|region| findings.targets.contains(region.name.as_str())) {
        let calls: Vec<_> = nodes_of(&nodes, region).map(|node| fetch_status(services, node.id)).collect();
        if !calls.is_empty() && region.id != services.metadata.region() {
            probes.push(async { join_all(calls).await.iter().all(Result::is_err).then(|| region.name.to_string()) });
        }
    }
    Ok(join_all(probes).await.into_iter().flatten().collect())
}
