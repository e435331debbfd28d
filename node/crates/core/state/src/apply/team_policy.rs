//! Validates, stores and removes the policy that a team sets for its namespace.
//!
//! A policy that asks for less than the operators have set can be stored, because it has no effect: see
//! [`crate::rows::DeletionRules`].

use domain::event::Kind;

use super::retention::pulls_tracked_since;
use super::trash::check_trash_period;
use super::{ApplyContext, ApplyError, check_limit};
use crate::outcome::LimitKind;
use crate::rows::{EventData, Policy, RetentionRow, TeamPolicy, TeamPolicyRow};
use crate::table::read::ReadState;
use crate::table::space::Space;
use crate::table::team::policy_key;

/// The policies of one team, and of all teams. Both are part of the format level.
const NAMESPACE_POLICIES_MAX: usize = 500;
const TEAM_POLICIES_MAX: usize = 20_000;

impl ApplyContext<'_> {
    pub(super) fn set_team_policy(&mut self, prefix: &str, policy: &TeamPolicy) -> Result<(), ApplyError> {
        self.check_team_policy(policy)?;
        let before: Option<TeamPolicyRow> = self.state.row(&policy_key(prefix))?;
        let is_removal = *policy == TeamPolicy::default();
        match before {
            None if is_removal => return Ok(()),
            None => self.check_team_policy_count(prefix)?,
            Some(_) => {}
        }
        let before = before.unwrap_or_default();
        // An unchanged setting keeps its authority, whoever changes the others.
        let mut authority = before.authority;
        let administered = self.shortest_administered(prefix)?;
        if policy.trash_ms != before.policy.trash_ms {
            authority.trash.clone_from(&administered);
        }
        if policy.retention != before.policy.retention {
            authority.retention = administered;
        }
        let tracked = RetentionRow {
            retention: before.policy.retention.unwrap_or_default(),
            pulls_tracked_since_ms: before.pulls_tracked_since_ms,
        };
        let since_ms = policy.retention.as_ref().and_then(|rules| pulls_tracked_since(&tracked, rules, self.now_ms()));
        let row = TeamPolicyRow { policy: policy.clone(), pulls_tracked_since_ms: since_ms, authority };
        self.state.set(policy_key(prefix), (!is_removal).then_some(&row))?;
        if policy.expire != before.policy.expire {
            self.set_use_windows(true, prefix, &policy.expire)?;
        }
        if policy.scan != before.policy.scan {
            self.start_scan_backfill(prefix)?;
        }
        self.events.push(EventData::for_name(Kind::PolicyChanged, prefix));
        Ok(())
    }

    /// The shortest prefix of `namespace` that the actor administers. Operators administer all.
    fn shortest_administered(&self, namespace: &str) -> Result<Option<String>, ApplyError> {
        let Some(client) = self.client() else { return Ok(Some(String::new())) };
        let user = self.acting_user(client)?;
        let mut shortest = None;
        for prefix in Policy::prefixes(namespace) {
            if self.is_prefix_admin(&user, prefix)? {
                shortest = Some(prefix);
            }
        }
        Ok(shortest.map(str::to_owned))
    }

    fn check_team_policy(&self, policy: &TeamPolicy) -> Result<(), ApplyError> {
        self.check_policy_globs(&policy.immutable_tags)?;
        self.check_expiry(&policy.expire)?;
        policy.trash_ms.map_or(Ok(()), check_trash_period)?;
        policy.retention.iter().try_for_each(|rules| self.check_retention(rules))
    }

    fn check_team_policy_count(&self, prefix: &str) -> Result<(), ApplyError> {
        let existing = self.names_near(Space::TeamPolicies, prefix)?;
        let namespaces = existing.iter().map(String::as_str);
        self.check_namespace_limit(LimitKind::NamespacePolicies, prefix, namespaces, NAMESPACE_POLICIES_MAX)?;
        check_limit(LimitKind::TeamPolicies, self.state.count_rows(Space::TeamPolicies)? + 1, TEAM_POLICIES_MAX)
    }
}
