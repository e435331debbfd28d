//! Computes a registry client's effective permissions in a repository, and its rate limit.
//!
//! The permissions are the union of the grants to the client, to its groups and to `*`, on the repository and on every
//! prefix of its name. Anything not granted is denied.

pub(crate) mod index;
mod listing;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use domain::network::address_bits;
use domain::rate_limit::{self, RateLimit};
use domain::role::{robot_owner, team_name};
use domain::{Network, RepositoryName, Revision, Role};
use rpds::RedBlackTreeSetSync;

use self::index::{Index, Indexes};
pub use self::listing::{is_anonymous_grantee, is_public_grantee};
use crate::rows::{
    Actions, EndedSessions, Grant, Permissions, Policy, PreviousSecret, Principal, SsoIssuer, TagFilter,
};

/// The grantee that matches all clients, including anonymous ones.
pub const ALL_CLIENTS: &str = "*";
/// Marks a grantee as a group.
pub const GROUP_PREFIX: char = '@';
/// Marks a grantee as all clients in a network, including anonymous ones. Such a grant can only allow pulls.
pub const NETWORK_PREFIX: &str = "net:";
/// Marks an actor as a registry client. The client's name follows, and is empty for anonymous clients. `apply`
/// authorizes the writes of such actors again.
const CLIENT_ACTOR_PREFIX: &str = "user:";

/// Returns the actor string for a write by a registry client.
pub fn client_actor(name: &str) -> String {
    format!("{CLIENT_ACTOR_PREFIX}{name}")
}

/// Returns the client name if the actor is a registry client.
pub fn client_name(actor: &str) -> Option<&str> {
    actor.strip_prefix(CLIENT_ACTOR_PREFIX)
}

/// Formats an actor for display. The result is stored in rows, so the format must not change.
pub(crate) fn display_actor(actor: &str) -> String {
    match client_name(actor) {
        Some("") => "anonymous".to_owned(),
        Some(name) => name.to_owned(),
        None => actor.to_owned(),
    }
}

/// True if `other` equals `prefix` or is nested under it. Compares complete path components.
pub fn covers(prefix: &str, other: &str) -> bool {
    let rest = other.strip_prefix(prefix);
    prefix.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// True for a name of letters, digits and `._-@`, or for `@group`, `net:CIDR` or `*`.
pub fn is_grantee(text: &str) -> bool {
    text == ALL_CLIENTS
        || grantee_network(text).is_some_and(|network| network_grantee(network) == text)
        || domain::role::is_operator_name(text.strip_prefix(GROUP_PREFIX).unwrap_or(text))
}

/// Returns the only spelling of a network that `apply` accepts as a grantee.
pub fn network_grantee(network: Network) -> String {
    format!("{NETWORK_PREFIX}{network}")
}

pub fn grantee_network(grantee: &str) -> Option<Network> {
    grantee.strip_prefix(NETWORK_PREFIX)?.parse().ok()
}

/// True if the grantee is a network that contains the address.
fn is_network_of(grantee: &str, address: IpAddr) -> bool {
    grantee_network(grantee)
        .is_some_and(|network| (network.parts().0..=network.last()).contains(&address_bits(address)))
}

/// The grants to networks among those on one prefix.
fn network_grants(grants: &SortedMap<Grant>) -> impl Iterator<Item = (&String, &Grant)> {
    grants.range(NETWORK_PREFIX.to_owned()..).take_while(|(grantee, _)| grantee.starts_with(NETWORK_PREFIX))
}

/// Whether a grant lets clients write without logging in.
pub fn allows_anonymous_writes(grantee: &str, actions: Actions) -> bool {
    grantee == ALL_CLIENTS && (actions.push || actions.delete || actions.admin || actions.scan)
}

/// Returns the namespace in a grantee of the form `NAMESPACE/NAME` or `@NAMESPACE/NAME`.
pub(crate) fn grantee_namespace(grantee: &str) -> Option<&str> {
    team_name(grantee.strip_prefix(GROUP_PREFIX).unwrap_or(grantee)).map(|(namespace, _)| namespace)
}

/// Returns the grantees that apply to a client: its name, its groups and `*`.
fn grantees(principal: Option<&Principal>) -> Vec<Cow<'_, str>> {
    let names = principal.into_iter().flat_map(|principal| {
        let groups = principal.all_groups().chain(principal.team_groups.iter().map(String::as_str));
        let groups = groups.map(|group| format!("{GROUP_PREFIX}{group}").into());
        std::iter::once(principal.name.as_str().into()).chain(groups)
    });
    names.chain([ALL_CLIENTS.into()]).collect()
}

