//! Admin API calls for `apply`.

use std::time::{Duration, UNIX_EPOCH};

use policy::TeamSettings;
use proto::admin::{
    CheckSettingRequest, CheckSettingResponse, ForeignSetting, ListForeignSettingsRequest, ListGatesRequest,
    ListNamespacesRequest, ListRateLimitsRequest, ListRolesRequest, ListScanExceptionsRequest, ListSignersRequest,
    SetRoleRequest, ShowAccessResponse, ShowMirrorsRequest, ShowScanDatabaseRequest, ShowUpstreamsRequest,
    ShowWebhooksRequest, ShowWebhooksResponse,
};
use tonic::{Code, Status};

use super::kinds::{
    KINDS, Names, Settings, Snapshot, gates, grants, groups, limits, mirrors, namespaces, robots, roles, scan_database,
    scan_exceptions, signers, upstreams, webhooks,
};
use super::resource::Section;
use super::steps::{Request, Step};
use crate::client::batch::OnRefusal;
use crate::client::{CallOptions, failure_from_status, older_node};
use crate::cluster::RegionState;
use crate::commands::access::rpc::fetch_access;
use crate::commands::listing::fetch_pages;
use crate::commands::policies::policy::rpc::{acts_for_team, fetch_policies, group_teams, set_policies};
use crate::commands::remote::CONNECT;
use crate::{Client, Endpoints, Exit, Failure, READ, WRITE};

/// A page of signers with the largest trusted roots still fits in one response.
const PAGE_ITEMS: u32 = 200;
/// A check can include a DNS lookup or a login at another registry. Listing upstreams waits for every node.
const SLOW_READ: CallOptions = CallOptions { deadline: Duration::from_secs(60), is_write: false };

/// The kinds on which no other kind depends are read only if they are `is_needed`.
pub(crate) async fn read_cluster(
    endpoints: &Endpoints,
    teams: &Names,
    is_needed: impl Fn(&Section) -> bool,
) -> Result<Snapshot, Failure> {
    if acts_for_team(endpoints).await? || !teams.is_empty() {
        return read_team(endpoints, teams.clone()).await;
    }
    let cluster = endpoints.cluster().await?;
    let now_ms = UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64);
    let mut snapshot = Snapshot { now_ms, ..Snapshot::default() };
    for region in cluster.regions.iter().filter(|region| !region.witness && region.state != RegionState::Leaving) {
        let domain = region.beside.iter().fold(&region.name, Ord::min);
        snapshot.regions.insert(region.name.clone(), domain.clone());
    }
    // Policies come first: reading them makes the node catch up with the leader, and reading accounts does not.
    let policies = fetch_policies(endpoints, None).await?;
    snapshot.next_retention_ms = policies.next_retention_ms;
    let settings = &mut snapshot.settings;
    settings.policies = policy::Policies::from_listing(&policies);
    read_accounts_and_rules(endpoints, settings).await?;
    if is_needed(&upstreams::SECTION) {
        let request = ShowUpstreamsRequest::default();
        for status in endpoints.call(SLOW_READ, &request, Client::show_upstreams).await?.upstreams {
            settings.upstreams.insert(upstreams::SECTION.id(&status.name), upstreams::Upstream::stored(status));
        }
    }
    if is_needed(&mirrors::SECTION) {
        for status in endpoints.call(SLOW_READ, &ShowMirrorsRequest::default(), Client::show_mirrors).await?.mirrors {
            settings.mirrors.insert(mirrors::SECTION.id(&status.name), mirrors::Mirror::stored(status));
        }
    }
    if is_needed(&signers::SECTION) || is_needed(&gates::SECTION) {
        read_signers(endpoints, settings).await?;
        read_gates(endpoints, settings).await?;
    }
    if is_needed(&scan_database::SECTION) {
        let shown = endpoints.call(SLOW_READ, &ShowScanDatabaseRequest {}, Client::show_scan_database).await?;
        let stored = shown.database.and_then(|database| database.settings);
        settings.scan_database.extend(stored.map(|stored| (scan_database::SECTION.id(""), stored)));
    }
    if is_needed(&scan_exceptions::SECTION) {
        let request = |after, limit| ListScanExceptionsRequest { after, limit, ..Default::default() };
        let stored = fetch_pages(endpoints, None, request, Client::list_scan_exceptions).await?.items;
        let stored = stored.into_iter().map(scan_exceptions::stored);
        settings.scan_exceptions.extend(stored.map(|exception| (scan_exceptions::id(&exception), exception)));
    }
    Ok(snapshot)
}

