//! Admin API calls for `policy`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::time::Duration;

use domain::RepositoryName;
use policy::Setting;
use proto::admin::{
    ListForeignSettingsRequest, SetPolicyRequest, SetPolicyResponse, ShowPoliciesRequest, ShowPoliciesResponse,
    TeamPolicy,
};
use proto::rpc::BATCH_CALLS_MAX;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::client::batch::OnRefusal;
use crate::output::{Json, errln};
use crate::{Client, Endpoints, Exit, Failure, READ, WRITE};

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
    Ok(endpoints.call(WRITE, request, Client::set_policy).await?.revision)
}

/// True for a namespace's admin without the role `operate`.
pub(crate) async fn acts_for_team(endpoints: &Endpoints) -> Result<bool, Failure> {
    let request = ListForeignSettingsRequest { limit: 1, ..Default::default() };
    Ok(endpoints.is_registry() && endpoints.call(READ, &request, Client::list_foreign_settings).await?.acts_for_team)
}

/// The lines of `policy show --json`.
pub(crate) fn policies_json(list: &ShowPoliciesResponse) -> impl Iterator<Item = Json> {
    let teams = group_teams(list);
    list.policies.iter().enumerate().map(move |(position, policy)| {
        Json::of(policy)
            .with("placement", &policy.regions)
            .with("retention_prefix", policy.retention.as_ref().map(|_| &policy.retention_prefix))
            .with("trash_prefix", policy.sources.get("trash"))
            .with("expire", policy.expire.as_ref().map(|list| &list.rules))
            .with("strict_residency", policy.strict_residency())
            .with("teams", teams.get(&policy.prefix))
            .with("effective", list.effective.as_ref().filter(|_| position == 0))
            .omit(&["regions", "placement_prefix", "inherited"])
            .omit_if_null(&["schema1", "gc_grace_ms", "retention", "retention_prefix", "trash_ms", "trash_prefix"])
            .omit_if_null(&["scan", "expire", "teams", "effective"])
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

/// Sends the requests of one stage, and reports their revisions as [`Endpoints::call_each`] does.
///
/// A new placement is refused while the blobs of another prefix move. Most moves end with their own command, so the
/// requests go together at first. After a refusal they start again one by one, in rounds of growing size.
pub(crate) async fn set_policies(
    endpoints: &Endpoints,
    requests: &[SetPolicyRequest],
    report: &mut dyn FnMut(usize, Result<u64, Failure>),
) {
    let mut waiting = Vec::from_iter(0..requests.len());
    let mut round_size = waiting.len();
    while !waiting.is_empty() {
        // A second batch of the same round would not wait for a move that the first has started.
        let round = Vec::from_iter(waiting.iter().copied().take(round_size.min(BATCH_CALLS_MAX)));
        let sent = Vec::from_iter(round.iter().map(|position| requests[*position].clone()));
        if sent.iter().any(may_move_blobs)
            && let Err(failure) = wait_for_placement(endpoints).await
        {
            return report(round[0], Err(failure));
        }
        // A move in progress makes every node unavailable for such a request, so there is no point in failing over.
        let send = async |client: &Client, request: SetPolicyRequest| {
            let may_collide = round.len() > 1 && may_move_blobs(&request);
            match client.set_policy(request).await {
                Err(status) if may_collide && status.code() == Code::Unavailable && status.source().is_none() => {
                    Err(Status::aborted(status.message()))
                }
                response => response,
            }
        };
        let mut reported = BTreeSet::new();
        let mut has_failed = false;
        let receive = |index: usize, result: Result<SetPolicyResponse, Failure>| {
            let is_refused = result.as_ref().is_err_and(|failure| failure.exit != Exit::Unavailable);
            if !(is_refused && round.len() > 1 && may_move_blobs(&sent[index])) {
                has_failed |= result.is_err();
                reported.insert(round[index]);
                report(round[index], result.map(|response| response.revision));
            }
        };
        endpoints.call_each(WRITE, OnRefusal::Stop, &sent, send, receive).await;
        if has_failed {
            return;
        }
        round_size = if reported.len() < round.len() { 1 } else { 2 * round.len() };
        waiting.retain(|position| !reported.contains(position));
    }
}

fn may_move_blobs(request: &SetPolicyRequest) -> bool {
    request.placement.is_some() || request.remove || Setting::Placement.is_inherited_by(request)
}

/// A cluster runs one placement change at a time.
async fn wait_for_placement(endpoints: &Endpoints) -> Result<(), Failure> {
    let (started, mut is_announced) = (Instant::now(), false);
    let first_page = ShowPoliciesRequest { repository: String::new(), from: Some(String::new()) };
    while let Some(prefix) = endpoints.call(READ, &first_page, Client::show_policies).await?.moving {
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
