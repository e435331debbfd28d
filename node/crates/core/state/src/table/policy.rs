//! Reads that work out which policies, quotas and deletion rules apply to a name, and the row that records which
//! settings a policy inherits.

use domain::{Durability, RepositoryName};

use super::Error;
use super::expiry::{ExpiryRow, expiry_key};
use super::identity::named;
use super::read::ReadState;
use super::space::{self, Space};
use super::trash::{PeriodRow, ceiling_key, period_key};
use crate::codec::impl_row;
use crate::level::{DEFAULT_TRASH_MS, SAFE_DEFAULTS_LEVEL, SAFETY_LEVEL};
use crate::rows::{
    DeletionRules, OwnSettings, Policy, PolicyLayer, QuotaRow, Retention, RetentionRow, TeamPolicy, TeamPolicyRow,
};

impl_row!(OwnSettings { durability, sparse, immutable_tags });

/// Combines the settings of a name's prefixes.
pub(crate) trait ReadPolicies: ReadState {
    fn own_settings(&self, prefix: &str) -> Result<OwnSettings, Error> {
        if !self.contains_key(&space::policy(prefix))? {
            return Ok(OwnSettings::default());
        }
        Ok(self.row(&space::own_settings(prefix))?.unwrap_or(OwnSettings::ALL))
    }

    /// Returns the longest prefix of `name` that has a policy, and that policy with the values that it inherits. Teams
    /// can have more immutable tags: see `deletion_rules`.
    fn effective_policy(&self, name: &str) -> Result<(String, Policy), Error> {
        let (prefix, policy): (String, Policy) = self.effective(name, space::policy)?;
        if let Some((cache, _)) = self.active_cache_of(name)?.filter(|(cache, _)| cache.len() > prefix.len()) {
            return Ok((cache, cache_policy()));
        }
        let own: Option<OwnSettings> = if prefix.is_empty() { None } else { self.row(&space::own_settings(&prefix))? };
        let Some(own) = own else { return Ok((prefix, policy)) };
        let parent = self.inherited_policy(&prefix)?;
        let policy = Policy {
            durability: if own.durability { policy.durability } else { parent.durability },
            sparse: if own.sparse { policy.sparse } else { parent.sparse },
            immutable_tags: if own.immutable_tags { policy.immutable_tags } else { parent.immutable_tags },
        };
        Ok((prefix, policy))
    }

    /// Returns the policy that a prefix would have without one of its own.
    fn inherited_policy(&self, prefix: &str) -> Result<Policy, Error> {
        if self.active_cache_of(prefix)?.is_some_and(|(cache, _)| cache == prefix) {
            return Ok(cache_policy());
        }
        let Some(parent) = Policy::prefixes(prefix).nth(1) else { return Ok(Policy::default()) };
        Ok(self.effective_policy(parent)?.1)
    }

    /// Returns all policies, sorted by prefix, with the values that they inherit.
    fn policies(&self) -> Result<Vec<(String, Policy)>, Error> {
        let prefixes: Vec<String> = self.keys(&space::root(Space::Policies), None, usize::MAX)?;
        prefixes.iter().map(|prefix| self.effective_policy(prefix)).collect()
    }

    /// True if `name` is in a cache below `prefix`. The deletion rules and quota of `prefix` are for pushed content.
    fn is_exempt_from(&self, prefix: &str, name: &str) -> Result<bool, Error> {
        let cache = self.cache_of(name)?.filter(|(_, row)| row.upstream.is_some() || row.is_purging);
        let is_in_cache = cache.is_some_and(|(cache, _)| cache.len() > prefix.len());
        Ok(is_in_cache && self.is_level_active(SAFETY_LEVEL)?)
    }

    /// Returns the quota set on exactly this prefix.
    fn quota(&self, prefix: &str) -> Result<Option<QuotaRow>, Error> {
        self.row(&space::quota(prefix))
    }

    /// Returns the quotas that a repository counts for, longest prefix first.
    fn quotas_of(&self, repository: &RepositoryName) -> Result<Vec<(String, QuotaRow)>, Error> {
        let mut quotas = Vec::new();
        for prefix in Policy::prefixes(repository.as_str()) {
            if let Some(row) = self.quota(prefix)?
                && !self.is_exempt_from(prefix, repository.as_str())?
            {
                quotas.push((prefix.to_owned(), row));
            }
        }
        Ok(quotas)
    }

    /// The retention that operators have set, without that of teams.
    fn operator_retention(&self, name: &str) -> Result<(String, RetentionRow), Error> {
        let (prefix, row): (String, RetentionRow) = self.effective(name, space::retention)?;
        if row != RetentionRow::default() && self.is_exempt_from(&prefix, name)? {
            return Ok((String::new(), RetentionRow::default()));
        }
        Ok((prefix, row))
    }

