//! Admin API calls for `policy`.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::RepositoryName;
use policy::Setting;
use proto::admin::{
    ListForeignSettingsRequest, ListTrashRequest, PreviewChangeRequest, SetPolicyRequest, ShowMirrorsRequest,
    ShowPoliciesRequest, ShowPoliciesResponse, ShowScanDatabaseRequest, TeamPolicy,
};
use tokio::time::Instant;

use crate::output::{Json, errln};
use crate::{Client, Endpoints, Failure, READ, WRITE};

const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(500);
const PLACEMENT_WAIT_MAX: Duration = Duration::from_secs(600);

/// Groups the team policies by the prefix of the nearest policy. The policies are sorted by prefix. The first takes the
/// teams that are under none of them.
pub(crate) fn group_teams(list: &ShowPoliciesResponse) -> BTreeMap<&String, Vec<&TeamPolicy>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for team in &list.teams {
        let position = |above: &str| list.policies.binary_search_by(|policy| policy.prefix.as_str().cmp(above)).ok();
        let nearest = policy::ancestors(&team.prefix).find_map(position).unwrap_or(0);
        if let Some(policy) = list.policies.get(nearest) {
            groups.entry(&policy.prefix).or_default().push(team);
        }
    }
    groups
}

/// Applies a partial policy update and returns the revision.
pub(crate) async fn set_policy(endpoints: &Endpoints, request: &SetPolicyRequest) -> Result<u64, Failure> {
    let send = async |client: &Client, request: SetPolicyRequest| {
        if request.team {
            probe_team(client).await?;
        }
        if endpoints.is_registry() {
            return client.set_policy(request).await;
        }
        if request.trash_ms.is_some() || !request.inherit.is_empty() {
            // An older node would ignore these fields and report success, but it rejects this call.
            client.list_trash(ListTrashRequest { limit: 1, ..Default::default() }).await?;
        }
        if request.schema1.is_some() {
            client.show_mirrors(ShowMirrorsRequest::default()).await?;
        }
        if request.strict_residency == Some(true) {
            client.preview_change(PreviewChangeRequest::default()).await?;
        }
        if request.scan == Some(true) {
            client.show_scan_database(ShowScanDatabaseRequest {}).await?;
        }
        client.set_policy(request).await
    };
    Ok(endpoints.call(WRITE, request, send).await?.revision)
}

/// True for a namespace's admin without the role `operate`. Fails on an older node, which would ignore `team` in a
/// request and change the operators' settings.
pub(crate) async fn probe_team(client: &Client) -> Result<bool, tonic::Status> {
    let request = ListForeignSettingsRequest { limit: 1, ..Default::default() };
    Ok(client.list_foreign_settings(request).await?.acts_for_team)
}

pub(crate) async fn acts_for_team(endpoints: &Endpoints) -> Result<bool, Failure> {
    let probe = async |client: &Client, ()| probe_team(client).await;
    Ok(endpoints.is_registry() && endpoints.call(READ, &(), probe).await?)
}

/// The lines of `policy show --json`.
pub(crate) fn policies_json(list: &ShowPoliciesResponse) -> impl Iterator<Item = Json> {
    let teams = group_teams(list);
    list.policies.iter().enumerate().map(move |(position, policy)| {
        Json::of(policy)
            .with("placement", &policy.regions)
            .with("retention_prefix", policy.retention.as_ref().map(|_| &policy.retention_prefix))
            .with("trash_prefix", policy.trash_ms.map(|_| &policy.trash_prefix))
            .with("strict_residency", policy.strict_residency())
            .with("teams", teams.get(&policy.prefix))
            .with("effective", list.effective.as_ref().filter(|_| position == 0))
            .omit(&["regions", "placement_prefix", "inherited"])
            .omit_if_null(&["schema1", "gc_grace_ms", "retention", "retention_prefix", "trash_ms", "trash_prefix"])
            .omit_if_null(&["scan", "teams", "effective"])
    })
}

/// Returns all policies, or the effective policy of a repository.
pub(crate) async fn fetch_policies(
    endpoints: &Endpoints,
    repository: Option<&RepositoryName>,
) -> Result<ShowPoliciesResponse, Failure> {
    let repository = repository.map(ToString::to_string).unwrap_or_default();
    let mut request = ShowPoliciesRequest { repository, from: Some(String::new()) };
    let mut all = endpoints.call(READ, &request, Client::show_policies).await?;
    while Some(&all.next) > request.from.as_ref() {
        request.from = Some(all.next);
        let page = endpoints.call(READ, &request, Client::show_policies).await?;
        all.policies.extend(page.policies);
        all.teams.extend(page.teams);
        all.next = page.next;
    }
    Ok(all)
}

/// Like [`set_policy`], for one of several requests.
pub(crate) async fn set_policy_in_turn(endpoints: &Endpoints, request: &SetPolicyRequest) -> Result<u64, Failure> {
    if request.placement.is_some() || request.remove || Setting::Placement.is_inherited_by(request) {
        wait_for_placement(endpoints).await?;
    }
    set_policy(endpoints, request).await
}

/// A cluster runs one placement change at a time.
async fn wait_for_placement(endpoints: &Endpoints) -> Result<(), Failure> {
    let (started, mut is_announced) = (Instant::now(), false);
    while let Some(prefix) = fetch_policies(endpoints, None).await?.moving {
        if started.elapsed() > PLACEMENT_WAIT_MAX {
            let message = format!("the placement change for {prefix:?} is still in progress");
            return Err(Failure::unavailable(message, "wait until `cluster-cli policy show` no longer reports it"));
        }
        if !std::mem::replace(&mut is_announced, true) {
            errln!("waiting for the placement change for {prefix:?} to finish");
        }
        tokio::time::sleep(PLACEMENT_POLL_INTERVAL).await;
    }
    Ok(())
}
