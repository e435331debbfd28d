//! Commands for roles, groups, sessions, single sign-on and rate limits (format level 11 and later).

use std::collections::BTreeSet;

use domain::rate_limit::RateLimit;
use domain::{Revision, Role};

use super::details::Details;
use crate::rows::{SsoAttempt, SsoIssuer};

/// As the lifetime of an account, removes its expiry.
pub const NO_EXPIRY: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityChange {
    /// Gives `view` or `operate` to a user, a robot or `@group`. `None` removes the role.
    SetRole { grantee: String, role: Option<Role> },
    /// Changes a group's members. `replace` removes all that are not in `add`. Groups from an issuer are not affected.
    SetGroup { group: String, replace: bool, add: BTreeSet<String>, remove: BTreeSet<String> },
    /// Ends one session of an account.
    EndSession { name: String, session: u64 },
    /// `issuer.changed` is the revision of the issuer that is replaced, or 0 for a new one.
    SetIssuer { name: String, issuer: SsoIssuer },
    /// Also logs out the issuer's users. Their accounts and grants remain.
    RemoveIssuer { name: String },
    /// Stores the client secret under a newer cluster key, unless the issuer has changed.
    ResealIssuer { name: String, changed: Revision, sealed_secret: Vec<u8> },
    /// Records a login that the proposer has verified, and creates the user if the name is free.
    LogIn {
        link: SsoLink,
        /// Revision of the issuer's settings that the login was verified against.
        issuer_revision: Revision,
        groups: BTreeSet<String>,
        /// For a renewal, the generation that the account must still have.
        renews: Option<Revision>,
    },
    /// Replaces a user's password with an account at an issuer, or creates the user.
    Link(SsoLink),
    /// Leaves a user without a way to log in, until they get a password or another link.
    Unlink { name: String },
    /// Ends all sessions of a linked user. Their robots and groups from the issuer lapse until the next login.
    LogOut { name: String },
    /// Replaces the rate limit of a subject. `None` removes it. Requires format level 14.
    SetRateLimit { subject: String, limit: Option<RateLimit> },
    /// Records logins of robots, as (name, generation, Unix time). Requires format level 16.
    RecordRobotUses(Vec<(String, Revision, u64)>),
    /// Keeps the claims of a login for operators. Requires format level 16.
    RecordAttempt { issuer: String, attempt: SsoAttempt },
}

/// A user's name, and their account at an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SsoLink {
    pub name: String,
    pub issuer: String,
    pub subject: String,
}

impl IdentityChange {
    /// True for a node's observations, which change no permission.
    pub(crate) fn is_report(&self) -> bool {
        matches!(self, Self::RecordRobotUses(_) | Self::RecordAttempt { .. })
    }

    /// Sessions and their renewals are too frequent for the audit log.
    pub(crate) fn is_audited(&self) -> bool {
        !matches!(self, Self::EndSession { .. } | Self::ResealIssuer { .. } | Self::LogIn { renews: Some(_), .. })
            && !self.is_report()
    }

    /// The action, target and details, without secrets. Audit records store them, so they must not change.
    pub(crate) fn describe(&self) -> (&'static str, &str, Details) {
        let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().map(String::as_str)).join(" ");
        let account = |link: &SsoLink| vec![("issuer", link.issuer.clone()), ("subject", link.subject.clone())];
        match self {
            Self::SetRole { grantee, role: Some(role) } => ("role.set", grantee, vec![("role", role.to_string())]),
            Self::SetRole { grantee, role: None } => ("role.remove", grantee, vec![]),
            Self::SetGroup { group, replace: true, add, .. } => ("group.set", group, vec![("members", list(add))]),
            Self::SetGroup { group, add, remove, .. } => {
                let changes = [("add", list(add)), ("remove", list(remove))].into_iter();
                ("group.set", group, changes.filter(|(_, names)| !names.is_empty()).collect())
            }
            Self::EndSession { name, .. } => ("session.end", name, vec![]),
            Self::SetIssuer { name, issuer } => {
                let mappings = issuer.group_mappings.iter().map(|(value, group)| format!("{value}={group}"));
                ("sso.add", name, vec![("url", issuer.url.clone()), ("groups", list(&mappings.collect()))])
            }
            Self::RemoveIssuer { name } => ("sso.remove", name, vec![]),
            Self::ResealIssuer { name, .. } => ("sso.reseal", name, vec![]),
            Self::LogIn { link, groups, .. } => {
                ("sso.login", &link.name, [account(link), vec![("groups", list(groups))]].concat())
            }
            Self::Link(link) => ("sso.link", &link.name, account(link)),
            Self::Unlink { name } => ("sso.unlink", name, vec![]),
            Self::LogOut { name } => ("sso.logout", name, vec![]),
            Self::SetRateLimit { subject, limit: Some(limit) } => ("limit.set", subject, rate_limit_details(limit)),
            Self::SetRateLimit { subject, limit: None } => ("limit.remove", subject, vec![]),
            Self::RecordRobotUses(uses) => ("robot.uses", "", vec![("logins", uses.len().to_string())]),
            Self::RecordAttempt { issuer, .. } => ("sso.attempt", issuer, vec![]),
        }
    }
}

/// Plain numbers, because the spelling of units may change between releases.
fn rate_limit_details(limit: &RateLimit) -> Details {
    let numbers = [
        ("requests-per-hour", limit.requests.map(|rate| rate.per_hour)),
        ("burst", limit.burst.map(u64::from)),
        ("manifest-pushes-per-hour", limit.manifest_pushes.map(|rate| rate.per_hour)),
        ("bytes-per-second", limit.bandwidth),
    ];
    let numbers = numbers.into_iter().filter_map(|(name, number)| Some((name, number?.to_string())));
    numbers.chain(limit.is_observed.then(|| ("observe", "true".to_owned()))).collect()
}
