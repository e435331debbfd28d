//! Lists the settings that belong to a namespace. The preview and the removal both use this list, so a new kind of
//! setting that names a prefix or a team's account must be added here. The order is part of format level 16.

use std::collections::BTreeMap;

use domain::role::team_name;
use domain::site::SiteId;
use domain::{Digest, Reference, RepositoryName};
use kv::database::Entry;

use crate::access::{GROUP_PREFIX, covers};
use crate::command::{
    AuthChange, Command, DeploymentReport, EventsChange, GateChange, IdentityChange, ImageName, RemoteChange,
    ScanChange, SetPolicy, TeamChange, WebhookChange, WorkerChange,
};
use crate::rows::{Gate, ImportJob, NamespaceRemoval, PushMirror, Reporter, ScanException, TeamPolicy, Upstream};
use crate::table::Error;
use crate::table::access_control::ReadAccess;
use crate::table::deployments::list_prefix;
use crate::table::events::webhooks;
use crate::table::identity::named;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::space::{self, Space};

/// Deployed images that are read at a time. It is more than one step removes.
const LISTED_MAX: usize = 20_000;

/// A setting that goes with its namespace.
#[derive(Debug)]
pub struct Belonging {
    /// A plural, such as `robots`.
    pub kind: &'static str,
    pub name: String,
    pub(crate) stage: u32,
    pub(crate) removal: Command,
}

/// Up to `limit` entries whose key starts with `name` and 0x00, and as many that start with `name/`.
pub(crate) fn entries_under(
    state: &impl ReadState,
    space: Space,
    name: &str,
    limit: usize,
) -> Result<Vec<Entry>, Error> {
    let scan = |end: char| state.entries_with_prefix(&named(space, &format!("{name}{end}")), None, limit);
    Ok([scan('\0')?, scan('/')?].concat())
}

/// Items of one kind are adjacent.
pub(crate) fn belongings(state: &impl ReadAccess, namespace: &str) -> Result<Vec<Belonging>, Error> {
    let mut items = Vec::new();
    let mut add = |kind: &'static str, name: String, removal: Command| {
        items.push(Belonging { kind, name, stage: NamespaceRemoval::ACCESS, removal });
    };
    add_connections(state, namespace, &mut add)?;
    add_access(state, namespace, &mut add)?;
    add_reports(state, namespace, &mut add)?;
    add_rules(state, namespace, &mut |kind, name, removal| {
        items.push(Belonging { kind, name, stage: NamespaceRemoval::RULES, removal });
    })?;
    for prefix in prefixes_in(state, Space::Policies, namespace)? {
        let is_placed =
            state.contains_key(&space::placement(&prefix))? || state.contains_key(&space::residency(&prefix))?;
        let stage = if is_placed { NamespaceRemoval::PLACEMENT } else { NamespaceRemoval::RULES };
        let removal = Command::SetPolicy(SetPolicy { prefix: prefix.clone(), remove: true, ..SetPolicy::default() });
        items.push(Belonging { kind: "policies", name: prefix, stage, removal });
    }
    // Last, because each one ends a step.
    for (name, row) in state.all::<String, Upstream>(Space::Upstreams)? {
        if covers(namespace, &row.prefix) {
            let removal = Command::Remote(RemoteChange::RemoveUpstream { name: name.clone(), purge: true });
            items.push(Belonging { kind: "upstreams", name, stage: NamespaceRemoval::ACCESS, removal });
        }
    }
    Ok(items)
}