/// These listings are independent, so they share a round trip.
async fn read_accounts_and_rules(endpoints: &Endpoints, settings: &mut Settings) -> Result<(), Failure> {
    let all_limits = ListRateLimitsRequest::default();
    let namespace_page = |after, limit| ListNamespacesRequest { after, limit };
    let (access, assigned, hooks, listed, rules) = tokio::try_join!(
        fetch_access(endpoints, None),
        endpoints.call(READ, &ListRolesRequest {}, Client::list_roles),
        fetch_webhooks(endpoints),
        fetch_pages(endpoints, None, namespace_page, Client::list_namespaces),
        endpoints.call(READ, &all_limits, Client::list_rate_limits),
    )?;
    add_access(access, settings);
    add_webhooks(hooks, settings);
    for assignment in assigned.roles {
        settings.roles.insert(roles::SECTION.id(&assignment.grantee), assignment.role);
    }
    for found in listed.items {
        if found.state != "active" {
            settings.removed_namespaces.insert(found.name);
        } else if found.created {
            settings.namespaces.insert(namespaces::SECTION.id(&found.name), ());
        }
    }
    for rule in rules.limits {
        settings.limits.insert(limits::SECTION.id(&rule.subject), policy::rate_limits::from_message(&rule));
    }
    Ok(())
}

/// The team's policies, gates and groups take the place of the operators'.
async fn read_team(endpoints: &Endpoints, mut administered: Names) -> Result<Snapshot, Failure> {
    if administered.is_empty() {
        let mut identity = endpoints.get("/whoami").await?;
        administered = serde_json::from_value(identity["administers"].take()).unwrap_or_default();
    }
    let mut settings = Settings { is_team: true, administered, ..Settings::default() };
    let listed = fetch_policies(endpoints, None).await?;
    for team in group_teams(&listed).into_values().flatten().cloned() {
        settings.policies.own.insert(team.prefix.clone(), TeamSettings::from(team).into());
    }
    add_access(fetch_access(endpoints, None).await?, &mut settings);
    add_webhooks(fetch_webhooks(endpoints).await?, &mut settings);
    read_gates(endpoints, &mut settings).await?;
    Ok(Snapshot { settings, next_retention_ms: listed.next_retention_ms, ..Snapshot::default() })
}

async fn fetch_webhooks(endpoints: &Endpoints) -> Result<ShowWebhooksResponse, Failure> {
    endpoints.call(READ, &ShowWebhooksRequest {}, Client::show_webhooks).await
}

fn add_webhooks(hooks: ShowWebhooksResponse, settings: &mut Settings) {
    for hook in hooks.webhooks {
        settings.webhooks.insert(webhooks::SECTION.id(&hook.name), webhooks::Webhook::stored(hook));
    }
}

/// Call this after [`read_cluster`], so that it covers every change that the settings show.
pub(crate) async fn read_owners(endpoints: &Endpoints, teams: &Names, settings: &mut Settings) -> Result<(), Failure> {
    let request = |after, limit| ListForeignSettingsRequest {
        after,
        limit,
        teams: Vec::from_iter(teams.clone()),
        all_kinds: true,
    };
    let listed = fetch_pages(endpoints, None, request, Client::list_foreign_settings).await?;
    // The node has ignored `teams`.
    if settings.is_team != listed.acts_for_team {
        return Err(failure_from_status(&older_node::refusal()));
    }
    for ForeignSetting { kind, prefix, name } in listed.items {
        let id = KINDS.iter().find(|(section, _)| section.name == kind).map(|(section, _)| section.id(&name));
        let is_shared = settings.is_team || [grants::SECTION.name, robots::SECTION.name].contains(&kind.as_str());
        let ids = if is_shared { &mut settings.foreign } else { &mut settings.team_only };
        ids.extend(id.map(|id| if kind == grants::SECTION.name { id.with_prefix(&prefix) } else { id }));
    }
    settings.changed_by_others = settings.foreign.clone();
    Ok(())
}

async fn read_signers(endpoints: &Endpoints, settings: &mut Settings) -> Result<(), Failure> {
    let request = |after, _| ListSignersRequest { after, limit: PAGE_ITEMS, with_trust: true };
    for signer in fetch_pages(endpoints, None, request, Client::list_signers).await?.items {
        settings.signers.insert(signers::SECTION.id(&signer.name), signers::stored(signer.trust.unwrap_or_default()));
    }
    Ok(())
}

async fn read_gates(endpoints: &Endpoints, settings: &mut Settings) -> Result<(), Failure> {
    let with_teams = settings.is_team;
    let request = |after, _| ListGatesRequest { prefix: String::new(), after, limit: PAGE_ITEMS, with_teams };
    let stored = fetch_pages(endpoints, None, request, Client::list_gates).await?.items;
    for gate in stored.into_iter().filter(|gate| gate.team == with_teams) {
        settings.gates.insert(gates::SECTION.id(&gate.prefix), gate.settings.unwrap_or_default());
    }
    Ok(())
}