/// Returns the prefix outside of which a grant on `prefix` does not count for a client. What a team group may do in
/// its own namespace does not take a robot out of a nested one.
fn confinement<'a>(principal: Option<&'a Principal>, prefix: &str, grantee: &str) -> &'a str {
    let Some(own) = principal.and_then(Principal::namespace) else { return "" };
    // Security control: team-robot-confined
    let is_external = grantee_namespace(grantee).is_none_or(|namespace| !covers(namespace, prefix));
    if is_external { "" } else { own }
}

/// Returns the grantees whose roles an account has. A user's robot has no role, even as a member of a group.
pub(crate) fn role_grantees(principal: Option<&Principal>) -> Vec<Cow<'_, str>> {
    grantees(principal.filter(|principal| principal.owner().is_none()))
}

/// Returns the union of the grants that apply to `principal` in a repository or prefix, using `grant` to look them up.
/// A user's robot is limited to the permissions of its `owner`.
pub(crate) fn effective_permissions<E>(
    name: &str,
    principal: Option<&Principal>,
    owner: Option<&Principal>,
    grant: impl Fn(&str, &str) -> Result<Option<Grant>, E>,
) -> Result<Permissions, E> {
    let permissions = union_of_grants(name, principal, &grant)?;
    match owner {
        // Security control: robot-limited-to-owner
        Some(owner) => Ok(permissions.limited_to(union_of_grants(name, Some(owner), &grant)?)),
        None => Ok(permissions),
    }
}

/// `name` is a repository or a prefix.
pub(crate) fn union_of_grants<E>(
    name: &str,
    principal: Option<&Principal>,
    grant: impl Fn(&str, &str) -> Result<Option<Grant>, E>,
) -> Result<Permissions, E> {
    let grantees = grantees(principal);
    let mut combined = Actions::NONE;
    // `None` allows any tag.
    let (mut push_tags, mut delete_tags) = (Some(Vec::new()), Some(Vec::new()));
    for prefix in Policy::prefixes(name) {
        for grantee in &grantees {
            let granted = grant(prefix, grantee)?.filter(|_| covers(confinement(principal, prefix, grantee), name));
            let Some(Grant { actions, tags }) = granted else { continue };
            combined = combined.union(actions);
            for (is_allowed, allowed_globs) in [(actions.push, &mut push_tags), (actions.delete, &mut delete_tags)] {
                match allowed_globs {
                    Some(_) if is_allowed && tags.is_empty() => *allowed_globs = None,
                    Some(globs) if is_allowed => globs.extend(tags.iter().cloned()),
                    _ => {}
                }
            }
        }
    }
    let tags = |globs: Option<Vec<String>>| TagFilter(globs.into_iter().collect());
    Ok(Permissions { actions: combined, push_tags: tags(push_tags), delete_tags: tags(delete_tags) })
}

/// Why an account cannot log in, even with its correct secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inactivity {
    Expired,
    Disabled,
    /// The user who owns the robot is disabled, has expired, or has not used single sign-on for too long.
    OwnerInactive,
    /// The issuer of a team's CI identity is no longer approved for its namespace.
    IssuerNotApproved,
}

/// A map by name whose clones share their entries.
pub type SortedMap<V> = rpds::RedBlackTreeMapSync<String, V>;

/// Atomic, so that a cache can advance the time of a shared snapshot.
#[derive(Debug, Default)]
struct ClusterTime(AtomicU64);

impl Clone for ClusterTime {
    fn clone(&self) -> Self {
        ClusterTime(self.0.load(Ordering::Relaxed).into())
    }
}

#[cfg(test)]
impl PartialEq for ClusterTime {
    fn eq(&self, other: &Self) -> bool {
        self.0.load(Ordering::Relaxed) == other.0.load(Ordering::Relaxed)
    }
}

