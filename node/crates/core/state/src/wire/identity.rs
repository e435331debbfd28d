//! Converts commands for roles, groups, sessions, single sign-on and rate limits to and from protobuf.

use std::collections::BTreeSet;

use domain::rate_limit::{Rate, RateLimit};
use domain::{Revision, Role};
use proto::log::{self, identity_change::Kind};

use super::Error;
use super::fields::required;
use crate::command::{IdentityChange, SsoLink};
use crate::rows::{SsoAttempt, SsoIssuer};

pub(super) fn identity_change(change: &IdentityChange) -> log::IdentityChange {
    let to_link = |SsoLink { name, issuer, subject }| log::SsoLink { name, issuer, subject };
    let to_mapping = |(claim_value, group)| log::IssuerGroup { claim_value, group };
    let kind = match change.clone() {
        IdentityChange::SetRole { grantee, role } => {
            Kind::SetRole(log::AssignRole { grantee, role: role.map(|role| role.to_string()) })
        }
        IdentityChange::SetGroup { group, replace, add, remove } => Kind::SetGroup(log::GroupMembers {
            group,
            replace,
            add: Vec::from_iter(add),
            remove: Vec::from_iter(remove),
        }),
        IdentityChange::EndSession { name, session } => Kind::EndSession(log::EndSession { name, session }),
        IdentityChange::SetIssuer { name, issuer } => Kind::SetIssuer(log::SetIssuer {
            name,
            url: issuer.url,
            settings: issuer.settings,
            sealed_secret: issuer.sealed_secret.into(),
            group_mappings: issuer.group_mappings.into_iter().map(to_mapping).collect(),
            robot_grace_ms: issuer.robot_grace_ms,
            changed: issuer.changed.0,
        }),
        IdentityChange::RemoveIssuer { name } => Kind::RemoveIssuer(name),
        IdentityChange::ResealIssuer { name, changed, sealed_secret } => {
            Kind::ResealIssuer(log::ResealIssuer { name, changed: changed.0, sealed_secret: sealed_secret.into() })
        }
        IdentityChange::LogIn { link, issuer_revision, groups, renews } => Kind::LogIn(log::SsoLogin {
            link: Some(to_link(link)),
            issuer_revision: issuer_revision.0,
            groups: Vec::from_iter(groups),
            renews: renews.map(|generation| generation.0),
        }),
        IdentityChange::Link(link) => Kind::Link(to_link(link)),
        IdentityChange::Unlink { name } => Kind::Unlink(name),
        IdentityChange::LogOut { name } => Kind::LogOut(name),
        IdentityChange::SetRateLimit { subject, limit: Some(limit) } => Kind::SetRateLimit(log::SetRateLimit {
            subject,
            requests_per_hour: limit.requests.map_or(0, |rate| rate.per_hour),
            burst: limit.burst.unwrap_or_default(),
            manifest_pushes_per_hour: limit.manifest_pushes.map_or(0, |rate| rate.per_hour),
            bytes_per_second: limit.bandwidth.unwrap_or_default(),
            observe: limit.is_observed,
        }),
        IdentityChange::SetRateLimit { subject, limit: None } => Kind::RemoveRateLimit(subject),
        IdentityChange::RecordRobotUses(uses) => {
            let to_use = |(name, Revision(generation), at_ms)| log::RobotUse { name, generation, at_ms };
            Kind::RobotUses(log::RobotUses { uses: uses.into_iter().map(to_use).collect() })
        }
        IdentityChange::RecordAttempt { issuer, attempt: SsoAttempt { at_ms, subject, refusal, claims } } => {
            let (names, values) = claims.into_iter().unzip();
            Kind::Attempt(log::SsoAttempt { issuer, at_ms, subject, refusal, names, values })
        }
    };
    log::IdentityChange { kind: Some(kind) }
}

pub(super) fn read_identity_change(message: log::IdentityChange) -> Result<IdentityChange, Error> {
    let to_link = |log::SsoLink { name, issuer, subject }| SsoLink { name, issuer, subject };
    Ok(match message.kind.ok_or(Error::NewerRelease)? {
        Kind::SetRole(log::AssignRole { grantee, role }) => IdentityChange::SetRole {
            grantee,
            role: role.map(|role| required(Role::parse(&role), "role")).transpose()?,
        },
        Kind::SetGroup(log::GroupMembers { group, replace, add, remove }) => IdentityChange::SetGroup {
            group,
            replace,
            add: BTreeSet::from_iter(add),
            remove: BTreeSet::from_iter(remove),
        },
        Kind::EndSession(log::EndSession { name, session }) => IdentityChange::EndSession { name, session },
        Kind::SetIssuer(set) => IdentityChange::SetIssuer {
            name: set.name,
            issuer: SsoIssuer {
                url: set.url,
                settings: set.settings,
                sealed_secret: set.sealed_secret.into(),
                group_mappings: set.group_mappings.into_iter().map(|pair| (pair.claim_value, pair.group)).collect(),
                robot_grace_ms: set.robot_grace_ms,
                changed: Revision(set.changed),
            },
        },
        Kind::RemoveIssuer(name) => IdentityChange::RemoveIssuer { name },
        Kind::ResealIssuer(log::ResealIssuer { name, changed, sealed_secret }) => {
            IdentityChange::ResealIssuer { name, changed: Revision(changed), sealed_secret: sealed_secret.into() }
        }
        Kind::LogIn(log::SsoLogin { link, issuer_revision, groups, renews }) => IdentityChange::LogIn {
            link: to_link(required(link, "link")?),
            issuer_revision: Revision(issuer_revision),
            groups: BTreeSet::from_iter(groups),
            renews: renews.map(Revision),
        },
        Kind::Link(link) => IdentityChange::Link(to_link(link)),
        Kind::Unlink(name) => IdentityChange::Unlink { name },
        Kind::LogOut(name) => IdentityChange::LogOut { name },
        Kind::SetRateLimit(set) => {
            let limit = read_rate_limit(&set);
            IdentityChange::SetRateLimit { subject: set.subject, limit: Some(limit) }
        }
        Kind::RemoveRateLimit(subject) => IdentityChange::SetRateLimit { subject, limit: None },
        Kind::RobotUses(log::RobotUses { uses }) => {
            let to_use = |log::RobotUse { name, generation, at_ms }| (name, Revision(generation), at_ms);
            IdentityChange::RecordRobotUses(uses.into_iter().map(to_use).collect())
        }
        Kind::Attempt(log::SsoAttempt { issuer, at_ms, subject, refusal, names, values }) => {
            let claims = names.into_iter().zip(values).collect();
            IdentityChange::RecordAttempt { issuer, attempt: SsoAttempt { at_ms, subject, refusal, claims } }
        }
    })
}

fn read_rate_limit(message: &log::SetRateLimit) -> RateLimit {
    let rate = |per_hour: u64| (per_hour > 0).then_some(Rate { per_hour });
    RateLimit {
        requests: rate(message.requests_per_hour),
        burst: (message.burst > 0).then_some(message.burst),
        manifest_pushes: rate(message.manifest_pushes_per_hour),
        bandwidth: (message.bytes_per_second > 0).then_some(message.bytes_per_second),
        is_observed: message.observe,
    }
}