type Add<'a> = &'a mut dyn FnMut(&'static str, String, Command);

/// The keys of a space that are in the namespace. Each is a prefix, or the id of a gate.
fn prefixes_in(state: &impl ReadState, space: Space, namespace: &str) -> Result<Vec<String>, Error> {
    let rests: Vec<String> = state.keys(&named(space, namespace), None, usize::MAX)?;
    let keys = rests.iter().map(|rest| format!("{namespace}{rest}"));
    // Security control: removal-spares-neighbour
    Ok(keys.filter(|key| covers(namespace, Gate::prefix_of(key))).collect())
}

fn add_connections(state: &impl ReadState, namespace: &str, add: Add<'_>) -> Result<(), Error> {
    for (name, row) in state.all::<String, PushMirror>(Space::Mirrors)? {
        if covers(namespace, &row.prefix) {
            add("mirrors", name.clone(), Command::Remote(RemoteChange::Mirror(name, WorkerChange::Remove)));
        }
    }
    for (name, job) in state.all::<String, ImportJob>(Space::Imports)? {
        if covers(namespace, &job.names.prefix) {
            add("imports", name.clone(), Command::Remote(RemoteChange::Import(name, WorkerChange::Remove)));
        }
    }
    for (name, _) in webhooks(state)?.into_iter().filter(|(_, hook)| covers(namespace, &hook.subscription.prefix)) {
        add("webhooks", name.clone(), Command::Events(EventsChange::Webhook(name, WebhookChange::Remove)));
    }
    Ok(())
}

fn add_access(state: &impl ReadAccess, namespace: &str, add: Add<'_>) -> Result<(), Error> {
    let access = state.access()?;
    // Security control: removal-ends-accounts
    let is_own = |grantee: &str| access.namespace_of(grantee).is_some_and(|home| covers(namespace, home));
    for (prefix, to, _) in access.grants().into_iter().filter(|(on, to, _)| covers(namespace, on) || is_own(to)) {
        let change = AuthChange::Grant { prefix: prefix.to_owned(), grantee: to.to_owned(), grant: None };
        add("grants", format!("{to} on {}", domain::repository::prefix_argument(prefix)), Command::Auth(change));
    }
    for robot in access.team_robots().filter(|robot| is_own(&robot.name)) {
        add("robots", robot.name.clone(), Command::Auth(AuthChange::RemovePrincipal { name: robot.name.clone() }));
    }
    for name in access.team_groups.keys().filter(|name| is_own(&format!("{GROUP_PREFIX}{name}"))) {
        add("groups", name.clone(), Command::Team(TeamChange::SetGroup { name: name.clone(), members: [].into() }));
    }
    for subject in access.rate_limits.keys().filter(|subject| is_own(subject)) {
        let change = IdentityChange::SetRateLimit { subject: subject.clone(), limit: None };
        add("rate limits", subject.clone(), Command::Auth(AuthChange::Identity(change)));
    }
    for issuer in access.approved_issuers.iter().filter(|issuer| covers(namespace, &issuer.prefix)).cloned() {
        let name = format!("{} on {}", issuer.url, issuer.prefix);
        let change = TeamChange::ApproveIssuer { url: issuer.url, prefix: issuer.prefix, is_approved: false };
        add("issuers", name, Command::Team(change));
    }
    for (key, _) in entries_under(state, Space::Sites, namespace, usize::MAX)? {
        let site: SiteId = parse_key(&key, 1)?;
        if is_own(site.account()) {
            add("sites", site.to_string(), Command::Events(EventsChange::RemoveSite(site)));
        }
    }
    Ok(())
}

/// The lists of the namespace's robots, and the entries for its repositories in other lists.
fn add_reports(state: &impl ReadState, namespace: &str, add: Add<'_>) -> Result<(), Error> {
    let mut lists = BTreeMap::<String, Vec<ImageName>>::new();
    for (key, _) in entries_under(state, Space::Deployments, namespace, LISTED_MAX)? {
        let (repository, rest): (RepositoryName, String) = parse_key(&key, 1)?;
        if let Some((Ok(reference), id)) = rest.split_once('\0').map(|(text, id)| (Reference::parse(text), id)) {
            lists.entry(id.to_owned()).or_default().push((repository, reference));
        }
    }
    for id in prefixes_in(state, Space::Reporters, namespace)? {
        if team_name(Reporter::split(&id).0).is_some_and(|(home, _)| covers(namespace, home)) {
            lists.insert(id.clone(), state.keys(&list_prefix(&id).build(), None, LISTED_MAX)?);
        }
    }
    for (reporter, names) in lists {
        for part in names.chunks(DeploymentReport::CHANGES_MAX).chain(names.is_empty().then_some(&[][..])) {
            let report = DeploymentReport {
                reporter: reporter.clone(),
                removed: part.to_vec(),
                is_removal: true,
                ..Default::default()
            };
            add("reports of deployed images", reporter.clone(), Command::ReportDeployments(Box::new(report)));
        }
    }
    Ok(())
}

fn add_rules(state: &impl ReadState, namespace: &str, add: Add<'_>) -> Result<(), Error> {
    for prefix in prefixes_in(state, Space::Gates, namespace)? {
        add("gates", prefix.clone(), Command::Gate(GateChange::SetGate { prefix, gate: None }));
    }
    for (key, _) in entries_under(state, Space::GateOverrides, namespace, usize::MAX)? {
        let (repository, digest): (RepositoryName, Digest) = parse_key(&key, 1)?;
        let name = format!("{repository}@{digest}");
        add("overrides", name, Command::Gate(GateChange::RemoveOverride { repository, digest }));
    }
    for (key, value) in entries_under(state, Space::ScanExceptions, namespace, usize::MAX)? {
        let exception = decode::<ScanException>(&key, &value)?.key;
        let name = format!("{} on {}", exception.advisory, exception.prefix);
        add("exceptions", name, Command::Scan(ScanChange::SetExceptions { set: Vec::new(), remove: vec![exception] }));
    }
    for prefix in prefixes_in(state, Space::TeamPolicies, namespace)? {
        let change = TeamChange::SetPolicy { prefix: prefix.clone(), policy: TeamPolicy::default() };
        add("team policies", prefix, Command::Team(change));
    }
    Ok(())
}
