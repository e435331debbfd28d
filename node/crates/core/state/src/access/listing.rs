//! What grants amount to, for listings and warnings: which prefixes are public, which grants reach no account, and who
//! administers a namespace. Authorization does not use any of it.

use domain::Network;

use super::{
    ALL_CLIENTS, AccessControl, GROUP_PREFIX, NETWORK_PREFIX, covers, grantee_network, network_grants, union_of_grants,
};
use crate::rows::{Actions, Grant, Policy, Principal};

/// Addresses that are not routed on the internet (RFC 6890).
const PRIVATE_NETWORKS: [&str; 9] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1/128",
    "fc00::/7",
    "fe80::/10",
];

/// True for the grantees that include clients without a login: `*` and networks.
pub fn is_anonymous_grantee(grantee: &str) -> bool {
    grantee == ALL_CLIENTS || grantee.starts_with(NETWORK_PREFIX)
}

/// True for `*`, and for a network with addresses on the internet.
pub fn is_public_grantee(grantee: &str) -> bool {
    let is_private = |network: Network| {
        PRIVATE_NETWORKS
            .iter()
            .filter_map(|text| text.parse::<Network>().ok())
            .any(|private| contains(private, network))
    };
    grantee == ALL_CLIENTS || grantee_network(grantee).is_some_and(|network| !is_private(network))
}

fn contains(outer: Network, inner: Network) -> bool {
    outer.parts().0 <= inner.parts().0 && inner.last() <= outer.last()
}

impl AccessControl {
    /// True if no account or group has this name. The first one to get the name gets its grants.
    pub fn is_unclaimed(&self, grantee: &str) -> bool {
        match grantee.strip_prefix(GROUP_PREFIX) {
            Some(group) => !self.has_group(group),
            None => !is_anonymous_grantee(grantee) && self.account(grantee).is_none(),
        }
    }

    /// True if `reader` may learn whether a grantee exists. Only a role shows the robots and groups of other teams, and
    /// the robots of other users.
    fn may_look_up(&self, reader: &str, grantee: &str) -> bool {
        let is_admin = |namespace: &str| self.actions_on(Some(reader), namespace).admin;
        // Security control: foreign-grantee-hidden
        let is_own = self.namespace_of(grantee).is_none_or(is_admin)
            && self.owner_of(grantee).is_none_or(|owner| owner == reader);
        is_own || self.role(reader).is_some()
    }

    /// True if `reader` is told that this name is unused. A robot that is hidden from them looks like a missing user.
    pub fn appears_unclaimed(&self, reader: &str, grantee: &str) -> bool {
        self.may_look_up(reader, grantee) && (self.is_unclaimed(grantee) || self.is_hidden_robot(reader, grantee))
    }

    /// True for a robot of the operators, unless `reader` has a role, or operators gave it access to their namespaces.
    pub fn is_hidden_robot(&self, reader: &str, name: &str) -> bool {
        let Some(account) = self.account(name) else { return false };
        let is_of_operators = !account.is_user() && account.owner().is_none() && account.namespace().is_none();
        if !is_of_operators || name == reader || self.role(reader).is_some() {
            return false;
        }
        let administered = self.administered_prefixes(reader);
        let is_shown = |on: &str| administered.iter().any(|own| covers(own, on) || covers(on, own));
        !self.grants_of(name).any(|(on, _)| is_shown(on) && !self.authors.contains_key(&format!("{on}\0{name}")))
    }

    /// The grantees with a grant on exactly this prefix.
    pub(crate) fn grantees_on(&self, prefix: &str) -> impl Iterator<Item = &str> {
        self.grants.get(prefix).into_iter().flatten().map(|(grantee, _)| grantee.as_str())
    }