/// An in-memory snapshot of all principals, grants and rate limits. Clones share their data, so a clone takes constant
/// time and a change takes logarithmic time.
#[derive(Clone, Debug, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub struct AccessControl {
    /// If false, access control is off and every client has all permissions.
    pub is_login_required: bool,
    now_ms: ClusterTime,
    /// By account name or `@group`.
    pub roles: SortedMap<Role>,
    pub issuers: SortedMap<SsoIssuer>,
    /// By subject.
    pub rate_limits: SortedMap<RateLimit>,
    /// The sorted members of each group `NAMESPACE/NAME`.
    pub team_groups: SortedMap<Vec<String>>,
    /// Sorted.
    pub approved_issuers: Arc<[crate::rows::ApprovedIssuer]>,
    /// The teams' CI identities whose issuer is not approved.
    unapproved: RedBlackTreeSetSync<String>,
    pub(crate) ended_sessions: SortedMap<EndedSessions>,
    principals: SortedMap<Principal>,
    /// By prefix, and then by grantee.
    grants: SortedMap<SortedMap<Grant>>,
    /// The number of grants with `scan` or `bypass`.
    reserved_grants: usize,
    /// The user who made each grant.
    authors: SortedMap<String>,
    pub(crate) indexes: Indexes,
}

impl AccessControl {
    /// False if no account can have `scan` or `bypass`. This saves each pull a lookup.
    pub fn has_reserved_grants(&self) -> bool {
        self.reserved_grants > 0
    }

    /// Cluster time of the snapshot.
    pub fn now_ms(&self) -> u64 {
        self.now_ms.0.load(Ordering::Relaxed)
    }

    pub fn set_now_ms(&self, now_ms: u64) {
        self.now_ms.0.store(now_ms, Ordering::Relaxed);
    }

    /// Looks up an active principal. See [`Inactivity`] for the others.
    pub fn principal(&self, name: &str) -> Option<&Principal> {
        let live = |name: &str| self.principals.get(name).filter(|account| self.own_inactivity(account).is_none());
        let owner = self.owner_of(name);
        if owner.and_then(live).is_some_and(|owner| !owner.has_active_robots(self.now_ms())) {
            return None;
        }
        // Security control: robot-requires-active-owner
        live(name).filter(|_| owner.is_none_or(|owner| live(owner).is_some()))
    }

    /// Looks up a principal, whether or not it is active.
    pub fn account(&self, name: &str) -> Option<&Principal> {
        self.principals.get(name)
    }

    /// `None` if the account is active, or does not exist.
    pub fn inactivity(&self, name: &str) -> Option<Inactivity> {
        let account = self.account(name).filter(|_| self.principal(name).is_none())?;
        Some(self.own_inactivity(account).unwrap_or(Inactivity::OwnerInactive))
    }

    fn own_inactivity(&self, account: &Principal) -> Option<Inactivity> {
        // This comes first, because a node contacts the issuer of a robot that is inactive for any other reason.
        // Security control: withdrawn-issuer-ends-logins
        if self.unapproved.contains(&account.name) {
            return Some(Inactivity::IssuerNotApproved);
        }
        // Security control: disabled-user-inactive
        if account.is_disabled {
            return Some(Inactivity::Disabled);
        }
        account.expires_ms.is_some_and(|expiry_ms| expiry_ms <= self.now_ms()).then_some(Inactivity::Expired)
    }

