//! Which events concern a site.

use std::collections::BTreeSet;

use state::rows::{EventData, Policy, SITE_KINDS};

/// The prefixes under which a site may pull. None of them is under another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope(BTreeSet<String>);

impl Scope {
    /// `None` means all repositories.
    pub fn new(prefixes: Option<BTreeSet<String>>) -> Scope {
        let prefixes = prefixes.unwrap_or_else(|| [String::new()].into());
        let is_outermost = |prefix: &&String| !Policy::prefixes(prefix).skip(1).any(|above| prefixes.contains(above));
        Scope(prefixes.iter().filter(is_outermost).cloned().collect())
    }

    pub(super) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub fn covers(&self, name: &str) -> bool {
        Policy::prefixes(name).any(|prefix| self.0.contains(prefix))
    }

    pub fn includes(&self, event: &EventData) -> bool {
        match Audience::of(event) {
            Audience::NoSite => false,
            Audience::AllSites => true,
            Audience::Readers(repository) => self.covers(repository),
        }
    }
}

/// The sites that must learn of an event.
pub(super) enum Audience<'a> {
    NoSite,
    AllSites,
    /// Those that may pull from this repository.
    Readers(&'a str),
}

impl<'a> Audience<'a> {
    pub(super) fn of(event: &'a EventData) -> Audience<'a> {
        match &event.repository {
            _ if !SITE_KINDS.contains(&event.kind) => Audience::NoSite,
            Some(repository) => Audience::Readers(repository.as_str()),
            None => Audience::AllSites,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use domain::event::Kind;
    use domain::{Digest, RepositoryName};

    use super::*;

    pub(crate) fn scope(prefixes: &[&str]) -> Scope {
        Scope::new(Some(prefixes.iter().map(|prefix| (*prefix).to_owned()).collect()))
    }

    pub(crate) fn event(kind: Kind, repository: &str) -> EventData {
        let repository = RepositoryName::parse(repository).expect("a valid name");
        EventData::for_content(kind, &repository, &Digest::Sha256([1; 32]))
    }

    #[test]
    fn scope_includes_changes_under_its_prefixes_and_recoveries() {
        let team = scope(&["team"]);
        assert!(team.includes(&event(Kind::TagMoved, "team/app")));
        assert!(team.includes(&EventData::for_name(Kind::ClusterRecovered, "")));
        assert!(!team.includes(&event(Kind::TagMoved, "team2/app")));
        assert!(!team.includes(&event(Kind::RegionReady, "team/app")));
        assert!(!Scope::new(None).includes(&EventData::for_name(Kind::PolicyChanged, "team")));
    }

    #[test]
    fn grant_below_another_does_not_change_the_scope() {
        assert_eq!(scope(&["team", "team/app"]), scope(&["team"]));
        assert_eq!(scope(&["", "team"]), Scope::new(None));
    }
}
