//! The policies of prefixes: durability, immutable tags, placement, quota, retention and trash.

mod model;
mod preview;

use admin::error::ErrorKind;
use admin::types::{Globs, PlacementRegions, SetPolicyRequest};
use domain::Role;
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;

use self::model::PolicyRows;
pub use self::model::{EffectivePolicy, Policy, PolicySettings, PolicyUsage, QuotaLimits, RetentionRules};
use crate::change::Change;
use crate::change::Write;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::{Access, Route};
use crate::syntax::{PREFIX, describe_prefix};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/policies", "listPolicies", "List policies", list).needs(Access::View),
        Route::get("/policies/{prefix}", "getPolicy", "Show the policy of a prefix", get).needs(Access::View),
        Route::put("/policies/{prefix}", "putPolicy", "Create or replace a policy", put).needs(Access::Operate),
        Route::delete("/policies/{prefix}", "deletePolicy", "Remove a policy", delete).needs(Access::Operate),
    ]
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PolicyName {
    pub prefix: String,
}

/// Replaces all settings of the prefix. An absent field counts as null.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct PutPolicy {
    pub prefix: String,
    #[serde(flatten)]
    pub settings: PolicySettings,
}

pub async fn list(context: &Context, input: Listing) -> Result<Page<Policy>, Error> {
    context.require_role(Role::View)?;
    let scan = move |context: &Context| {
        let rows = PolicyRows::read(context.view())?;
        // The slash keeps the cursor of the empty prefix from being empty.
        input.page(rows.policies.keys(), |prefix| format!("/{prefix}")).try_map(|prefix| rows.describe(context, prefix))
    };
    context.blocking(scan).await
}

pub async fn get(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Policy, Error> {
    context.require_role(Role::View)?;
    context.blocking(move |context| PolicyRows::read(context.view())?.describe(context, &prefix)).await
}

async fn begin(context: &Context, prefix: &str) -> Result<(Write, PolicyRows), Error> {
    context.require_role(Role::Operate)?;
    PREFIX.check(prefix)?;
    let write = context.begin(Some(Resource::Policy(prefix.to_owned()))).await?;
    let rows = write.blocking(|context| PolicyRows::read(context.view())).await?;
    Ok((write, rows))
}

async fn store(write: &Write, request: SetPolicyRequest) -> Result<u64, Error> {
    match admin::policy::set(write.services(), write.pinned_origin(), request).await {
        Ok(stored) => Ok(stored.revision),
        // Another region would refuse as well, so this is no reason for a load balancer to fail over.
        Err(error) if error.kind == ErrorKind::Unavailable && write.view().placement_move()?.is_some() => {
            Err(Error::conflict(error.message, &error.hint))
        }
        Err(error) => Err(write.refused(error)),
    }
}

/// The request and the command that turn `old` into `new`. They name only what differs, because even an unchanged
/// placement is refused while another prefix is moving.
fn plan(prefix: &str, old: &PolicySettings, new: PolicySettings) -> (SetPolicyRequest, CliCommand) {
    let dropped = [
        ("placement", old.placement.is_some() && new.placement.is_none()),
        ("retention", old.retention.is_some() && new.retention.is_none()),
        ("schema1", old.schema1.is_some() && new.schema1.is_none()),
        ("trash", old.trash_ms.is_some() && new.trash_ms.is_none()),
    ];
    let inherit: Vec<String> =
        dropped.iter().filter(|(_, is_dropped)| *is_dropped).map(|(name, _)| name.to_string()).collect();
    let changed = PolicySettings {
        durability: new.durability.filter(|new| Some(new) != old.durability.as_ref()),
        schema1: new.schema1.filter(|new| Some(*new) != old.schema1),
        sparse: new.sparse.filter(|new| Some(*new) != old.sparse),
        immutable_tags: new.immutable_tags.filter(|new| Some(new) != old.immutable_tags.as_ref()),
        placement: new.placement.filter(|new| Some(new) != old.placement.as_ref()),
        quota: (new.quota != old.quota).then(|| new.quota.unwrap_or_default()),
        retention: new.retention.filter(|new| Some(new) != old.retention.as_ref()),
        trash_ms: new.trash_ms.filter(|new| Some(*new) != old.trash_ms),
        gc_grace_ms: new.gc_grace_ms.filter(|new| Some(*new) != old.gc_grace_ms),
    };
    let command = changed.to_options().with("inherit", &inherit).append_to(CliCommand::new("policy set").arg(prefix));
    let request = SetPolicyRequest {
        prefix: prefix.to_owned(),
        durability: changed.durability,
        schema1: changed.schema1,
        sparse: changed.sparse,
        immutable_tags: changed.immutable_tags.map(|globs| Globs { globs }),
        placement: changed.placement.map(|regions| PlacementRegions { regions }),
        quota: changed.quota.map(Into::into),
        retention: changed.retention.map(Into::into),
        trash_ms: changed.trash_ms,
        gc_grace_ms: changed.gc_grace_ms,
        inherit,
        remove: false,
    };
    (request, command)
}

pub async fn put(context: &Context, PutPolicy { prefix, settings }: PutPolicy) -> Result<Change, Error> {
    let (write, rows) = begin(context, &prefix).await?;
    let before = rows.policies.contains_key(&prefix).then(|| rows.describe(&write, &prefix)).transpose()?;
    let Policy { settings: parent, effective: inherited, .. } = rows.parent(&write, &prefix)?;
    let copied =
        PolicySettings { sparse: parent.sparse, immutable_tags: parent.immutable_tags, ..PolicySettings::default() };
    let old = before.as_ref().map_or(&copied, |policy| &policy.settings);
    let mut new = settings.normalized(&prefix);
    new.durability = new.durability.or(parent.durability);
    new.sparse = new.sparse.or(copied.sparse);
    new.immutable_tags = new.immutable_tags.or(copied.immutable_tags.clone());
    new.gc_grace_ms = new.gc_grace_ms.or(old.gc_grace_ms);
    let subject = format!("the policy of {}", describe_prefix(&prefix));
    let mut details = new.to_options().diff(before.as_ref().map(|_| old.to_options()).as_ref());
    if details.is_empty() {
        return Ok(write.kept(&subject, plan(&prefix, &copied, new).1));
    }
    let after = EffectivePolicy {
        placement: new.placement.clone().unwrap_or_else(|| inherited.placement.clone()),
        retention: new.retention.clone().unwrap_or_else(|| inherited.retention.clone()),
        trash_ms: new.trash_ms.unwrap_or(inherited.trash_ms),
    };
    let (request, command) = plan(&prefix, old, new);
    let change = write.stored(store(&write, request).await?, &subject, command)?;
    details
        .extend(preview::effects(&write, &prefix, &before.map_or(inherited, |policy| policy.effective), after).await?);
    Ok(change.with_details(details))
}

pub async fn delete(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Change, Error> {
    let (write, rows) = begin(context, &prefix).await?;
    if prefix.is_empty() {
        return Err(Error::conflict("the registry's default policy cannot be removed", "change its settings instead"));
    }
    let (before, parent) = (rows.describe(&write, &prefix)?, rows.parent(&write, &prefix)?);
    let revision =
        store(&write, SetPolicyRequest { prefix: prefix.clone(), remove: true, ..Default::default() }).await?;
    let mut details = vec![format!("The policy of {} applies instead", describe_prefix(&parent.prefix))];
    details.extend(preview::effects(&write, &prefix, &before.effective, parent.effective).await?);
    let command = CliCommand::new("policy remove").arg(&prefix);
    Ok(write.changed(revision, format!("Remove the policy of {prefix}"), command)?.with_details(details))
}
