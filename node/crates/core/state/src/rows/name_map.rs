//! Selects an import's repositories, and translates their names in both directions.

use domain::RepositoryName;

use super::Policy;
use crate::glob::Glob;

/// The default selects every repository and keeps its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameMap {
    /// Prepended to every name, after `renames`.
    pub prefix: String,
    /// Replaces a source prefix with another. The longest match applies, and either side may be empty.
    pub renames: Vec<(String, String)>,
    /// Globs that match a source name or one of its parents. `*` also matches `/`. Empty selects all.
    pub include: Vec<String>,
    /// Like `include`, and takes precedence.
    pub exclude: Vec<String>,
}

/// The rest of `name` after the path components in `prefix`.
fn strip<'a>(prefix: &str, name: &'a str) -> Option<&'a str> {
    let rest = name.strip_prefix(prefix)?;
    if prefix.is_empty() || rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

fn join(parts: &[&str]) -> String {
    parts.iter().copied().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

impl NameMap {
    /// True if a source repository passes the filters.
    pub fn selects(&self, source: &str) -> bool {
        let matches = |text: &String| {
            let glob = Glob::new(text);
            Policy::prefixes(source).any(|prefix| glob.matches(prefix))
        };
        (self.include.is_empty() || self.include.iter().any(matches)) && !self.exclude.iter().any(matches)
    }

    /// Returns `None` if the repository is not selected, or its local name would be invalid.
    pub fn to_local(&self, source: &str) -> Option<RepositoryName> {
        let renamed = self.renames.iter().filter_map(|(from, to)| Some((to.as_str(), strip(from, source)?)));
        let (to, rest) = renamed.min_by_key(|(_, rest)| rest.len()).unwrap_or(("", source));
        RepositoryName::parse(&join(&[&self.prefix, to, rest])).ok().filter(|_| self.selects(source))
    }

    /// Returns the source names that map to `local`, starting with the most specific rename.
    pub fn sources(&self, local: &RepositoryName) -> Vec<RepositoryName> {
        let Some(name) = strip(&self.prefix, local.as_str()) else { return Vec::new() };
        let mut candidates: Vec<_> =
            self.renames.iter().filter_map(|(from, to)| Some((from.as_str(), strip(to, name)?))).collect();
        candidates.push(("", name));
        candidates.sort_by_key(|(_, rest)| rest.len());
        let names = candidates.into_iter().filter_map(|(from, rest)| RepositoryName::parse(&join(&[from, rest])).ok());
        names.filter(|source| self.to_local(source.as_str()).as_ref() == Some(local)).collect()
    }

    /// The first of [`NameMap::sources`].
    pub fn to_source(&self, local: &RepositoryName) -> Option<RepositoryName> {
        self.sources(local).into_iter().next()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn longest_rename_applies_before_the_prefix() {
        let renames = [("team", "a"), ("team/web", "b"), ("library", "")].map(|(from, to)| (from.into(), to.into()));
        let map = NameMap { prefix: "old".into(), renames: renames.into(), ..NameMap::default() };
        let local = ["team/api", "team/web/ui", "teams", "library/nginx"].map(|name| map.to_local(name).unwrap());
        assert_eq!(local.map(|name| name.to_string()), ["old/a/api", "old/b/ui", "old/teams", "old/nginx"]);
    }

    #[test]
    fn exclusion_overrides_inclusion() {
        let map = NameMap { include: vec!["team".into()], exclude: vec!["*/tmp-*".into()], ..NameMap::default() };
        assert_eq!(["team/a/b", "teams", "team/tmp-1"].map(|name| map.selects(name)), [true, false, false]);
    }

    proptest! {
        #[test]
        fn mapping_is_reversible(
            prefix in "[ab]?",
            renames in prop::collection::vec(("([ab](/[ab])?)?", "([ab](/[ab])?)?"), 0..4),
            source in "[ab]{1,2}(/[ab]){0,3}",
        ) {
            let map = NameMap { prefix, renames, ..NameMap::default() };
            if let Some(local) = map.to_local(&source) {
                prop_assert!(map.sources(&local).iter().any(|name| name.as_str() == source));
            }
        }
    }
}
