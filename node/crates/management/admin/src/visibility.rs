//! The repositories that a caller may see. Listings apply it before they count, measure or page.

use std::collections::BTreeSet;
use std::sync::Arc;

use domain::actor::Actor;
use domain::{RepositoryName, Revision};
use state::access::{AccessControl, covers};
use state::outcome::Refusal;
use state::rows::{Policy, TagMove, TrashUsage};
use state::view::{Error, View};

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// None of these is under another.
    prefixes: Arc<BTreeSet<String>>,
    /// The namespaces that are hidden, although they may be under one of `prefixes`.
    removed: Arc<BTreeSet<String>>,
    hides_accounts: bool,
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
        Visibility { prefixes, removed: Arc::default(), hides_accounts: false }
    }

    /// Hides what is left of removed namespaces, such as their trash, unless everything is visible.
    pub fn without(self, removed: BTreeSet<String>) -> Self {
        if self.is_all() { self } else { Visibility { removed: Arc::new(removed), ..self } }
    }

    /// A caller who has not logged in learns no names, because each is half of a login.
    pub(crate) fn for_anonymous(self, is_anonymous: bool) -> Self {
        Visibility { hides_accounts: is_anonymous, ..self }
    }

    pub(crate) fn hides_accounts(&self) -> bool {
        self.hides_accounts
    }

    /// The actor of a row, as the caller may see it.
    pub fn actor<'a>(&self, stored: &'a str) -> Actor<'a> {
        let actor = Actor::parse(stored);
        if self.hides_accounts { actor.concealed() } else { actor }
    }

    /// [`Visibility::actor`], for a reader.
    pub fn author(&self, stored: &str) -> String {
        let actor = self.actor(stored);
        domain::actor::label(actor.name, actor.type_name())
    }

    pub fn is_all(&self) -> bool {
        self.prefixes.contains("")
    }

    pub fn includes(&self, repository: &RepositoryName) -> bool {
        self.covers(repository.as_str())
    }

    /// False for what happened to an earlier repository of this name, which was deleted before its namespace began.
    pub(crate) fn includes_at(&self, view: &View, name: &RepositoryName, revision: Revision) -> Result<bool, Error> {
        // Security control: earlier-repository-hidden
        let is_visible = self.is_all() || self.covers(view.audience(name.as_str(), revision)?);
        Ok(is_visible)
    }

    /// The first revision whose deletions are visible. `None` if the repository's whole trash is.
    pub(crate) fn trash_start(&self, view: &View, name: &RepositoryName) -> Result<Option<Revision>, Error> {
        view.first_deletion(name)?.map_or(Ok(None), |first| self.first_visible(view, name, first))
    }

    /// The first revision of a repository that is visible. `None` if `oldest` is.
    pub(crate) fn first_visible(
        &self,
        view: &View,
        name: &RepositoryName,
        oldest: Revision,
    ) -> Result<Option<Revision>, Error> {
        let Revision(mut hidden) = oldest;
        if self.includes_at(view, name, Revision(hidden))? {
            return Ok(None);
        }
        // Every hidden revision precedes every visible one.
        let mut visible = view.revision().0 + 1;
        while hidden + 1 < visible {
            let middle = hidden.midpoint(visible);
            if self.includes_at(view, name, Revision(middle))? {
                visible = middle;
            } else {
                hidden = middle;
            }
        }
        Ok(Some(Revision(visible)))
    }

    /// The visible part of [`View::trash_usage`].
    pub(crate) fn trash_usage(&self, view: &View, name: &RepositoryName) -> Result<TrashUsage, Error> {
        match self.trash_start(view, name)? {
            Some(start) => view.trash_usage_since(name, start),
            None => view.trash_usage(name),
        }
    }

    /// The visible part of [`View::trash_usage_under`].
    pub(crate) fn trash_usage_under(
        &self,
        view: &View,
        prefix: &str,
    ) -> Result<Vec<(RepositoryName, TrashUsage)>, Error> {
        let mut all = view.trash_usage_under(prefix)?;
        if !self.is_all() {
            all.retain(|(name, _)| self.includes(name));
            for (name, usage) in &mut all {
                *usage = self.trash_usage(view, name)?;
            }
            all.retain(|(_, usage)| usage.manifests + usage.tags > 0);
        }
        Ok(all)
    }

    /// How many of a tag's moves are visible, newest first. They end at a hidden deletion, so a tag that a team took
    /// over keeps its history even if its repository is deleted and restored.
    pub(crate) fn count_moves<'a>(
        &self,
        view: &View,
        name: &RepositoryName,
        moves: impl IntoIterator<Item = &'a TagMove>,
    ) -> Result<usize, Error> {
        let mut count = 0;
        for change in moves {
            if change.digest.is_none() && !self.includes_at(view, name, change.revision)? {
                break;
            }
            count += 1;
        }
        Ok(count)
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