    /// The namespace that owns the team robot or team group of this name, or would once it is created. `None` if
    /// the name is a user's.
    pub fn namespace_of<'a>(&self, grantee: &'a str) -> Option<&'a str> {
        grantee_namespace(grantee).filter(|_| self.account(grantee).is_none_or(|account| !account.is_user()))
    }

    /// The user who owns the robot of this name, or would own it once it is created. `None` if the name is a user's.
    pub fn owner_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        robot_owner(name).filter(|_| self.principals.get(name).is_none_or(|account| !account.is_user()))
    }

    /// True if the principal is active and the secret that was set at revision `generation` still works.
    pub fn is_current(&self, name: &str, generation: Revision) -> bool {
        self.principal(name).is_some_and(|principal| principal.generation == generation)
            || self.previous_secret(name).is_some_and(|previous| previous.generation == generation)
    }

    /// The secret that an active robot had before its renewal, while the overlap lasts.
    pub fn previous_secret(&self, name: &str) -> Option<&PreviousSecret> {
        // Security control: robot-overlap-ends
        self.principal(name)?.previous_secret.as_deref().filter(|previous| self.now_ms() < previous.until_ms)
    }

    /// Returns the highest role of an active account and its groups.
    pub fn role(&self, name: &str) -> Option<Role> {
        role_grantees(self.principal(name)).iter().filter_map(|grantee| self.roles.get(&**grantee).copied()).max()
    }

    /// Returns the rule that a client gets, and its subject. `name` is `None` for an anonymous client.
    pub fn rate_limit(&self, name: Option<&str>) -> Option<(&str, RateLimit)> {
        self.select_rate_limit(name, |_| true)
    }

    /// The rule that still limits a client whose [`AccessControl::rate_limit`] is only observed.
    pub fn enforced_rate_limit(&self, name: Option<&str>) -> Option<(&str, RateLimit)> {
        self.select_rate_limit(name, |limit| !limit.is_observed)
    }

    /// The account's own rule, or else that of its most generous group, or else the default. A user's robots share the
    /// user's counters, so their own groups do not count.
    fn select_rate_limit(&self, name: Option<&str>, counts: fn(&RateLimit) -> bool) -> Option<(&str, RateLimit)> {
        if self.rate_limits.is_empty() {
            return None;
        }
        let rule_of = |subject: &str| {
            let (subject, limit) = self.rate_limits.get_key_value(subject)?;
            counts(limit).then_some((subject.as_str(), *limit))
        };
        let rule = match name.map(|name| self.owner_of(name).unwrap_or(name)) {
            Some(account) => rule_of(account).filter(|_| rate_limit::is_account(account)).or_else(|| {
                let groups = self.principals.get(account)?.all_groups();
                let rules = groups.filter_map(|group| rule_of(&format!("{GROUP_PREFIX}{group}")));
                rules.max_by_key(|(_, limit)| limit.generosity())
            }),
            None => rule_of(rate_limit::ANONYMOUS),
        };
        rule.or_else(|| rule_of(rate_limit::DEFAULT))
    }

    /// True if the group has members, or if an issuer can give it some.
    pub fn has_group(&self, name: &str) -> bool {
        let mut mapped = self.issuers.values().flat_map(|issuer| &issuer.group_mappings);
        self.team_groups.contains_key(name)
            || self.members_of(name).any(|principal| principal.groups.contains(name))
            || mapped.any(|(_, group)| group == name)
    }

    /// Returns the user who is linked to an account at an issuer, even if the user has expired.
    pub fn linked_user(&self, url: &str, subject: &str) -> Option<&Principal> {
        self.accounts_in(&self.indexes.users_by_subject, subject)
            .find(|user| user.sso.as_ref().is_some_and(|sso| sso.url == url))
    }

    pub fn has_session_ended(&self, name: &str, id: u64) -> bool {
        self.ended_sessions.get(name).is_some_and(|ended| ended.contains(id))
    }

    /// True if all of these sessions have ended in the replicated state.
    pub fn includes_ended(&self, name: &str, sessions: &EndedSessions) -> bool {
        let includes = |ended: &EndedSessions| {
            sessions.through <= ended.through && sessions.ids.iter().all(|id| ended.contains(*id))
        };
        self.ended_sessions.get(name).is_some_and(includes)
    }

    /// Returns the time until an account expires, which is 0 while it is inactive. `None` means never.
    pub fn remaining_ms(&self, account: &Principal) -> Option<u64> {
        if self.principal(&account.name).is_none() {
            return Some(0);
        }
        account.expires_ms.map(|end| end.saturating_sub(self.now_ms()))
    }

    /// Returns the user who owns a robot.
    fn owner(&self, principal: Option<&Principal>) -> Option<&Principal> {
        principal?.owner().and_then(|owner| self.principal(owner))
    }

    /// Returns the cluster time at which the next principal expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.indexes.accounts_by_expiry.starting_at(self.now_ms().checked_add(1)?).next().map(|(at_ms, _)| *at_ms)
    }

    fn accounts_in<'a>(&'a self, index: &'a Index, key: &str) -> impl Iterator<Item = &'a Principal> + use<'a> {
        index.get(key).filter_map(|name| self.account(name))
    }

    /// A user's robots, active or not, sorted by name.
    pub fn robots_of<'a>(&'a self, user: &str) -> impl Iterator<Item = &'a Principal> + use<'a> {
        self.accounts_in(&self.indexes.robots_by_owner, user)
    }

    /// The accounts that an operator, an issuer or a team has put in a group, sorted by name. `group` has no `@`.
    pub fn members_of<'a>(&'a self, group: &str) -> impl Iterator<Item = &'a Principal> + use<'a> {
        self.accounts_in(&self.indexes.members_by_group, group)
    }

    /// The groups with members, from the name `first` on, sorted.
    pub fn groups_from<'a>(&'a self, first: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let index = &self.indexes.members_by_group;
        let group_from = move |key: String| index.starting_at(key).next().map(|(group, _)| group.as_str());
        std::iter::successors(group_from(first.to_owned()), move |group| group_from(format!("{group}\0")))
    }

    pub(crate) fn team_robots(&self) -> impl Iterator<Item = &Principal> {
        self.indexes.team_robots.starting_at(String::new()).filter_map(|(name, _)| self.account(name))
    }

    pub fn grant(&self, prefix: &str, grantee: &str) -> Option<&Grant> {
        self.grants.get(prefix)?.get(grantee)
    }

    /// The grants to exactly this grantee, as (prefix, grant), sorted.
    pub fn grants_of<'a>(&'a self, grantee: &str) -> impl Iterator<Item = (&'a str, &'a Grant)> + use<'a> {
        let grantee = grantee.to_owned();
        let prefixes = self.indexes.prefixes_by_grantee.get(&grantee);
        prefixes.filter_map(move |prefix| Some((prefix, self.grant(prefix, &grantee)?)))
    }

    /// The grants to `name` and to every `name+ROBOT`, whether or not it exists, as (prefix, grantee).
    pub fn grants_named_after<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let index = &self.indexes.prefixes_by_grantee;
        let robots = index.with_prefix(format!("{name}+")).map(|(grantee, prefix)| (prefix.as_str(), grantee.as_str()));
        index.get(name).map(move |prefix| (prefix, name)).chain(robots)
    }

    pub fn account_count(&self) -> usize {
        self.principals.size()
    }

    pub fn grant_count(&self) -> usize {
        self.indexes.prefixes_by_grantee.len()
    }

    /// Returns all principals, sorted by name.
    pub fn principals(&self) -> Vec<&Principal> {
        self.principals.values().collect()
    }

    /// Like [`AccessControl::principals`], from the name `first` on. A page costs only its own items.
    pub fn principals_from<'a>(&'a self, first: &str) -> impl Iterator<Item = &'a Principal> + use<'a> {
        self.principals.range(first.to_owned()..).map(|(_, principal)| principal)
    }

    /// Returns all grants as (prefix, grantee, grant), sorted.
    pub fn grants(&self) -> Vec<(&str, &str, &Grant)> {
        self.grants_from("", "").collect()
    }

    /// Like [`AccessControl::grants`], from the grant to `grantee` on `prefix` on.
    pub fn grants_from<'a>(
        &'a self,
        prefix: &str,
        grantee: &str,
    ) -> impl Iterator<Item = (&'a str, &'a str, &'a Grant)> + use<'a> {
        let first_prefix = prefix.to_owned();
        let first_grantee = grantee.to_owned();
        self.grants.range(prefix.to_owned()..).flat_map(move |(prefix, grants)| {
            let first = if *prefix == first_prefix { first_grantee.clone() } else { String::new() };
            grants.range(first..).map(move |(grantee, grant)| (prefix.as_str(), grantee.as_str(), grant))
        })
    }

    /// Robots never act as admins, whatever they were granted.
    pub fn can_be_admin(&self, grantee: &str) -> bool {
        match self.account(grantee) {
            Some(account) => account.is_user(),
            None if grantee.starts_with(GROUP_PREFIX) => true,
            None => self.owner_of(grantee).is_none() && self.namespace_of(grantee).is_none(),
        }
    }

    /// Returns the grantees with `admin` on exactly this prefix, sorted.
    pub fn admin_grantees(&self, prefix: &str) -> Vec<&str> {
        self.admins_on(prefix).collect()
    }

    /// Returns the prefixes under which the client may pull. `""` covers all repositories.
    pub fn readable_prefixes(&self, name: Option<&str>) -> BTreeSet<String> {
        self.allowed_prefixes(name, Actions::PULL)
    }

    /// Returns the prefixes under which the account may push.
    pub fn writable_prefixes(&self, name: &str) -> BTreeSet<String> {
        self.allowed_prefixes(Some(name), Actions::PUSH)
    }

    /// Returns the prefixes under which the account may work as a scanner.
    pub fn scan_prefixes(&self, name: &str) -> BTreeSet<String> {
        self.allowed_prefixes(Some(name), Actions::SCAN)
    }

    /// True if the account may report deployed images of some repository.
    pub fn may_report(&self, name: &str) -> bool {
        !self.is_login_required || !self.allowed_prefixes(Some(name), Actions::REPORT).is_empty()
    }

    fn allowed_prefixes(&self, name: Option<&str>, needed: Actions) -> BTreeSet<String> {
        let principal = name.and_then(|name| self.principal(name));
        let granted = self.prefixes_granting(principal, needed);
        let Some(owner) = self.owner(principal) else { return granted };
        let owner_prefixes = self.prefixes_granting(Some(owner), needed);
        let is_covered =
            |prefixes: &BTreeSet<String>, prefix: &str| Policy::prefixes(prefix).any(|above| prefixes.contains(above));
        let narrower = granted.iter().filter(|prefix| is_covered(&owner_prefixes, prefix));
        narrower.chain(owner_prefixes.iter().filter(|prefix| is_covered(&granted, prefix))).cloned().collect()
    }

    /// True if a network grant lets any client at this address pull. [`AccessControl::permissions`] ignores those.
    pub fn network_may_pull(&self, address: IpAddr, repository: &RepositoryName) -> bool {
        let mut grants = Policy::prefixes(repository.as_str()).filter_map(|prefix| self.grants.get(prefix));
        grants.any(|grants| network_grants(grants).any(|(grantee, _)| is_network_of(grantee, address)))
    }

    /// Returns the prefixes that network grants open to this address.
    pub fn network_prefixes(&self, address: IpAddr) -> BTreeSet<String> {
        let grants = self.indexes.prefixes_by_grantee.with_prefix(NETWORK_PREFIX.to_owned());
        grants.filter(|(grantee, _)| is_network_of(grantee, address)).map(|(_, prefix)| prefix.clone()).collect()
    }

    /// Returns the prefixes under which the user may manage grants. `""` covers all repositories.
    pub fn administered_prefixes(&self, name: &str) -> BTreeSet<String> {
        let principal = self.principal(name).filter(|principal| principal.is_user());
        principal
            .map(|_| self.prefixes_granting(principal, Actions { admin: true, ..Actions::NONE }))
            .unwrap_or_default()
    }

    /// Returns the prefixes on which the principal has been granted the `needed` actions.
    fn prefixes_granting(&self, principal: Option<&Principal>, needed: Actions) -> BTreeSet<String> {
        let mut prefixes = BTreeSet::new();
        for grantee in grantees(principal) {
            for (prefix, _) in self.grants_of(&grantee).filter(|(_, grant)| grant.actions.includes(needed)) {
                let own = confinement(principal, prefix, &grantee);
                if covers(own, prefix) {
                    prefixes.insert(prefix);
                } else if covers(prefix, own) {
                    prefixes.insert(own);
                }
            }
        }
        prefixes.into_iter().map(str::to_owned).collect()
    }

    /// Returns a client's permissions in a repository. `name` is `None` for an anonymous client.
    pub fn permissions(&self, name: Option<&str>, repository: &RepositoryName) -> Permissions {
        let principal = name.and_then(|name| self.principal(name));
        let grant = |prefix: &str, grantee: &str| Ok::<_, !>(self.grant(prefix, grantee).cloned());
        effective_permissions(repository.as_str(), principal, self.owner(principal), grant)
            .unwrap_or_else(|never| match never {})
    }
}

#[cfg(test)]
mod tests;
