//! The policies of prefixes: durability, immutable tags, placement, quota, retention, expiry and trash.

mod model;

use boxed::boxed;
use itertools::Itertools as _;
use policy::{Policies, Setting};
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;

use self::model::describe;
use crate::policies::policy::model::read_with_parents;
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
        // The slash keeps the cursor of the empty prefix from being empty.
        let first = input.after.as_deref().and_then(|after| after.strip_prefix('/')).unwrap_or_default();
        let prefixes = context.view().policy_prefixes_from(false, first)?;
        let page = prefixes.process_results(|prefixes| input.page(prefixes, |prefix| format!("/{prefix}")))?;
        let policies = read_with_parents(context.view(), page.items.iter().map(String::as_str))?;
        page.try_map(|prefix| describe(context, &policies, &prefix))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Policy, Error> {
    authorize(context, &prefix, Operation::ShowPolicies)?;
    let read = move |context: &Context| {
        describe(context, &read_with_parents(context.view(), std::iter::once(prefix.as_str()))?, &prefix)
    };
    context.blocking(read).await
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
