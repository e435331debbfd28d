//! Computes the version of a resource. `apply` compares versions, so their inputs are part of the format level.

use super::access_control::ReadAccess;
use super::identity::named;
use super::read::ReadState;
use super::remote::{ReadRemotes as _, schema1_key};
use super::space::{self, Space};
use super::{Error, events, gates, team};
use crate::codec::Row as _;
use crate::condition::{Resource, Version};
use crate::rows::{GateRow, QuotaRow, RemoteKind, RetentionRow, TeamPolicyRow, Usage, Webhook};

/// The encoded settings of a resource. It exists if any of them does.
type Parts = Vec<Option<Vec<u8>>>;

/// Returns `None` if the resource does not exist.
pub(crate) fn resource_version(state: &impl ReadAccess, resource: &Resource) -> Result<Option<Version>, Error> {
    let parts = parts(state, resource)?;
    let mut hasher = blake3::Hasher::new();
    for part in &parts {
        let part = part.as_deref().unwrap_or_default();
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    let mut version = [0; 16];
    hasher.finalize_xof().fill(&mut version);
    Ok(parts.iter().any(Option::is_some).then_some(Version(version)))
}

fn parts(state: &impl ReadAccess, resource: &Resource) -> Result<Parts, Error> {
    Ok(match resource {
        Resource::Policy(prefix) => policy_parts(state, prefix)?,
        // The row includes a hash of the secret, which is random or salted, so the version reveals nothing about it.
        Resource::Principal(name) => vec![state.value(&space::principal(name))?],
        Resource::Group(group) => {
            let access = state.access()?;
            let assigned = access.members_of(group).filter(|account| account.groups.contains(group));
            assigned.map(|account| Some(account.name.clone().into())).collect()
        }
        Resource::Grant { prefix, grantee } => vec![state.value(&space::grant(prefix, grantee))?],
        Resource::Webhook(name) => {
            // Which node delivers the events is not a setting.
            let webhook = state.row::<Webhook>(&events::webhook_key(name))?;
            vec![webhook.map(|row| [&row.changed.0.to_be_bytes()[..], &[row.is_paused.into()]].concat())]
        }
        Resource::RateLimit(subject) => vec![state.value(&named(Space::RateLimits, subject))?],
        Resource::TeamGroup(name) => vec![state.value(&team::group_key(name))?],
        Resource::TeamPolicy(prefix) => {
            vec![state.row::<TeamPolicyRow>(&team::policy_key(prefix))?.map(|row| row.policy.encode())]
        }
        Resource::Description(name) => vec![state.value(&team::description_key(name))?],
        Resource::Signer(name) => vec![state.value(&named(Space::SignerTrusts, name))?],
        Resource::Gate(prefix) => vec![state.row::<GateRow>(&gates::gate_key(prefix))?.map(|row| row.gate.encode())],
        Resource::GateOverride(repository, digest) => {
            vec![gates::active_override(state, repository, digest)?.map(|row| row.encode())]
        }
        Resource::Region(region) => {
            let mut parts = Parts::new();
            for (member, row) in state.members_of(*region)? {
                parts.extend([Some(vec![row.cordoned.into()]), state.value(&space::paused(member))?]);
            }
            parts
        }
        Resource::Repository(name) => vec![state.value(&space::repository(name))?],
        Resource::Tag(repository, tag) => vec![state.value(&space::tag(repository, tag))?],
        Resource::Remote(kind, name) => {
            let settings = match kind {
                RemoteKind::Upstream => state.upstream(name)?.map(|row| (row.changed, [0, 0])),
                RemoteKind::Import => {
                    state.import(name)?.map(|row| (row.changed, [row.is_paused.into(), row.phase as u8]))
                }
                RemoteKind::Mirror => state.mirror(name)?.map(|row| (row.changed, [row.is_paused.into(), 0])),
            };
            vec![settings.map(|(changed, flags)| [&changed.0.to_be_bytes()[..], &flags].concat())]
        }
    })
}

fn policy_parts(state: &impl ReadState, prefix: &str) -> Result<Parts, Error> {
    let quota = state.row::<QuotaRow>(&space::quota(prefix))?;
    let retention = state.row::<RetentionRow>(&space::retention(prefix))?;
    let size = retention.as_ref().and_then(|row| row.retention.size_bytes).map(|bytes| bytes.to_be_bytes().to_vec());
    let mut parts = vec![
        state.value(&space::policy(prefix))?,
        state.value(&space::placement(prefix))?,
        quota.map(|row| QuotaRow { used: Usage::default(), cursor: None, ..row }.encode()),
        retention.map(|row| row.retention.encode()),
        state.value(&super::trash::period_key(prefix))?,
        state.meta()?.filter(|_| prefix.is_empty()).map(|meta| meta.gc_grace_ms.to_be_bytes().to_vec()),
    ];
    // Later settings count only if they are set, so that earlier versions stay the same.
    parts.extend([size, state.value(&schema1_key(prefix))?].into_iter().filter(Option::is_some));
    let newest = [state.value(&space::own_settings(prefix))?, state.value(&space::residency(prefix))?];
    if newest.iter().any(Option::is_some) {
        parts.extend(newest);
    }
    // The key keeps this flag apart from the one for schema 1.
    let scan = super::scan::setting_key(prefix);
    parts.extend(state.value(&scan)?.map(|value| Some([scan, value].concat())));
    let expiry = super::expiry::expiry_key(prefix);
    parts.extend(state.value(&expiry)?.map(|value| Some([expiry, value].concat())));
    Ok(parts)
}
