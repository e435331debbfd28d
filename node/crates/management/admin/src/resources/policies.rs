//! The policies of prefixes: durability, immutable tags, placement, quota, retention, expiry and trash.

mod model;

use boxed::boxed;
use policy::{Policies, Setting};
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;

use self::model::PolicyRows;
use crate::policies::policy_changes::{authorize, subject, to_command};
use crate::syntax::PREFIX;
use crate::types::SetPolicyRequest;
use crate::{Change, Context, Error, Listing, Operation, Page, Plan};
pub use policy::{ExpiryRule, PolicySettings, QuotaLimits, RetentionRules};

pub use self::model::{InheritedValues, Policy, PolicyLayer, PolicyUsage, SetBy};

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
    pub inherited: Option<InheritedValues>,
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Policy>, Error> {
    context.authorize(Operation::ShowPolicies)?;
    let scan = move |context: &Context| {
        let rows = PolicyRows::read(context.view(), "")?;
        // The slash keeps the cursor of the empty prefix from being empty.
        let page = input.page(rows.policies.own.keys(), |prefix| format!("/{prefix}"));
        page.try_map(|prefix| rows.describe(context, prefix))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Policy, Error> {
    authorize(context, &prefix, Operation::ShowPolicies)?;
    context.blocking(move |context| PolicyRows::read(context.view(), &prefix)?.describe(context, &prefix)).await
}

fn reader(prefix: String) -> impl FnOnce(&Context) -> Result<Policies, Error> {
    move |context| Ok(crate::policies::policy::read(context.view(), &[prefix.as_str()])?)
}

fn replaced(current: &Policies, prefix: &str, mut settings: PolicySettings) -> Policies {
    if prefix.is_empty() {
        settings.fill(Setting::COPIED, &current.resolved(prefix));
    }
    let mut wanted = current.clone();
    wanted.replace(prefix, settings);
    wanted
}

/// True if the settings bring new retention or expiry rules, or take a region out of the placement.
#[boxed]
pub async fn removes_data(context: &Context, prefix: &str, settings: PolicySettings) -> Result<bool, Error> {
    context.authorize(Operation::PreviewChange)?;
    if PREFIX.check(prefix).is_err() {
        return Ok(false);
    }
    let current = context.blocking(reader(prefix.to_owned())).await?;
    let old = current.effective(prefix);
    let new = replaced(&current, prefix, settings).effective(prefix);
    let has_new_expiry = !new.expire.is_empty() && new.expire != old.expire;
    Ok(old.is_stored_outside(&new)
        || has_new_expiry
        || ![old.retention, RetentionRules::default()].contains(&new.retention))
}

#[boxed]
pub async fn put(context: &Context, PutPolicy { prefix, settings, inherited }: PutPolicy) -> Result<Change, Error> {
    PREFIX.check(&prefix)?;
    authorize(context, &prefix, Operation::SetPolicy)?;
    let mut write = context.begin(&SetPolicyRequest { prefix: prefix.clone(), ..Default::default() }).await?;
    let current = write.blocking(reader(prefix.clone())).await?;
    let mut wanted = replaced(&current, &prefix, inherited.unwrap_or_default().remove_from(settings));
    if let Some(request) = policy::plan(&current, &wanted).pop() {
        return write.run(&request).await;
    }
    let command = to_command(&wanted.own.remove(&prefix).unwrap_or_default().into_request(&prefix));
    let kept = Plan::put(true, &subject(&prefix), Vec::new(), command).change;
    Ok(Change { dry_run: write.is_dry_run(), etag: write.etag(&Resource::Policy(prefix))?, ..kept })
}

#[boxed]
pub async fn delete(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Change, Error> {
    PREFIX.check(&prefix)?;
    authorize(context, &prefix, Operation::SetPolicy)?;
    let request = SetPolicyRequest { prefix, remove: true, ..Default::default() };
    context.begin(&request).await?.run(&request).await
}
