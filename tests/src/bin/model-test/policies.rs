//! The model of policies: each setting comes from the longest prefix that names it, and teams add to it.

use std::collections::BTreeMap;

use crate::model::IMPORTED;

#[derive(Clone, Default)]
pub(crate) struct Policies {
    /// The flags of `policy set` and their values, by prefix.
    operators: BTreeMap<String, BTreeMap<&'static str, String>>,
    /// By namespace. Their author administers every namespace.
    pub(crate) teams: BTreeMap<String, TeamPolicy>,
}

#[derive(Clone, Copy)]
pub(crate) struct TeamPolicy {
    pub(crate) immutable_tags: Option<&'static str>,
    pub(crate) trash_ms: Option<u64>,
}

/// `name` and all its prefixes, longest first.
pub(crate) fn prefixes(name: &str) -> impl Iterator<Item = &str> {
    std::iter::once(name).chain(name.rmatch_indices('/').map(|(end, _)| &name[..end])).chain([""])
}

pub(crate) fn is_under(name: &str, prefix: &str) -> bool {
    prefixes(name).any(|candidate| candidate == prefix)
}

impl Policies {
    pub(crate) fn set(&mut self, prefix: &str, setting: &'static str, value: &str) {
        self.operators.entry(prefix.to_owned()).or_default().insert(setting, value.to_owned());
    }

    pub(crate) fn inherit(&mut self, prefix: &str, setting: &str) {
        self.operators.entry(prefix.to_owned()).or_default().remove(setting);
    }

    pub(crate) fn remove(&mut self, prefix: &str) {
        self.operators.remove(prefix);
    }

    pub(crate) fn remove_under(&mut self, namespace: &str) {
        self.operators.retain(|prefix, _| !is_under(prefix, namespace));
        self.teams.retain(|prefix, _| !is_under(prefix, namespace));
    }

    /// Every prefix, with each setting that it names.
    pub(crate) fn named(&self) -> Vec<(String, &'static str)> {
        let policies = self.operators.iter();
        policies.flat_map(|(prefix, own)| own.keys().map(|setting| (prefix.clone(), *setting))).collect()
    }

    /// True if any prefix names the setting.
    pub(crate) fn names(&self, setting: &str) -> bool {
        self.operators.values().any(|own| own.contains_key(setting))
    }

    /// The prefixes of `name` that name the setting, with their values, longest first.
    pub(crate) fn above<'a>(&'a self, name: &'a str, setting: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        prefixes(name).filter_map(move |prefix| Some((prefix, self.operators.get(prefix)?.get(setting)?.as_str())))
    }

    pub(crate) fn value<'a>(&'a self, name: &'a str, setting: &'a str) -> Option<&'a str> {
        self.above(name, setting).next().map(|(_, value)| value)
    }

    /// The team policies of `name` and its prefixes, longest first.
    fn teams_above(&self, name: &str) -> Vec<TeamPolicy> {
        prefixes(name).filter_map(|prefix| self.teams.get(prefix).copied()).collect()
    }

    pub(crate) fn has_operators_trash(&self, name: &str) -> bool {
        self.value(name, "trash").is_some_and(|period| period != "off")
    }

    pub(crate) fn has_default_trash(&self, repository: &str) -> bool {
        self.value(repository, "trash").is_none()
            && self.teams_above(repository).iter().all(|team| team.trash_ms.is_none())
    }

    /// True if every deletion can be undone.
    pub(crate) fn has_trash(&self, repository: &str) -> bool {
        if self.has_default_trash(repository) {
            // Eviction and the pruning of an edge site skip the default trash.
            let has_size_limit = self.value(repository, "retention").is_some_and(|rules| rules.contains("size="));
            return !has_size_limit && repository != IMPORTED;
        }
        let team_trash_ms = self.teams_above(repository).iter().find_map(|team| team.trash_ms);
        // `off` binds the teams, except on the root.
        let is_default = self.above(repository, "trash").all(|(prefix, _)| prefix.is_empty());
        self.has_operators_trash(repository) || (is_default && team_trash_ms > Some(0))
    }

    pub(crate) fn is_immutable(&self, repository: &str, tag: &str) -> bool {
        let selects = |glob: &str| glob.strip_suffix('*').is_some_and(|start| tag.starts_with(start));
        self.value(repository, "immutable-tags").is_some_and(selects)
            || self.teams_above(repository).iter().any(|team| team.immutable_tags.is_some_and(selects))
    }

    /// True if any placement lists the region.
    pub(crate) fn places_in(&self, region: &str) -> bool {
        let mut placements = self.operators.values().filter_map(|own| own.get("placement"));
        placements.any(|regions| regions.split(',').any(|name| name == region))
    }

    /// A later region of the same name is not in the placements of one that has left.
    pub(crate) fn forget_region(&mut self, region: &str) {
        for regions in self.operators.values_mut().filter_map(|own| own.get_mut("placement")) {
            *regions = Vec::from_iter(regions.split(',').filter(|name| *name != region)).join(",");
        }
    }

    /// True if strict residency keeps the repository's layers out of the region.
    pub(crate) fn excludes(&self, repository: &str, region: &str) -> bool {
        let placement = self.value(repository, "placement").filter(|regions| *regions != "everywhere");
        self.value(repository, "residency") == Some("strict")
            && placement.is_some_and(|regions| regions.split(',').all(|name| name != region))
    }
}
