//! The repositories that a caller may see. Listings apply it before they count, measure or page.

use std::collections::BTreeSet;
use std::sync::Arc;

use domain::RepositoryName;
use state::access::{AccessControl, covers};
use state::outcome::Refusal;
use state::rows::Policy;
use state::view::{Error, View};

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// None of these is under another.
    prefixes: Arc<BTreeSet<String>>,
    /// The namespaces that are hidden, although they may be under one of `prefixes`.
    removed: Arc<BTreeSet<String>>,
    /// Hidden repositories, which were deleted before their namespace was created.
    earlier: Arc<BTreeSet<String>>,
}

impl Visibility {
    pub fn all() -> Self {
        Visibility::under(&[String::new()].into())
    }

    pub(crate) fn none() -> Self {
        Visibility::under(&BTreeSet::new())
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
        Visibility { prefixes, removed: Arc::default(), earlier: Arc::default() }
    }

    /// Hides what is left of removed namespaces, such as their trash, unless everything is visible.
    pub fn without(self, removed: BTreeSet<String>) -> Self {
        if self.is_all() { self } else { Visibility { removed: Arc::new(removed), ..self } }
    }

    /// Hides the deleted repositories whose history belongs to a parent that is not visible.
    pub(crate) fn without_earlier_trash(self, view: &View) -> Result<Self, Error> {
        let mut earlier = BTreeSet::new();
        for prefix in self.prefixes.iter().filter(|prefix| !prefix.is_empty()) {
            for (name, _) in view.trash_usage_under(prefix)? {
                if view.repository(&name)?.is_none()
                    && let Some(deletion) = view.last_deletion(&name)?
                    && !self.covers(view.audience(name.as_str(), deletion.revision)?)
                {
                    earlier.insert(name.to_string());
                }
            }
        }
        Ok(Visibility { earlier: Arc::new(earlier), ..self })
    }

    pub fn is_all(&self) -> bool {
        self.prefixes.contains("")
    }

    pub fn includes(&self, repository: &RepositoryName) -> bool {
        self.covers(repository.as_str()) && !self.earlier.contains(repository.as_str())
    }

    /// True if everything under `prefix` is visible, except for removed namespaces.
    pub fn covers(&self, prefix: &str) -> bool {
        Policy::prefixes(prefix).any(|above| self.prefixes.contains(above)) && !self.is_removed(prefix)
    }

    /// The advice for a quota refusal. Its cause can reveal the limit, so the quota's whole prefix must be visible.
    pub(crate) fn quota_advice(&self, view: &View, refusal: &Refusal) -> &'static str {
        match *refusal {
            Refusal::QuotaExceeded { ref prefix, resource, used, requested, allowed } if self.covers(prefix) => {
                resource.advice_for(view.quota_cause(prefix, used, requested, allowed))
            }
            Refusal::QuotaExceeded { resource, .. } => resource.advice(),
            _ => "",
        }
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
