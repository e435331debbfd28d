//! The secondary indexes of [`AccessControl`], and the changes that keep them current.

use rpds::RedBlackTreeSetSync;

use super::{AccessControl, SortedMap};
use crate::rows::{Grant, Principal};

/// A sorted map from a key to several names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index<K: Ord = String>(RedBlackTreeSetSync<(K, String)>);

impl<K: Ord> Index<K> {
    fn set(&mut self, key: K, name: &str, is_present: bool) {
        let entry = (key, name.to_owned());
        if is_present {
            self.0.insert_mut(entry);
        } else {
            self.0.remove_mut(&entry);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.size()
    }

    pub(super) fn starting_at(&self, key: K) -> impl Iterator<Item = &(K, String)> {
        self.0.range((key, String::new())..)
    }
}

impl Index {
    pub(crate) fn get<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let key = key.to_owned();
        self.starting_at(key.clone()).take_while(move |(other, _)| *other == key).map(|(_, name)| name.as_str())
    }

    /// The keys that start with `prefix`, once for each of their names.
    pub(crate) fn with_prefix(&self, prefix: String) -> impl Iterator<Item = &(String, String)> {
        self.starting_at(prefix.clone()).take_while(move |(key, _)| key.starts_with(&prefix))
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Indexes {
    pub(crate) prefixes_by_grantee: Index,
    /// A grant is its prefix, a zero byte and its grantee.
    pub(crate) grants_by_author: Index,
    pub(crate) accounts_by_lowercase_name: Index,
    /// The key is the robot's name, and the value its namespace.
    pub(crate) team_robots: Index,
    pub(super) admins_by_prefix: Index,
    pub(super) members_by_group: Index,
    pub(super) robots_by_owner: Index,
    pub(super) users_by_subject: Index,
    /// The cluster times at which an account, its previous secret or its robots become inactive.
    pub(super) accounts_by_expiry: Index<u64>,
}

impl Indexes {
    fn set_account(&mut self, account: &Principal, is_present: bool) {
        let name = &account.name;
        self.accounts_by_lowercase_name.set(name.to_ascii_lowercase(), name, is_present);
        for group in account.all_groups().chain(account.team_groups.iter().map(String::as_str)) {
            self.members_by_group.set(group.to_owned(), name, is_present);
        }
        if let Some(namespace) = account.namespace() {
            self.team_robots.set(name.clone(), namespace, is_present);
        }
        if let Some(owner) = account.owner() {
            self.robots_by_owner.set(owner.to_owned(), name, is_present);
        }
        if let Some(expires_ms) = account.expires_ms {
            self.accounts_by_expiry.set(expires_ms, name, is_present);
        }
        if let Some(previous) = &account.previous_secret {
            self.accounts_by_expiry.set(previous.until_ms, name, is_present);
        }
        if let Some(sso) = &account.sso {
            self.users_by_subject.set(sso.subject.clone(), name, is_present);
            self.accounts_by_expiry.set(sso.robots_until_ms, name, is_present);
        }
    }
}

/// In each method, `None` removes the item.
impl AccessControl {
    pub(crate) fn set_account(&mut self, name: &str, account: Option<Principal>) {
        if let Some(before) = self.principals.get(name) {
            self.indexes.set_account(before, false);
            self.unapproved.remove_mut(name);
            self.principals.remove_mut(name);
        }
        let Some(account) = account else { return };
        if account.lacks_approval(&self.approved_issuers) {
            self.unapproved.insert_mut(name.to_owned());
        }
        self.indexes.set_account(&account, true);
        self.principals.insert_mut(name.to_owned(), account);
    }

    pub(crate) fn set_grant(&mut self, prefix: &str, grantee: &str, grant: Option<Grant>) {
        self.indexes.prefixes_by_grantee.set(grantee.to_owned(), prefix, grant.is_some());
        let is_admin = grant.as_ref().is_some_and(|grant| grant.actions.admin);
        self.indexes.admins_by_prefix.set(prefix.to_owned(), grantee, is_admin);
        let mut grants = self.grants.get(prefix).cloned().unwrap_or_default();
        let count = |grant: Option<&Grant>| usize::from(grant.is_some_and(|it| !it.actions.reserved().is_empty()));
        self.reserved_grants = self.reserved_grants + count(grant.as_ref()) - count(grants.get(grantee));
        set_entry(&mut grants, grantee, grant);
        if grants.is_empty() {
            self.grants.remove_mut(prefix);
        } else {
            self.grants.insert_mut(prefix.to_owned(), grants);
        }
    }

    pub(crate) fn set_author(&mut self, grant: &str, author: Option<String>) {
        if let Some(before) = self.authors.get(grant) {
            self.indexes.grants_by_author.set(before.clone(), grant, false);
        }
        if let Some(author) = &author {
            self.indexes.grants_by_author.set(author.clone(), grant, true);
        }
        set_entry(&mut self.authors, grant, author);
    }
}

pub(crate) fn set_entry<V>(map: &mut SortedMap<V>, name: &str, value: Option<V>) {
    if let Some(value) = value {
        map.insert_mut(name.to_owned(), value);
    } else {
        map.remove_mut(name);
    }
}
