//! What a kind of entry gets to see while a run is planned.

use std::collections::BTreeSet;

use proto::admin::CheckSettingResponse;

use super::{Settings, Snapshot};
use crate::commands::policies::apply::{Entries, ResourceId};

/// Selects the resources of one kind.
type Field<T> = fn(&Settings) -> &Entries<T>;

/// The inputs from which the target settings are built.
pub(crate) struct Merge<'a> {
    pub(crate) file: &'a Settings,
    pub(crate) cluster: &'a Snapshot,
    pub(crate) pruned: BTreeSet<ResourceId>,
    /// The robots among `pruned`.
    pub(crate) pruned_robots: BTreeSet<String>,
    /// The file's entries that must have no effect.
    pub(crate) skipped: &'a BTreeSet<ResourceId>,
}

impl Merge<'_> {
    /// The stored resources that stay, and the declared ones. `complete` fills in what a declared one leaves open.
    pub(crate) fn complete<T: Clone>(
        &self,
        field: Field<T>,
        complete: impl Fn(T, Option<&T>, Option<&CheckSettingResponse>) -> T,
    ) -> Entries<T> {
        let stored = field(&self.cluster.settings);
        let mut entries = stored.clone();
        entries.retain(|id, _| !self.pruned.contains(id));
        for (id, declared) in field(self.file).iter().filter(|(id, _)| !self.skipped.contains(*id)) {
            entries.insert(id.clone(), complete(declared.clone(), stored.get(id), self.cluster.comparisons.get(id)));
        }
        entries
    }

    pub(crate) fn combine<T: Clone>(&self, field: Field<T>) -> Entries<T> {
        self.complete(field, |declared, _, _| declared)
    }

    /// For resources that are named after an account, and that a cluster deletes with it.
    pub(crate) fn combine_for_accounts<T: Clone>(&self, field: Field<T>) -> Entries<T> {
        let mut entries = self.combine(field);
        entries.retain(|id, _| !self.pruned_robots.contains(&id.name) || field(self.file).contains_key(id));
        entries
    }
}

/// A cluster's settings before and after a run.
pub(crate) struct Transition<'a> {
    pub(crate) file: &'a Settings,
    pub(crate) cluster: &'a Snapshot,
    pub(crate) target: &'a Settings,
    pub(crate) changed: BTreeSet<ResourceId>,
}

impl Transition<'_> {
    pub(crate) fn current(&self) -> &Settings {
        &self.cluster.settings
    }

    /// The resources that are created or updated, each with its old and new value.
    pub(crate) fn writes<T>(&self, field: Field<T>) -> Vec<(&ResourceId, Option<&T>, &T)> {
        let written = field(self.target).iter().filter(|(id, _)| self.changed.contains(*id));
        written.map(|(id, new)| (id, field(self.current()).get(id), new)).collect()
    }

    /// The resources that are deleted, each with its old value.
    pub(crate) fn removals<T>(&self, field: Field<T>) -> Vec<(&ResourceId, &T)> {
        field(self.current()).iter().filter(|(id, _)| !field(self.target).contains_key(*id)).collect()
    }

    /// True for a new robot, and for `@GROUP` if the group gets its first member.
    pub(crate) fn creates(&self, grantee: &str) -> bool {
        self.target.has_grantee(grantee) && !self.current().has_grantee(grantee)
    }

    pub(crate) fn creates_robot(&self, name: &str) -> bool {
        !name.starts_with('@') && self.creates(name)
    }

    /// Refuses a reference to a robot that this run deletes.
    pub(crate) fn check_not_pruned(&self, name: &str) -> Result<(), String> {
        if self.current().has_account(name) && !self.target.has_account(name) {
            return Err(format!(
                "--prune would delete the robot `{name}`; declare it as a [[robot]], or remove it here"
            ));
        }
        Ok(())
    }

    /// Refuses a reference to an account that does not exist after this run.
    pub(crate) fn check_account(&self, name: &str) -> Result<(), String> {
        self.check_not_pruned(name)?;
        if self.target.has_account(name) {
            return Ok(());
        }
        Err(format!("there is no user or robot `{name}`; declare a [[robot]], or first run `cluster-cli user create`"))
    }
}
