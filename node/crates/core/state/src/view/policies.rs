//! Reads where the settings of a policy come from, the policies of teams, and data residency.

use std::collections::BTreeSet;

use domain::{RegionId, RepositoryName, Tag};

use super::{Error, View};
use crate::apply::immutability::Immutability;
use crate::rows::{
    DeletionRules, ExpiryRule, OwnSettings, Placement, Policy, PolicyLayer, QuotaRow, RetentionRow, TeamPolicyRow,
};
use crate::table::derived;
use crate::table::expiry::{ExpiryRow, expiry_key};
use crate::table::identity::named;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, parse_key};
use crate::table::remote::{FlagRow, schema1_key};
use crate::table::row_counts::RowCounts;
use crate::table::scan::setting_key;
use crate::table::space::{self, Space};
use crate::table::team::policy_key;
use crate::table::zones::resident_placement;

/// The rows of exactly one prefix.
#[derive(Debug)]
pub struct StoredPolicy {
    /// Only the values that [`View::own_settings`] names apply.
    pub policy: Policy,
    pub placement: Option<Placement>,
    pub quota: Option<QuotaRow>,
    pub retention: Option<RetentionRow>,
    pub schema1: Option<bool>,
    pub strict_residency: Option<bool>,
    pub scan: Option<bool>,
    pub expire: Option<Vec<ExpiryRule>>,
}

impl View {
    pub fn stored_policy(&self, prefix: &str) -> Result<Option<StoredPolicy>, Error> {
        let Some(policy) = self.rows.row(&space::policy(prefix))? else { return Ok(None) };
        let is_on = |FlagRow(is_on)| is_on;
        let mut quota = self.rows.quota(prefix)?;
        if let Some(row) = &mut quota {
            row.used.bytes += self.team_trash_bytes(prefix)?;
        }
        Ok(Some(StoredPolicy {
            policy,
            placement: self.rows.row(&space::placement(prefix))?,
            quota,
            retention: self.rows.row(&space::retention(prefix))?,
            schema1: self.rows.row(&schema1_key(prefix))?.map(is_on),
            strict_residency: self.rows.row(&space::residency(prefix))?.map(is_on),
            scan: self.rows.row(&setting_key(prefix))?.map(is_on),
            expire: self.rows.row(&expiry_key(prefix))?.map(|ExpiryRow(rules)| rules),
        }))
    }

    /// True for an immutable tag, and for the signature tag of an immutable image.
    pub fn is_tag_protected(&self, repository: &RepositoryName, tag: &Tag) -> Result<bool, Error> {
        Ok(Immutability::of(&self.rows, repository)?.is_protected(tag)?)
    }

    /// The immutable tags, trash period and retention of a repository or prefix, from operators and teams together.
    pub fn deletion_rules(&self, name: &str) -> Result<DeletionRules, Error> {
        Ok(self.rows.deletion_rules(name)?)
    }

    /// The settings that [`View::deletion_rules`] combines, in order. A cache has none from teams.
    pub fn policy_layers(&self, name: &str) -> Result<Vec<PolicyLayer>, Error> {
        Ok(self.rows.policy_layers(name)?)
    }

    /// True if the operators have turned the trash off, and that overrules the periods of teams.
    pub fn is_trash_forbidden(&self, name: &str) -> Result<bool, Error> {
        Ok(self.rows.is_trash_forbidden(name)?)
    }

    /// The team policy of exactly this prefix.
    pub fn team_policy(&self, prefix: &str) -> Result<Option<PolicyLayer>, Error> {
        Ok(self.rows.row(&policy_key(prefix))?.map(|row| PolicyLayer::of_team(prefix, row)))
    }

    /// The team policies whose prefix starts with `start`, sorted by prefix.
    pub fn team_policies(&self, start: &str) -> Result<Vec<PolicyLayer>, Error> {
        let rows: Vec<(String, TeamPolicyRow)> = self.rows.list(&policy_key(start), None, usize::MAX)?;
        Ok(rows.into_iter().map(|(rest, row)| PolicyLayer::of_team(&format!("{start}{rest}"), row)).collect())
    }

    /// The prefixes that start with `start` and have a policy of the operators, sorted.
    pub fn policy_prefixes(&self, start: &str) -> Result<Vec<String>, Error> {
        let rests: Vec<String> = self.rows.keys(&space::policy(start), None, usize::MAX)?;
        Ok(rests.iter().map(|rest| format!("{start}{rest}")).collect())
    }

    pub fn team_policy_count(&self) -> Result<usize, Error> {
        Ok(derived::read::<RowCounts>(&self.rows)?.of(Space::TeamPolicies).unwrap_or(0))
    }

    /// The team policies at, above and under a prefix, sorted.
    pub fn related_team_policies(&self, prefix: &str) -> Result<Vec<PolicyLayer>, Error> {
        let rows = self.rows.related::<TeamPolicyRow>(prefix, policy_key)?;
        Ok(rows.into_iter().map(|(prefix, row)| PolicyLayer::of_team(&prefix, row)).collect())
    }

    /// The prefixes from `first` on that have a policy of teams, or of the operators. They are sorted, and read lazily.
    pub fn policy_prefixes_from(
        &self,
        is_team: bool,
        first: &str,
    ) -> Result<impl Iterator<Item = Result<String, Error>> + use<>, Error> {
        let space = if is_team { Space::TeamPolicies } else { Space::Policies };
        let entries = self.scan_from(space, &named(space, first))?;
        Ok(entries.map(|entry| -> Result<String, Error> { Ok(parse_key(&entry?.0, 1)?) }))
    }

    /// The longest prefix of `name` that has a policy of the operators.
    pub fn policy_prefix_of(&self, name: &str) -> Result<String, Error> {
        Ok(self.rows.effective::<Policy>(name, space::policy)?.0)
    }

    /// A prefix without a policy has no settings of its own.
    pub fn own_settings(&self, prefix: &str) -> Result<OwnSettings, Error> {
        Ok(self.rows.own_settings(prefix)?)
    }

    /// Returns the prefix that sets the residency of `name`, and whether it is strict.
    pub fn residency(&self, name: &str) -> Result<(String, bool), Error> {
        let (prefix, FlagRow(is_strict)) = self.rows.effective(name, space::residency)?;
        Ok((prefix, is_strict))
    }

    /// True if other regions may hold the blobs of `name` while regions of its placement cannot.
    pub fn allows_stand_ins(&self, name: &str) -> Result<bool, Error> {
        Ok(crate::apply::allows_stand_ins(&self.rows, name, self.rows.effective_policy(name)?.1.durability)?)
    }

    /// Returns the only regions that may handle the blobs of `name`, or `None` if all may.
    pub fn resident_regions(&self, name: &str) -> Result<Option<BTreeSet<RegionId>>, Error> {
        Ok(match resident_placement(&self.rows, name)? {
            Placement::Everywhere => None,
            Placement::Regions(regions) => Some(regions),
        })
    }
}
