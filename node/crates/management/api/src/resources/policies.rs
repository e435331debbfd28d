//! The policies of prefixes: durability, immutable tags, placement, quota, retention and trash.

mod model;

use admin::error::ErrorKind;
use admin::operation::Operation;
use admin::preview::{PreviewChangeRequest, PreviewChangeResponse};
use admin::types::SetPolicyRequest;
use boxed::boxed;
use policy::{Policies, Setting};
pub use policy::{PolicySettings, QuotaLimits, RetentionRules};
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;

use self::model::PolicyRows;
pub use self::model::{InheritedValues, Policy, PolicyLayer, PolicyUsage, SetBy};
use crate::change::Change;
use crate::change::Write;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::settings::Settings;
use crate::syntax::{PREFIX, REPOSITORY, describe_prefix};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/policies", "listPolicies", "List policies", list).needs(Operation::ShowPolicies),
        Route::get("/policies/{prefix}", "getPolicy", "Show the policy of a prefix", get)
            .needs(Operation::ShowPolicies),
        Route::put("/policies/{prefix}", "putPolicy", "Create or replace a policy", put).needs(Operation::SetPolicy),
        Route::delete("/policies/{prefix}", "deletePolicy", "Remove a policy", delete).needs(Operation::SetPolicy),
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
    pub inherited: Option<InheritedValues>,
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Policy>, Error> {
    context.authorize(Operation::ShowPolicies)?;
    let scan = move |context: &Context| {
        let rows = PolicyRows::read(context.view())?;
        // The slash keeps the cursor of the empty prefix from being empty.
        input
            .page(rows.policies.own.keys(), |prefix| format!("/{prefix}"))
            .try_map(|prefix| rows.describe(context, prefix))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Policy, Error> {
    authorize(context, &prefix, Operation::ShowPolicies)?;
    context.blocking(move |context| PolicyRows::read(context.view())?.describe(context, &prefix)).await
}

/// Points the admins of a namespace to the route that they may use.
fn authorize(context: &Context, prefix: &str, operation: Operation) -> Result<(), Error> {
    if context.may(operation) || !context.administers(prefix) || !(REPOSITORY.is_valid)(prefix) {
        return context.authorize(operation);
    }
    let hint = format!("use /api/v1/namespaces/{prefix}/policy for retention, immutable tags and the trash period");
    Err(context.denied(format!("the operators' policies need the role `{}`", operation.role()), &hint))
}

async fn begin(context: &Context, prefix: &str) -> Result<(Write, PolicyRows), Error> {
    authorize(context, prefix, Operation::SetPolicy)?;
    PREFIX.check(prefix)?;
    let write = context.begin(Some(Resource::Policy(prefix.to_owned()))).await?;
    let rows = write.blocking(|context| PolicyRows::read(context.view())).await?;
    Ok((write, rows))
}

/// Returns the revision, and the preview from just before the change.
async fn store(write: &Write, request: SetPolicyRequest) -> Result<(u64, PreviewChangeResponse), Error> {
    let change = PreviewChangeRequest { policies: vec![request.clone()], ..Default::default() };
    let preview = admin::preview::local(write.services(), change).await.map_err(|error| write.refused(error))?;
    match admin::policy::set(write.services(), write.pinned_origin(), request).await {
        Ok(stored) => Ok((stored.revision, preview)),
        // Another region would refuse as well, so this is no reason for a load balancer to fail over.
        Err(error) if error.kind == ErrorKind::Unavailable && write.view().placement_move()?.is_some() => {
            Err(Error::conflict(error.message, &error.hint))
        }
        Err(error) => Err(write.refused(error)),
    }
}

pub(super) fn to_options(settings: &PolicySettings) -> Settings {
    Setting::ALL
        .into_iter()
        .fold(Settings::default(), |options, setting| options.with(setting.name(), settings.values(setting)))
}

fn to_command(request: &SetPolicyRequest) -> CliCommand {
    let mut named = PolicySettings::from_request(request);
    if request.inherit.is_empty() && !Setting::ALL.into_iter().any(|setting| named.has(setting)) {
        // The command needs an option, and this one sets nothing.
        named.quota = Some(QuotaLimits::default());
    }
    to_options(&named).with("inherit", &request.inherit).append_to(CliCommand::new("policy set").arg(&request.prefix))
}

fn replaced(current: &Policies, prefix: &str, mut settings: PolicySettings) -> Policies {
    if prefix.is_empty() {
        settings.fill(Setting::COPIED, &current.resolved(prefix));
    }
    let mut wanted = current.clone();
    wanted.replace(prefix, settings);
    wanted
}

/// True if the settings bring new retention rules, or take a region out of the placement.
#[boxed]
pub async fn removes_data(context: &Context, prefix: &str, settings: PolicySettings) -> Result<bool, Error> {
    context.authorize(Operation::PreviewChange)?;
    if PREFIX.check(prefix).is_err() {
        return Ok(false);
    }
    let current = context.blocking(|context| PolicyRows::read(context.view())).await?.policies;
    let old = current.effective(prefix);
    let new = replaced(&current, prefix, settings).effective(prefix);
    Ok(old.is_stored_outside(&new) || ![old.retention, RetentionRules::default()].contains(&new.retention))
}

#[boxed]
pub async fn put(context: &Context, PutPolicy { prefix, settings, inherited }: PutPolicy) -> Result<Change, Error> {
    let (write, PolicyRows { policies: current, .. }) = begin(context, &prefix).await?;
    let wanted = replaced(&current, &prefix, inherited.unwrap_or_default().remove_from(settings));
    let new = wanted.own.get(&prefix).cloned().unwrap_or_default();
    let subject = format!("the policy of {}", describe_prefix(&prefix));
    let Some(request) = policy::plan(&current, &wanted).pop() else {
        return Ok(write.kept(&subject, to_command(&new.into_request(&prefix))));
    };
    let command = to_command(&request);
    let (revision, preview) = store(&write, request).await?;
    let mut details = to_options(&new).diff(current.own.get(&prefix).map(to_options).as_ref());
    details.extend(preview.details);
    Ok(write.stored(revision, &subject, command)?.with_details(details).with_warnings(preview.warnings))
}

#[boxed]
pub async fn delete(context: &Context, PolicyName { prefix }: PolicyName) -> Result<Change, Error> {
    let (write, rows) = begin(context, &prefix).await?;
    if prefix.is_empty() {
        return Err(Error::conflict("the registry's default policy cannot be removed", "change its settings instead"));
    }
    rows.describe(&write, &prefix)?;
    let parent = policy::ancestors(&prefix).skip(1).find(|above| rows.policies.own.contains_key(*above));
    let (revision, preview) =
        store(&write, SetPolicyRequest { prefix: prefix.clone(), remove: true, ..Default::default() }).await?;
    let mut details = vec![format!("The policy of {} applies instead", describe_prefix(parent.unwrap_or_default()))];
    details.extend(preview.details);
    let command = CliCommand::new("policy remove").arg(&prefix);
    Ok(write
        .changed(revision, format!("Remove the policy of {prefix}"), command)?
        .with_details(details)
        .with_warnings(preview.warnings))
}
