//! The list of namespaces, and the overview of one.

use std::collections::{BTreeMap, BTreeSet};

use boxed::boxed;
use state::view::Belonging;

use super::NamespaceName;
use crate::resources::inventory;
use crate::types::{
    ListNamespacesRequest, ListNamespacesResponse, Namespace, NamespaceSettings, NamespaceSummary, ShowUsageRequest,
};
use crate::{Context, Error, Listing, Operation, Page};

/// Names that are listed for one kind of thing.
pub(super) const NAMES_MAX: usize = 100;

/// A robot that is hidden from the caller must look like a missing user, whose `admin` makes a prefix a namespace.
fn is_hidden_robot(context: &Context, grantee: &str) -> bool {
    context.viewer().name().is_some_and(|reader| context.access().is_hidden_robot(reader, grantee))
}

/// All namespaces as they appear to the caller, and whether each was created as such. This is a scan.
fn namespaces(context: &Context) -> Result<BTreeMap<String, bool>, Error> {
    let mut all = context.view().namespaces()?;
    for (prefix, grantee, grant) in context.access().grants() {
        if grant.actions.admin && !prefix.is_empty() && context.administers(prefix) && is_hidden_robot(context, grantee)
        {
            all.entry(prefix.to_owned()).or_insert(false);
        }
    }
    let unmanaged = unmanaged(context, &all)?;
    all.extend(unmanaged.into_iter().map(|name| (name, false)));
    Ok(all)
}

/// The namespaces that exist only through grants or images: the first component of each name that the caller may pull,
/// unless one of `managed` covers that name. This reads about one repository for each namespace.
fn unmanaged(context: &Context, managed: &BTreeMap<String, bool>) -> Result<BTreeSet<String>, Error> {
    let namespace_of = |name: &str| {
        let outermost = policy::ancestors(name).filter(|prefix| managed.contains_key(*prefix)).last();
        outermost.or_else(|| name.split('/').next()).unwrap_or_default().to_owned()
    };
    let granted = context.access().readable_prefixes(context.viewer().name());
    let mut found = BTreeSet::from_iter(granted.iter().map(|prefix| namespace_of(prefix)));
    let mut after: Option<String> = None;
    while context.visibility().is_all()
        && let Some(repository) = context.view().repositories(after.as_deref(), 1)?.pop()
    {
        let namespace = namespace_of(repository.as_str());
        if namespace == repository.as_str() {
            after = Some(namespace);
        } else {
            // `~` sorts after every character of a name.
            after = Some(format!("{namespace}/~"));
            found.insert(namespace);
        }
    }
    found.retain(|name| !name.is_empty() && !managed.contains_key(name));
    Ok(found)
}

/// `is_created` is `None` for a prefix that is not a namespace.
fn summary(context: &Context, name: String, is_created: Option<bool>) -> Result<NamespaceSummary, Error> {
    let access = context.access();
    let state = match context.view().namespace_removal(&name)? {
        _ if context.visibility().is_removed(&name) => "none",
        Some((_, removal)) if removal.is_waiting() => "removed",
        Some(_) => "removing",
        None if is_created.is_some() => "active",
        None => "none",
    };
    let is_listed = |grantee: &&str| access.can_be_admin(grantee) || is_hidden_robot(context, grantee);
    let admins = access.admin_grantees(&name).into_iter().filter(is_listed);
    Ok(NamespaceSummary {
        admins: admins.map(str::to_owned).collect(),
        public: access.is_public(&name),
        state: state.to_owned(),
        created: is_created == Some(true),
        limited: false,
        name,
    })
}

/// True if the caller may pull from some part of the namespace. The permission to push includes that.
fn is_usable(context: &Context, name: &str) -> Result<bool, Error> {
    Ok(!context.visibility().prefixes_within(name).is_empty() && context.view().namespace_removal(name)?.is_none())
}

/// Lists the namespaces that the caller may manage or use.
#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<NamespaceSummary>, Error> {
    if !context.may(Operation::ListNamespaces) {
        context.require_account()?;
    }
    let scan = move |context: &Context| {
        let mut listed = Vec::new();
        for (name, is_created) in namespaces(context)? {
            let is_visible = context.may_read_namespace(&name) || is_usable(context, &name)?;
            listed.extend((is_visible && !context.visibility().is_removed(&name)).then_some((name, is_created)));
        }
        input.page(listed, |(name, _)| name.clone()).try_map(|(name, is_created)| {
            let full = summary(context, name, Some(is_created))?;
            if context.may_read_namespace(&full.name) {
                return Ok(full);
            }
            Ok(NamespaceSummary { admins: Vec::new(), created: false, limited: true, ..full })
        })
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn page(context: &Context, request: ListNamespacesRequest) -> Result<ListNamespacesResponse, Error> {
    let limit = (request.limit > 0).then_some(request.limit);
    let Page { items, next } = list(context, Listing { q: None, after: Some(request.after), limit }).await?;
    Ok(ListNamespacesResponse { items, next })
}

/// What belongs to a namespace, by kind. This is a scan.
pub(super) fn settings(context: &Context, namespace: &str) -> Result<Vec<NamespaceSettings>, Error> {
    let describe = |items: &[Belonging]| NamespaceSettings {
        kind: items[0].kind.to_owned(),
        count: items.len() as u64,
        names: items.iter().take(NAMES_MAX).map(|item| item.name.clone()).collect(),
    };
    let all = context.view().belongings(namespace)?;
    Ok(all.chunk_by(|one, next| one.kind == next.kind).map(describe).collect())
}

/// Every prefix that the caller may read has an overview, also one without admins or images.
#[boxed]
pub async fn get(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<Namespace, Error> {
    context.authorize_namespace(&namespace, Operation::ShowNamespace)?;
    let query = ShowUsageRequest { prefix: namespace.clone(), sort: "name".to_owned(), limit: 1, ..Default::default() };
    let usage = inventory::usage(context, query).await?.summary.unwrap_or_default();
    let describe = move |context: &Context| {
        let view = context.view();
        let policies = crate::policies::policy::read(view, &[namespace.as_str()])?;
        let effective = policies.effective(&namespace);
        let has_quota = |prefix: &str| policies.own.get(prefix).is_some_and(|own| own.quota.is_some());
        let is_created = namespaces(context)?.get(&namespace).copied();
        let NamespaceSummary { name, admins, public, state, .. } = summary(context, namespace.clone(), is_created)?;
        Ok(Namespace {
            name,
            admins,
            public,
            state,
            repositories: usage.repositories,
            tags: usage.tags,
            manifests: usage.manifests,
            size_bytes: usage.size.map_or(0, |size| size.bytes),
            trash_bytes: usage.trash_bytes,
            pushed_at_ms: usage.pushed_at_ms,
            quotas: usage.quotas,
            has_parent_quota: policy::ancestors(&namespace).skip(1).any(has_quota),
            strict_residency: effective.is_resident(),
            placement: effective.placement,
            durability: effective.durability,
            settings: if context.may(Operation::ShowNamespace) { settings(context, &namespace)? } else { Vec::new() },
        })
    };
    context.blocking(describe).await
}