    /// The grantees with `admin` on exactly this prefix, sorted.
    pub(super) fn admins_on<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.indexes.admins_by_prefix.get(prefix)
    }

    /// The grants on a prefix and on its parents, as (prefix, grantee, grant).
    pub fn grants_covering<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str, &'a Grant)> {
        Policy::prefixes(prefix).flat_map(move |above| {
            let grants = self.grants.get(above).into_iter().flatten();
            grants.map(move |(grantee, grant)| (above, grantee.as_str(), grant))
        })
    }

    /// True if a grant on the prefix or on a parent lets an anonymous grantee pull whom `is_wanted` accepts.
    fn has_anonymous_pull(&self, prefix: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        Policy::prefixes(prefix).filter_map(|above| self.grants.get(above)).any(|grants| {
            let mut anonymous = grants.get_key_value(ALL_CLIENTS).into_iter().chain(network_grants(grants));
            anonymous.any(|(grantee, grant)| grant.actions.pull && is_wanted(grantee))
        })
    }

    /// True if clients on the internet can pull this repository, or all of this namespace, without a login.
    pub fn is_public(&self, prefix: &str) -> bool {
        !self.is_login_required || self.has_anonymous_pull(prefix, is_public_grantee)
    }

    /// True if the grants already let every client of `audience`, which is `*` or a network, pull under the prefix.
    pub fn is_readable_by(&self, audience: &str, prefix: &str) -> bool {
        let inner = grantee_network(audience);
        self.has_anonymous_pull(prefix, |grantee| {
            grantee == ALL_CLIENTS
                || grantee_network(grantee).zip(inner).is_some_and(|(outer, inner)| contains(outer, inner))
        })
    }

    /// What a user, or an anonymous client, may do in every repository under the prefix.
    fn actions_on(&self, name: Option<&str>, prefix: &str) -> Actions {
        let grant = |prefix: &str, grantee: &str| Ok::<_, !>(self.grant(prefix, grantee).cloned());
        let Ok(permissions) = union_of_grants(prefix, name.and_then(|name| self.principal(name)), grant);
        permissions.actions
    }

    /// What the owner of a user's robot may do under the prefix. `None` for any other grantee.
    fn owner_actions(&self, prefix: &str, grantee: &str) -> Option<Actions> {
        let owner = self.owner_of(grantee).filter(|owner| self.principals.contains_key(*owner))?;
        Some(self.actions_on(Some(owner), prefix))
    }

    /// True if the grantee is a user's robot, and the user lacks some of `granted` under the prefix.
    pub fn is_limited_by_owner(&self, prefix: &str, grantee: &str, granted: Actions) -> bool {
        self.owner_actions(prefix, grantee).is_some_and(|allowed| !allowed.includes(granted))
    }

    /// The part of a grant that takes effect under `prefix`. A user may grant their own robot anything anywhere, so
    /// show a namespace's admins only this. `None` if the robot gains nothing over an anonymous client.
    pub fn effective_actions(&self, prefix: &str, grantee: &str, granted: Actions) -> Option<Actions> {
        let Some(allowed) = self.owner_actions(prefix, grantee) else { return Some(granted) };
        let effective = granted.intersection(allowed);
        if !self.actions_on(None, prefix).includes(effective) {
            return Some(effective);
        }
        // The owner may have access to only a part of the prefix, which makes the robot no admin of the whole.
        let granted = Actions { admin: false, ..granted };
        let owner = self.owner_of(grantee);
        let parts = self.readable_prefixes(owner).into_iter().filter(|part| covers(prefix, part));
        let gains = parts.filter_map(|part| {
            let effective = granted.intersection(self.actions_on(owner, &part));
            (!self.actions_on(None, &part).includes(effective)).then_some(effective)
        });
        gains.reduce(Actions::union)
    }

    /// True if the prefix has an admin now, and would have none without the admin grants that `is_lost` selects by
    /// prefix, grantee and user.
    pub fn loses_last_admin(&self, prefix: &str, is_lost: impl Fn(&str, &str, &str) -> bool) -> bool {
        let mut has_admin = false;
        for (above, grantee) in
            Policy::prefixes(prefix).flat_map(|above| self.admins_on(above).map(move |to| (above, to)))
        {
            let accounts: Vec<&Principal> = if let Some(group) = grantee.strip_prefix(GROUP_PREFIX) {
                self.members_of(group).collect()
            } else {
                self.principals.get(grantee).into_iter().collect()
            };
            for user in accounts.into_iter().filter(|user| user.is_user() && self.principal(&user.name).is_some()) {
                if !is_lost(above, grantee, &user.name) {
                    return false;
                }
                has_admin = true;
            }
        }
        has_admin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PULL: Actions = Actions::PULL;
    const ADMIN: Actions = Actions::ALL;

    /// The users ada, who is in the group dev, and eve; and the robots ci and eve+ci.
    fn access(grants: &[(&str, &str, Actions)]) -> AccessControl {
        let mut access = AccessControl { is_login_required: true, ..AccessControl::default() };
        for name in ["ada", "eve", "ci", "eve+ci"] {
            let credential = if name.ends_with("ci") { "" } else { domain::token::PASSWORD_HASH_PREFIX }.to_owned();
            let groups = (name == "ada").then(|| "dev".to_owned()).into_iter().collect();
            let account = Principal { name: name.to_owned(), credential, groups, ..Principal::default() };
            access.set_account(name, Some(account));
        }
        for (prefix, grantee, actions) in grants {
            access.set_grant(prefix, grantee, Some(Grant { actions: *actions, tags: Vec::new() }));
        }
        access
    }

    #[test]
    fn prefix_is_public_through_all_clients_or_an_internet_network() {
        for grantee in ["*", "net:0.0.0.0/0", "net:::/0", "net:128.0.0.0/1", "net:10.0.0.0/7", "net:2001:db8::/32"] {
            let access = access(&[("open", grantee, PULL)]);
            let public = ["open", "open/app", "opened", ""].map(|prefix| access.is_public(prefix));
            assert_eq!(public, [true, true, false, false], "{grantee}");
        }
        for grantee in ["ada", "@dev", "net:10.1.0.0/16", "net:127.0.0.1/32", "net:fd00::/8"] {
            assert!(!access(&[("open", grantee, PULL)]).is_public("open"), "{grantee}");
        }
        assert!(!access(&[("open", "*", Actions::DELETE)]).is_public("open"));
        assert!(AccessControl::default().is_public("any"), "no login is required");
    }

    #[test]
    fn wider_audience_covers_a_narrower_one() {
        let access = access(&[("open", "*", PULL), ("lan", "net:10.0.0.0/8", PULL)]);
        let audiences = ["*", "net:0.0.0.0/0", "net:10.1.0.0/16"];
        assert_eq!(audiences.map(|audience| access.is_readable_by(audience, "open/app")), [true; 3]);
        assert_eq!(audiences.map(|audience| access.is_readable_by(audience, "lan/app")), [false, false, true]);
    }

    #[test]
    fn grant_to_a_users_robot_counts_only_as_far_as_its_owner_has_access() {
        let access = access(&[("read", "eve", PULL), ("open", "*", PULL), ("own", "eve", ADMIN)]);
        let effective =
            ["", "other", "open", "read", "own/app"].map(|it| access.effective_actions(it, "eve+ci", ADMIN));
        assert_eq!(effective, [Some(Actions { admin: false, ..ADMIN }), None, None, Some(PULL), Some(ADMIN)]);
        assert_eq!(access.effective_actions("other", "ci", ADMIN), Some(ADMIN));
        assert_eq!(["read", "own"].map(|prefix| access.is_limited_by_owner(prefix, "eve+ci", ADMIN)), [true, false]);
    }

    #[test]
    fn name_without_an_account_or_members_is_unclaimed() {
        let mut access = access(&[]);
        access.team_groups.insert_mut("team/devs".to_owned(), vec!["ada".to_owned()]);
        for grantee in ["ada", "eve+ci", "@dev", "@team/devs", "*", "net:10.0.0.0/8"] {
            assert!(!access.is_unclaimed(grantee), "{grantee}");
        }
        for grantee in ["Ada", "dev", "@ada", "eve+cd", "team/ci", "@team/dev"] {
            assert!(access.is_unclaimed(grantee), "{grantee}");
        }
    }

    #[test]
    fn only_users_on_the_prefix_or_a_parent_count_as_remaining_admins() {
        let loses = |others: &[(&str, &str, Actions)]| {
            let access = access(&[&[("a/b", "eve", ADMIN)], others].concat());
            access.loses_last_admin("a/b", |_, grantee, _| grantee == "eve")
        };
        assert!(loses(&[("a/b", "ci", ADMIN), ("a/b", "typo", ADMIN), ("a/b/c", "ada", ADMIN), ("a", "ada", PULL)]));
        assert!(!loses(&[("a", "@dev", ADMIN)]));
        assert!(!access(&[]).loses_last_admin("a/b", |_, _, _| true), "there was no admin to lose");
    }
}