    /// The retention of all layers, and the prefix whose scan covers `name`.
    fn effective_retention(&self, name: &str) -> Result<(String, RetentionRow), Error> {
        let rules = self.deletion_rules(name)?;
        Ok((rules.retention_prefix, rules.retention))
    }

    fn deletion_rules(&self, name: &str) -> Result<DeletionRules, Error> {
        // Nothing may stop a removal halfway, and no rule may delete images that belong in the trash.
        if let Some((_, removal)) = self.namespace_removal(name)? {
            let trash_ms = if self.is_cached(name)? { 0 } else { removal.trash_ms };
            return Ok(DeletionRules { trash_ms, ..DeletionRules::default() });
        }
        let mut rules = DeletionRules::combine(&self.policy_layers(name)?);
        if rules.trash_ms > 0 && self.is_trash_forbidden(name)? {
            rules.trash_ms = 0;
        } else if rules.trash_ms == 0 && self.has_default_trash(name)? {
            rules.trash_ms = DEFAULT_TRASH_MS;
        }
        Ok(rules)
    }

    /// True in a cache, also while it is purged.
    fn is_cached(&self, name: &str) -> Result<bool, Error> {
        Ok(self.cache_of(name)?.is_some_and(|(_, row)| row.upstream.is_some() || row.is_purging))
    }

    /// True if no policy sets a trash period for `name`, or turns its trash off. The default is no layer, so that
    /// any choice replaces it.
    fn has_default_trash(&self, name: &str) -> Result<bool, Error> {
        if !self.is_level_active(SAFE_DEFAULTS_LEVEL)? || self.nearest::<PeriodRow>(name, period_key)?.is_some() {
            return Ok(false);
        }
        for prefix in Policy::prefixes(name).filter(|prefix| !prefix.is_empty()) {
            let team: Option<TeamPolicyRow> = self.row(&named(Space::TeamPolicies, prefix))?;
            if team.is_some_and(|row| row.policy.trash_ms.is_some()) {
                return Ok(false);
            }
        }
        Ok(!self.is_cached(name)? && self.namespace_removal(name)?.is_none())
    }

    fn is_trash_forbidden(&self, name: &str) -> Result<bool, Error> {
        let (prefix, PeriodRow(period_ms)) = self.effective(name, period_key)?;
        Ok(period_ms == 0 && self.contains_key(&ceiling_key(&prefix))?)
    }

    /// Returns the layers of a repository or prefix in order. Each setting of the operators is a layer, because each
    /// can come from another prefix. A cache has no trash and no team's settings: its upstream has the originals.
    fn policy_layers(&self, name: &str) -> Result<Vec<PolicyLayer>, Error> {
        let mut layers = Vec::new();
        let immutable_tags = self.effective_policy(name)?.1.immutable_tags;
        if !immutable_tags.is_empty() {
            let settings = TeamPolicy { immutable_tags, ..TeamPolicy::default() };
            layers.push(PolicyLayer::of_operators(self.immutable_tags_source(name)?, settings));
        }
        let (prefix, RetentionRow { retention, pulls_tracked_since_ms }) = self.operator_retention(name)?;
        if !prefix.is_empty() || retention != Retention::default() {
            let settings = TeamPolicy { retention: Some(retention), ..TeamPolicy::default() };
            layers.push(PolicyLayer { pulls_tracked_since_ms, ..PolicyLayer::of_operators(&prefix, settings) });
        }
        let (prefix, ExpiryRow(expire)) = self.effective(name, expiry_key)?;
        if !expire.is_empty() && !self.is_exempt_from(&prefix, name)? {
            layers.push(PolicyLayer::of_operators(&prefix, TeamPolicy { expire, ..TeamPolicy::default() }));
        }
        if self.active_cache_of(name)?.is_some() {
            return Ok(layers);
        }
        let (prefix, PeriodRow(period_ms)) = self.effective(name, period_key)?;
        if period_ms > 0 {
            let settings = TeamPolicy { trash_ms: Some(period_ms), ..TeamPolicy::default() };
            layers.push(PolicyLayer::of_operators(&prefix, settings));
        }
        let first_team = layers.len();
        for prefix in Policy::prefixes(name).filter(|prefix| !prefix.is_empty()) {
            if let Some(row) = self.row(&named(Space::TeamPolicies, prefix))? {
                layers.insert(first_team, PolicyLayer::of_team(prefix, row));
            }
        }
        Ok(layers)
    }

    /// The prefix that sets the operators' immutable tags.
    fn immutable_tags_source<'a>(&self, name: &'a str) -> Result<&'a str, Error> {
        for prefix in Policy::prefixes(name) {
            if self.own_settings(prefix)?.immutable_tags {
                return Ok(prefix);
            }
        }
        Ok("")
    }
}

impl<S: ReadState + ?Sized> ReadPolicies for S {}

/// A cache inherits neither durability nor immutable tags, because its upstream has the original.
fn cache_policy() -> Policy {
    Policy { durability: Durability::Local, ..Policy::default() }
}