fn add_access(access: ShowAccessResponse, settings: &mut Settings) {
    for account in access.principals {
        let names = if settings.is_team { &account.team_groups } else { &account.groups };
        for group in names {
            settings.groups.entry(groups::SECTION.id(group)).or_default().insert(account.name.clone());
        }
        if account.is_robot {
            settings.robots.insert(robots::SECTION.id(&account.name), robots::Robot::stored(account));
        } else {
            settings.users.insert(account.name);
        }
    }
    for grant in access.grants {
        let id = grants::SECTION.id(&grant.grantee).with_prefix(&grant.prefix);
        settings.grants.insert(id, grants::Grant::stored(grant.actions.unwrap_or_default(), grant.tags));
    }
}

/// True if the operator's role allows [`check`].
pub(crate) async fn may_operate(endpoints: &Endpoints) -> Result<bool, Failure> {
    is_permitted(endpoints, None).await
}

pub(crate) async fn is_owner(endpoints: &Endpoints) -> Result<bool, Failure> {
    is_permitted(endpoints, Some(Request::Role(SetRoleRequest::default()))).await
}

/// The node looks at the operator's role before it refuses the empty request.
async fn is_permitted(endpoints: &Endpoints, setting: Option<Request>) -> Result<bool, Failure> {
    let probe = async |client: &Client, request| match client.check_setting(request).await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(false),
        Err(status) if status.code() != Code::InvalidArgument => Err(status),
        _ => Ok(true),
    };
    endpoints.call(READ, &CheckSettingRequest { setting, compare_only: true }, probe).await
}

/// Asks a node whether it would accept each request by itself.
pub(crate) async fn check(
    endpoints: &Endpoints,
    requests: &[CheckSettingRequest],
) -> Result<Vec<Result<CheckSettingResponse, Failure>>, Failure> {
    // A refusal concerns the file, so it does not name the node.
    let send = async |client: &Client, request| match client.check_setting(request).await {
        Err(status) if failure_from_status(&status).exit == Exit::Unavailable => Err(status),
        answer => Ok(answer.map_err(|status| failure_from_status(&status))),
    };
    endpoints.call_all(SLOW_READ, OnRefusal::Continue, requests, send).await.into_iter().collect()
}

pub(crate) struct Applied {
    pub(crate) revision: u64,
    /// Set if the request created a webhook.
    pub(crate) signing_secret: Option<String>,
}

/// Sends the steps of one wave, and reports their results as [`Endpoints::call_each`] does.
pub(crate) async fn send_wave(
    endpoints: &Endpoints,
    wave: &[&Step],
    report: &mut dyn FnMut(usize, Result<Applied, Failure>),
) {
    let requests = Vec::from_iter(wave.iter().map(|step| step.request.clone()));
    let policies = requests.iter().map(|request| match request {
        Request::Policy(request) => Some(request.clone()),
        _ => None,
    });
    if let Some(policies) = policies.collect::<Option<Vec<_>>>() {
        let applied = |revision: u64| Applied { revision, signing_secret: None };
        return set_policies(endpoints, &policies, &mut |position, result| report(position, result.map(applied))).await;
    }
    let logs_in = requests.iter().any(|request| matches!(request, Request::Upstream(_) | Request::Mirror(_)));
    endpoints.call_each(if logs_in { CONNECT } else { WRITE }, OnRefusal::Stop, &requests, send, report).await;
}

async fn send(client: &Client, request: Request) -> Result<Applied, Status> {
    let revision = match request {
        Request::Policy(request) => client.set_policy(request).await?.revision,
        Request::Principal(request) => client.set_principal(request).await?.revision,
        Request::RemovePrincipal(request) => client.remove_principal(request).await?.revision,
        Request::Group(request) => client.set_group(request).await?.revision,
        Request::Grant(request) => client.set_grant(request).await?.revision,
        Request::Role(request) => client.set_role(request).await?.revision,
        Request::RateLimit(request) => client.set_rate_limit(request).await?.revision,
        Request::Upstream(request) => client.add_upstream(request).await?.revision,
        Request::RemoveUpstream(request) => client.remove_upstream(request).await?.revision,
        Request::Mirror(request) => client.add_mirror(request).await?.revision,
        Request::ChangeMirror(request) => client.change_mirror(request).await?.revision,
        Request::Namespace(request) => client.create_namespace(request).await?.revision,
        Request::RemoveNamespace(request) => client.remove_namespace(request).await?.revision,
        Request::Signer(request) => client.set_signer(request).await?.revision,
        Request::Gate(request) => client.set_gate(request).await?.revision,
        Request::ScanDatabase(request) => client.set_scan_database(request).await?.revision,
        Request::ScanExceptions(request) => client.set_scan_exceptions(request).await?.revision,
        Request::Webhook(request) => {
            let response = client.change_webhook(request).await?;
            let signing_secret = Some(response.secret).filter(|secret| !secret.is_empty());
            return Ok(Applied { revision: response.revision, signing_secret });
        }
    };
    Ok(Applied { revision, signing_secret: None })
}
