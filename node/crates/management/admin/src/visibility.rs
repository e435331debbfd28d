//! The repositories that a caller may see. Listings apply it before they count, measure or page.

use std::collections::BTreeSet;
use std::sync::Arc;

use domain::RepositoryName;
use state::access::{AccessControl, covers};
use state::rows::Policy;

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// None of these is under another.
    prefixes: Arc<BTreeSet<String>>,
    /// The namespaces that are hidden, although they may be under one of `prefixes`.
    removed: Arc<BTreeSet<String>>,
}

impl Visibility {
    pub fn all() -> Self {
        Visibility::under(&[String::new()].into())
    }

    /// The repositories that an account may pull. `None` is an anonymous client.
    #[allow(clippy::needless_pass_by_value, reason = "callers get the snapshot as an `Arc`")]
    pub fn of(access: Arc<AccessControl>, account: Option<&str>) -> Self {
        if access.is_login_required { Visibility::under(&access.readable_prefixes(account)) } else { Visibility::all() }
    }

    /// The repositories under any of `prefixes`.
    pub fn under(prefixes: &BTreeSet<String>) -> Self {
        let is_outermost = |prefix: &&String| !Policy::prefixes(prefix).skip(1).any(|above| prefixes.contains(above));
        let prefixes = Arc::new(prefixes.iter().filter(is_outermost).cloned().collect());
        Visibility { prefixes, removed: Arc::default() }
    }

    /// Hides what is left of removed namespaces, such as their trash, unless everything is visible.
    pub fn without(self, removed: BTreeSet<String>) -> Self {
        if self.is_all() { self } else { Visibility { removed: Arc::new(removed), ..self } }
    }

    pub fn is_all(&self) -> bool {
        self.prefixes.contains("")
    }

    pub fn includes(&self, repository: &RepositoryName) -> bool {
        self.covers(repository.as_str())
    }

    /// True if everything under `prefix` is visible, except for removed namespaces.
    pub fn covers(&self, prefix: &str) -> bool {
        Policy::prefixes(prefix).any(|above| self.prefixes.contains(above)) && !self.is_removed(prefix)
    }

    /// True for a name in a removed namespace that is hidden.
    pub fn is_removed(&self, name: &str) -> bool {
        Policy::prefixes(name).any(|above| self.removed.contains(above))
    }

    /// The sorted, disjoint prefixes that make up the visible part of `prefix`.
    pub fn prefixes_within<'a>(&'a self, prefix: &'a str) -> Vec<&'a str> {
        if self.covers(prefix) {
            return vec![prefix];
        }
        self.prefixes.iter().map(String::as_str).filter(|visible| covers(prefix, visible)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_match_whole_path_components() {
        let visibility = Visibility::under(&["team/api", "team/api/v2", "team-b"].map(str::to_owned).into());
        assert_eq!(
            ["team/api/v1", "team/api2", "team", ""].map(|it| visibility.covers(it)),
            [true, false, false, false]
        );
        assert_eq!(visibility.prefixes_within("team"), ["team/api"]);
        assert_eq!(visibility.prefixes_within("team-b/web"), ["team-b/web"]);
    }
}
