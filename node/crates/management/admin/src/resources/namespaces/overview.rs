//! The list of namespaces, the overview of one, and the creation of a new one.

use boxed::boxed;
use itertools::Itertools as _;
use policy::{PolicySettings, QuotaLimits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::access::{ALL_CLIENTS, AccessControl, GROUP_PREFIX, NETWORK_PREFIX};

use super::NamespaceName;
use crate::error::Error;
use crate::resources::grants::{self, PutGrant};
use crate::resources::inventory;
use crate::resources::paging::{Listing, Page};
use crate::runner::{Action, Change, Context, Detail, Operation, Summary, Write};
use crate::syntax::{GRANTEE, GRANTEE_CHARS_MAX, REPOSITORY};
use crate::types::{QuotaUsage, ShowUsageRequest};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct NamespaceSummary {
    pub name: String,
    /// The users and groups with `admin` on exactly this prefix.
    pub admins: Vec<String>,
    /// True if the whole namespace is readable without a login.
    pub public: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Namespace {
    #[serde(flatten)]
    pub summary: NamespaceSummary,
    pub repositories: u64,
    pub tags: u64,
    pub manifests: u64,
    /// One replica. A layer counts once.
    pub size_bytes: u64,
    /// 0 if nothing has been pushed.
    pub pushed_at_ms: u64,
    /// The limits that an operator has set on exactly this prefix, with their usage.
    pub quotas: Vec<QuotaUsage>,
    /// True if the namespace also counts against the quota of a parent.
    pub has_parent_quota: bool,
    /// The regions that store the namespace. Empty means all regions.
    pub placement: Vec<String>,
    pub strict_residency: bool,
    pub durability: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct CreateNamespace {
    pub namespace: String,
    /// The user or `@GROUP` that gets `admin`.
    #[schemars(pattern(GRANTEE.pattern), length(max = GRANTEE_CHARS_MAX))]
    pub admin: String,
    /// Absent keeps the prefix's quota, if it has one.
    pub quota: Option<QuotaLimits>,
}

/// Robots never act as admins, whatever they were granted.
fn can_be_admin(access: &AccessControl, grantee: &str) -> bool {
    match access.account(grantee) {
        Some(account) => account.is_user(),
        None if grantee.starts_with(GROUP_PREFIX) => true,
        None => access.owner_of(grantee).is_none() && access.namespace_of(grantee).is_none(),
    }
}

/// The prefixes that have admins and pass `is_wanted`, sorted by name.
fn summaries(access: &AccessControl, is_wanted: impl Fn(&str) -> bool) -> Vec<NamespaceSummary> {
    let mut grants = access.grants();
    grants.retain(|(prefix, grantee, grant)| grant.actions.admin && is_wanted(prefix) && can_be_admin(access, grantee));
    let by_prefix = grants.into_iter().chunk_by(|(prefix, ..)| *prefix);
    let summaries = by_prefix.into_iter().map(|(prefix, grants)| NamespaceSummary {
        name: prefix.to_owned(),
        admins: grants.map(|(_, grantee, _)| grantee.to_owned()).collect(),
        public: access.is_public(prefix),
    });
    summaries.collect()
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<NamespaceSummary>, Error> {
    context.require_account()?;
    let scan = move |context: &Context| {
        let is_listed = |prefix: &str| !prefix.is_empty() && context.may_read_namespace(prefix);
        Ok(input.page(summaries(context.viewer().access(), is_listed), |namespace| namespace.name.clone()))
    };
    context.blocking(scan).await
}

/// Every prefix that the caller may read has an overview, also one without admins or images.
#[boxed]
pub async fn get(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<Namespace, Error> {
    context.authorize_namespace(&namespace, Operation::ShowPolicies)?;
    let query = ShowUsageRequest { prefix: namespace.clone(), sort: "name".to_owned(), limit: 1, ..Default::default() };
    let usage = inventory::usage(context, query).await?.summary.unwrap_or_default();
    let describe = move |context: &Context| {
        let access = context.viewer().access();
        let policies = crate::policies::policy::read(context.view(), &[namespace.as_str()])?;
        let effective = policies.effective(&namespace);
        let has_quota = |prefix: &str| policies.own.get(prefix).is_some_and(|own| own.quota.is_some());
        let admins = summaries(access, |prefix| prefix == namespace).pop().map(|found| found.admins);
        Ok(Namespace {
            summary: NamespaceSummary {
                name: namespace.clone(),
                admins: admins.unwrap_or_default(),
                public: access.is_public(&namespace),
            },
            repositories: usage.repositories,
            tags: usage.tags,
            manifests: usage.manifests,
            size_bytes: usage.size.map_or(0, |size| size.bytes),
            pushed_at_ms: usage.pushed_at_ms,
            quotas: usage.quotas,
            has_parent_quota: policy::ancestors(&namespace).skip(1).any(has_quota),
            strict_residency: effective.is_resident(),
            placement: effective.placement,
            durability: effective.durability,
        })
    };
    context.blocking(describe).await
}

/// The quota comes first, so that the admin never has the namespace without it. After a failure in between, the request
/// can be repeated.
#[boxed]
pub async fn create(context: &Context, input: CreateNamespace) -> Result<Change, Error> {
    let CreateNamespace { namespace, admin, quota } = input;
    context.authorize(Operation::SetPolicy)?;
    REPOSITORY.check(&namespace)?;
    GRANTEE.check(&admin)?;
    let write = Write::new(None, context.caught_up().await?)?;
    let access = write.viewer().access();
    if admin == ALL_CLIENTS || admin.starts_with(NETWORK_PREFIX) || !can_be_admin(access, &admin) {
        return Err(Error::precondition(
            format!("`{admin}` cannot be an admin"),
            "name a user, or a group as `@GROUP`",
        ));
    }
    if access.admin_grantees(&namespace).iter().any(|grantee| can_be_admin(access, grantee)) {
        let message = format!("the namespace `{namespace}` already exists");
        return Err(Error::precondition(message, "choose another name, or add an admin to its members"));
    }
    let permissions = vec!["admin".to_owned()];
    let grant = PutGrant { prefix: namespace.clone(), grantee: admin.clone(), permissions, ..PutGrant::default() };
    grants::put(&Context::clone(&write).with_dry_run(true), grant.clone()).await?;
    let mut details = vec![Detail::Effect(format!("Grant admin to {admin}"))];
    let mut change = Change::default();
    if let Some(quota) = quota.filter(|quota| *quota != QuotaLimits::default()) {
        change = context
            .run(&PolicySettings { quota: Some(quota), ..PolicySettings::default() }.into_request(&namespace))
            .await?;
        details.push(Detail::Value("quota", quota.to_string()));
    }
    let change = change.then(grants::put(context, grant).await?);
    let summary = Summary { action: Some(Action::Create), subject: format!("the namespace {namespace}") };
    Ok(Change { dry_run: context.is_dry_run(), created: true, summary, details, etag: None, ..change })
}
