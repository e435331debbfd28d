//! Validates, stores and removes the policy of a prefix.

use domain::event::Kind;

use super::durability::{check_policies_satisfiable, check_replica_count};
use super::trash::check_trash_period;
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, check_prefix, require};
use crate::command::SetPolicy;
use crate::glob;
use crate::level::{MANAGEMENT_LEVEL, NAMESPACES_LEVEL, PLACEMENT_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL};
use crate::outcome::{InvalidCommand, LimitKind, Outcome};
use crate::rows::{EventData, OwnSettings, Placement, Policy};
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::remote::{FlagRow, schema1_key};
use crate::table::space::{self, Space};
use crate::table::trash::{PeriodRow, ceiling_key, period_key};

impl ApplyContext<'_> {
    /// `placement` is the new placement, whether requested or inherited.
    fn check_policy(&self, change: &SetPolicy, placement: Option<&Placement>) -> Result<(), ApplyError> {
        let prefix = change.prefix.as_str();
        check_prefix(prefix)?;
        let durability = if change.inherit.durability {
            Some(self.state.inherited_policy(prefix)?.durability)
        } else {
            change.durability
        };
        check_replica_count(&self.state.failure_domains()?, durability)?;
        // Earlier levels check a new durability and a new placement each against the old value of the other.
        let is_combined = self.meta.format_level >= MANAGEMENT_LEVEL;
        if self.meta.format_level >= PLACEMENT_LEVEL && (!is_combined || durability.is_some() || placement.is_none()) {
            let placement = placement.filter(|_| is_combined).map(|new| (prefix, new));
            check_policies_satisfiable(self.state, placement, durability.map(|new| (prefix, new)), None)?;
        }
        self.check_policy_globs(change.immutable_tags.as_deref().unwrap_or_default())?;
        if let Some(retention) = &change.retention {
            self.check_retention(retention)?;
        }
        self.check_expiry(change.expire.as_deref().unwrap_or_default())?;
        if let Some(placement) = placement {
            self.check_placement(prefix, placement, durability.filter(|_| is_combined))?;
        }
        change.trash_ms.map_or(Ok(()), check_trash_period)?;
        match change.gc_grace_ms {
            Some(_) if !prefix.is_empty() => Err(InvalidCommand::GraceNotGlobal.into()),
            Some(grace_ms) if grace_ms < self.rules.grace_ms_min => {
                Err(InvalidCommand::GraceTooShort { at_least_ms: self.rules.grace_ms_min }.into())
            }
            _ => Ok(()),
        }
    }

    /// The placement that a prefix would have without its own. `None` if it has none of its own.
    fn inherited_placement(&self, prefix: &str) -> Result<Option<Placement>, Error> {
        if !self.state.contains_key(&space::placement(prefix))? {
            return Ok(None);
        }
        let Some(parent) = Policy::prefixes(prefix).nth(1) else { return Ok(Some(Placement::Everywhere)) };
        Ok(Some(self.state.effective_placement(parent)?.1))
    }

    pub(super) fn set_policy(&mut self, change: &SetPolicy) -> ApplyResult {
        let SetPolicy { prefix, quota, retention, inherit, .. } = change;
        if change.remove {
            return self.remove_policy(prefix);
        }
        let placement = if inherit.placement { self.inherited_placement(prefix)? } else { change.placement.clone() };
        self.check_policy(change, placement.as_ref())?;
        if let Some(grace_ms) = change.gc_grace_ms {
            self.meta.gc_grace_ms = grace_ms;
            self.write_meta()?;
        }
        if let Some(placement) = &placement {
            self.set_placement(prefix, placement)?;
            if inherit.placement {
                self.state.put(space::root(Space::InheritedPlacement), &Marker)?;
                self.drop_removed_placement(prefix)?;
            }
        }
        if inherit.trash || change.trash_ms.is_some() {
            self.set_trash_period(prefix, change.trash_ms.filter(|_| !inherit.trash))?;
        }
        if inherit.schema1 || change.schema1.is_some() {
            self.state.set(schema1_key(prefix), change.schema1.filter(|_| !inherit.schema1).map(FlagRow).as_ref())?;
        }
        if let Some(quota) = quota {
            self.set_quota(prefix, *quota)?;
        }
        if inherit.retention {
            self.state.delete(space::retention(prefix))?;
        } else if let Some(retention) = retention {
            self.set_retention(prefix, retention)?;
        }
        if inherit.expire || change.expire.is_some() {
            self.set_expiry(prefix, change.expire.as_deref().filter(|_| !inherit.expire))?;
        }
        if inherit.residency || change.strict_residency.is_some() {
            self.state.set(
                space::residency(prefix),
                change.strict_residency.filter(|_| !inherit.residency).map(FlagRow).as_ref(),
            )?;
        }
        if inherit.scan || change.scan.is_some() {
            self.set_scanning(prefix, change.scan.filter(|_| !inherit.scan))?;
        }
        let placed = self.placed_policies_below(prefix)?;
        self.write_push_rules(change)?;
        self.keep_attainable_durability(placed)?;
        self.events.push(EventData::for_name(Kind::PolicyChanged, prefix));
        Ok(Outcome::Done)
    }

    /// The ceiling has its own row, so that an `off` from an earlier level ends no team's trash at the upgrade.
    fn set_trash_period(&mut self, prefix: &str, period_ms: Option<u64>) -> Result<(), Error> {
        if self.meta.format_level >= NAMESPACES_LEVEL {
            // On the empty prefix, `off` is only the default.
            let is_ceiling = period_ms == Some(0) && !prefix.is_empty();
            self.state.set(ceiling_key(prefix), is_ceiling.then_some(&Marker))?;
        }
        self.state.set(period_key(prefix), period_ms.map(PeriodRow).as_ref())
    }

    /// Stores the durability, `sparse` and the immutable tags, and which of them the prefix inherits.
    pub(super) fn write_push_rules(&mut self, change: &SetPolicy) -> Result<(), Error> {
        let SetPolicy { prefix, durability, sparse, immutable_tags, inherit, .. } = change;
        let before = self.state.own_settings(prefix)?;
        let mut own = OwnSettings {
            durability: !inherit.durability && (before.durability || durability.is_some()),
            sparse: !inherit.sparse && (before.sparse || sparse.is_some()),
            immutable_tags: !inherit.immutable_tags && (before.immutable_tags || immutable_tags.is_some()),
        };
        if self.meta.format_level < SAFETY_LEVEL {
            // These levels copy the parent's values once.
            own = OwnSettings::ALL;
        }
        let (_, effective) = self.state.effective_policy(prefix)?;
        let mut policy = Policy::default();
        if own.durability {
            policy.durability = durability.unwrap_or(effective.durability);
        }
        if own.sparse {
            policy.sparse = sparse.unwrap_or(effective.sparse);
        }
        if own.immutable_tags {
            policy.immutable_tags = immutable_tags.clone().unwrap_or(effective.immutable_tags);
        }
        self.state.put(space::policy(prefix), &policy)?;
        let is_inheriting = own != OwnSettings::ALL && !prefix.is_empty();
        self.state.set(space::own_settings(prefix), is_inheriting.then_some(&own))
    }

    /// Checks the number, length and syntax of tag globs.
    pub(super) fn check_globs(&self, globs: &[String]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Globs, globs.len(), self.rules.globs_max)?;
        for (position, glob) in (1..).zip(globs) {
            if glob.len() > self.rules.glob_bytes_max || !glob::is_well_formed(glob) {
                return Err(InvalidCommand::Glob { position }.into());
            }
        }
        Ok(())
    }

    /// Like [`ApplyContext::check_globs`], but allows exclusions. Refuses a list of only exclusions, which would select
    /// nothing.
    pub(super) fn check_policy_globs(&self, globs: &[String]) -> Result<(), ApplyError> {
        if self.meta.format_level < SAFEGUARDS_LEVEL || globs.iter().all(|glob| glob::is_exclusion(glob)) {
            return self.check_globs(globs);
        }
        let plain: Vec<String> = globs.iter().map(|glob| glob.strip_prefix('!').unwrap_or(glob).to_owned()).collect();
        self.check_globs(&plain)
    }

    /// Removes all settings of a prefix, so that it inherits from its parent.
    fn remove_policy(&mut self, prefix: &str) -> ApplyResult {
        require(!prefix.is_empty() && self.state.contains_key(&space::policy(prefix))?, InvalidCommand::Prefix)?;
        let inherited = self.inherited_placement(prefix)?;
        if let Some(inherited) = &inherited {
            let durability = self.state.inherited_policy(prefix)?.durability;
            self.check_placement(prefix, inherited, (self.meta.format_level >= SAFETY_LEVEL).then_some(durability))?;
        }
        let placed = self.placed_policies_below(prefix)?;
        for key in [
            space::policy(prefix),
            space::quota(prefix),
            space::retention(prefix),
            schema1_key(prefix),
            space::own_settings(prefix),
            space::residency(prefix),
        ] {
            self.state.delete(key)?;
        }
        self.set_trash_period(prefix, None)?;
        self.set_scanning(prefix, None)?;
        self.set_expiry(prefix, None)?;
        self.keep_attainable_durability(placed)?;
        if let Some(inherited) = inherited {
            self.set_placement(prefix, &inherited)?;
            self.drop_removed_placement(prefix)?;
        }
        self.events.push(EventData::for_name(Kind::PolicyChanged, prefix));
        Ok(Outcome::Done)
    }

    /// Deletes a removed placement once its blobs have moved to the inherited placement.
    pub(super) fn drop_removed_placement(&mut self, prefix: &str) -> Result<(), Error> {
        let is_removed =
            self.meta.format_level >= SAFEGUARDS_LEVEL && !self.state.contains_key(&space::policy(prefix))?;
        let marker = space::root(Space::InheritedPlacement);
        if (is_removed || self.state.contains_key(&marker)?) && self.state.placement_move()?.is_none() {
            self.state.delete(marker)?;
            self.state.delete(space::placement(prefix))
        } else {
            Ok(())
        }
    }
}
