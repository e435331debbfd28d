//! Sets and revokes a grant.

use boxed::boxed;
use domain::Role;
use itertools::Itertools;
use state::Resource;
use state::access::{
    ALL_CLIENTS, AccessControl, GROUP_PREFIX, NETWORK_PREFIX, allows_anonymous_writes, covers, is_anonymous_grantee,
};
use state::command::{AuthChange, Command};
use state::rows::{Actions, Grant};

use super::warnings;
use crate::runner::{RiskKind, Warning, WarningCode};
use crate::syntax::describe_prefix;
use crate::types::{Actions as ApiActions, SetGrantRequest};
use crate::{Action, CliCommand, Context, Error, ErrorKind, Mutation, Operation, Plan, Settings};

const REMAINING_NAMED_MAX: usize = 5;

/// Operators change all grants. A user changes those in their namespaces, and those of their own robots.
pub(crate) fn is_editable(caller: &Context, prefix: &str, grantee: &str) -> bool {
    caller.may_in_namespace(prefix, Operation::SetGrant) || caller.owns(grantee)
}

pub(crate) fn subject(prefix: &str, grantee: &str) -> String {
    format!("the grant to {grantee} on {}", describe_prefix(prefix))
}

fn to_row(request: &SetGrantRequest) -> Grant {
    let ApiActions { pull, push, delete, admin, scan, bypass, report } = request.actions.unwrap_or_default();
    Grant { actions: Actions { pull, push, delete, admin, scan, bypass, report }, tags: request.tags.clone() }
}

/// A grant without permissions is a revocation.
#[boxed]
impl Mutation for SetGrantRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        if !is_editable(caller, &self.prefix, &self.grantee) {
            if !to_row(self).actions.reserved().is_empty() {
                return caller.authorize(Operation::SetGrant);
            }
            return Err(caller.needs_admin(&policy::describe_prefix(&self.prefix), Operation::SetGrant));
        }
        let old = caller.access().grant(&self.prefix, &self.grantee).map_or(Actions::NONE, |old| old.actions);
        if old.reserved() != to_row(self).actions.reserved() && !caller.may(Operation::SetGrant) {
            return Err(caller.denied("changing `scan` or `bypass` needs the role `operate`", "ask an operator"));
        }
        Ok(())
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Grant { prefix: self.prefix.clone(), grantee: self.grantee.clone() })
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let SetGrantRequest { prefix, grantee, .. } = self.clone();
        let grant = to_row(self);
        let old = context.access().grant(&prefix, &grantee);
        let subject = subject(&prefix, &grantee);
        let mut plan = if grant.actions.is_empty() {
            Plan::new(Action::Revoke, &subject, CliCommand::new("revoke").arg(&grantee).prefix(&prefix))
                .unchanged_if(old.is_none(), &subject)
        } else {
            let settings = |grant: &Grant| {
                Settings::default().with("permissions", grant.actions.with_implied().names()).with("tags", &grant.tags)
            };
            let permissions =
                if grant.actions == Actions::ALL { "admin".to_owned() } else { grant.actions.names().join(",") };
            let command = CliCommand::new("grant").arg(&grantee).flag(&permissions).prefix(&prefix);
            let differences = settings(&grant).diff(old.map(settings).as_ref());
            let cleared = settings(&grant).cleared(old.map(settings).as_ref());
            Plan::put(old.is_some(), &subject, differences, command.options("--tags", &grant.tags).clearing(&cleared))
        };
        if plan.change.changed || context.intent.always_commit {
            validate(context, &grantee, &grant)?;
            let metadata = &context.services().metadata;
            plan.change.warnings =
                warnings(metadata, &prefix, &grantee, &grant, appears_unclaimed(context, &grantee)).await?;
            let taken = old.and_then(|old| describe_remaining(context, self, old.actions));
            plan = plan.warn(WarningCode::NoEffect, taken);
            plan = plan.risk(RiskKind::OpensAccess, new_readers(metadata, &prefix, &grantee, &grant).await?);
            plan = plan.risk(RiskKind::OpensAccess, new_anonymous_rights(&prefix, &grantee, old, &grant));
        }
        Ok(plan.proposing(Command::Auth(AuthChange::Grant { prefix, grantee, grant: Some(grant) })).rate_limited())
    }
}

fn validate(context: &Context, grantee: &str, grant: &Grant) -> Result<(), Error> {
    if let Some(text) = grantee.strip_prefix(NETWORK_PREFIX) {
        let hint = "use a grantee such as net:10.0.0.0/8";
        let network = text.parse::<domain::Network>().map_err(|error| Error::invalid(error.to_string(), hint))?;
        if network.to_string() != text {
            return Err(Error::invalid(format!("this network must be written as {network}"), hint));
        }
        if !Actions::PULL.includes(grant.actions) || !grant.tags.is_empty() {
            let message = "a network can only be granted pull, for all tags";
            return Err(Error::invalid(message, "grant other permissions to a user, robot or group"));
        }
    }
    if grant.actions.admin && !grant.tags.is_empty() {
        let message = "--tags cannot limit `admin`, because an admin can grant any tag";
        return Err(Error::invalid(message, "grant push or delete with --tags, or admin without it"));
    }
    if !grant.tags.is_empty() && !grant.actions.is_empty() && !grant.actions.push && !grant.actions.delete {
        let message = "--tags limits only push and delete, so this grant would cover every tag";
        return Err(Error::invalid(message, "leave out --tags, or copy those images to a repository of their own"));
    }
    if !context.has_role(Role::Own) && allows_anonymous_writes(grantee, grant.actions) {
        let message = "letting clients write without a login needs the role `own`";
        let hint = "ask an owner of the cluster, or grant to a user, robot or group";
        return Err(Error::new(ErrorKind::PermissionDenied, message, hint));
    }
    Ok(())
}

/// Counts the repositories under `prefix` that become readable without a login.
async fn new_readers(
    metadata: &consensus::Handle,
    prefix: &str,
    grantee: &str,
    grant: &Grant,
) -> Result<Option<String>, Error> {
    let may_pull = is_anonymous_grantee(grantee) && grant.actions.with_implied().pull;
    if !may_pull || metadata.access()?.is_readable_by(grantee, prefix) {
        return Ok(None);
    }
    warnings::exposure(metadata, prefix, grantee).await.map(Some)
}

/// Says what else than `pull` a grant newly allows without a login.
fn new_anonymous_rights(prefix: &str, grantee: &str, old: Option<&Grant>, new: &Grant) -> Option<String> {
    let actions = new.actions.with_implied();
    let is_within = |old: &Grant| {
        let has_no_new_tags =
            old.tags.is_empty() || (!new.tags.is_empty() && policy::dropped_globs(&new.tags, &old.tags).is_empty());
        old.actions.with_implied().includes(actions) && has_no_new_tags
    };
    let rights = actions.names().filter(|name| *name != "pull").join(", ");
    let is_new = is_anonymous_grantee(grantee) && !rights.is_empty() && !old.is_some_and(is_within);
    is_new.then(|| format!("clients without a login get {rights} on {}", policy::describe_prefix(prefix)))
}

/// Show the result only to a caller who may make the change, because it includes [`new_readers`].
#[boxed]
pub async fn warnings(
    metadata: &consensus::Handle,
    prefix: &str,
    grantee: &str,
    grant: &Grant,
    is_unclaimed: bool,
) -> Result<Vec<Warning>, Error> {
    let access = &*metadata.access()?;
    let mut plan = Plan::default().warn(WarningCode::Exposure, new_readers(metadata, prefix, grantee, grant).await?);
    if grantee.starts_with(NETWORK_PREFIX) && !grant.actions.is_empty() {
        let public = access.readable_prefixes(None).into_iter().find(|public| covers(public, prefix));
        let warning =
            public.map(|public| format!("the grant to * on `{public}` still allows pulls from every network"));
        plan = plan.warn(WarningCode::Exposure, warning);
    }
    if let Some(team) = access.namespace_of(grantee).filter(|team| !covers(team, prefix) && !grant.actions.is_empty()) {
        plan = plan.warn(WarningCode::Exposure, [format!("the admins of `{team}` decide who can use this grant")]);
    }
    if !access.is_login_required
        && !grant.actions.is_empty()
        && !grant.actions.admin
        && grant.actions.reserved().is_empty()
    {
        plan = plan.warn(WarningCode::NoEffect, ["the grant has no effect until this registry requires a login"]);
    }
    if grant.actions.push
        && !grant.actions.admin
        && access.owner_of(grantee).is_none()
        && metadata.local_view()?.upstreams()?.iter().any(|cache| covers(&cache.prefix, prefix))
    {
        plan = plan.warn(WarningCode::NoEffect, ["`push` has no effect on a cache, which is read-only"]);
    }
    if !grant.actions.admin {
        let orphaned = warnings::last_admin(access, [prefix], |on, to, _| on == prefix && to == grantee);
        plan = plan.warn(WarningCode::LastAdmin, orphaned);
    }
    if grant.actions.is_empty() {
        return Ok(plan.change.warnings);
    }
    if is_unclaimed {
        return Ok(plan.warn(WarningCode::Unclaimed, [describe_unclaimed(access, grantee)]).change.warnings);
    }
    let owner = access.owner_of(grantee).filter(|_| access.is_limited_by_owner(prefix, grantee, grant.actions));
    let limited =
        |owner| format!("the grant counts only where `{owner}`, who owns the robot, has the same permissions");
    Ok(plan.warn(WarningCode::NoEffect, owner.map(limited)).change.warnings)
}

/// Names other grants that still give the grantee some of the permissions that the request takes away.
fn describe_remaining(context: &Context, request: &SetGrantRequest, old: Actions) -> Option<String> {
    let SetGrantRequest { prefix, grantee, .. } = request;
    let access = context.access();
    let new = to_row(request).actions.with_implied();
    let groups = access.account(grantee).into_iter().flat_map(super::groups_of);
    let mut groups = Vec::from_iter(groups.map(|group| format!("{GROUP_PREFIX}{group}")));
    // Without a role, the caller may know only who is in the groups of their own teams.
    groups.retain(|group| context.may_read_namespace(access.namespace_of(group).unwrap_or_default()));
    let others = access.grants_covering(prefix).filter(|&(on, to, grant)| {
        let applies = if to == grantee { on != prefix } else { to == ALL_CLIENTS || groups.iter().any(|it| it == to) };
        applies && !new.includes(grant.actions.intersection(old))
    });
    let others = others.take(REMAINING_NAMED_MAX).map(|(on, to, _)| subject(on, to)).join(", ");
    (!others.is_empty()).then(|| format!("`{grantee}` keeps some of these permissions through {others}"))
}

fn describe_unclaimed(access: &AccessControl, grantee: &str) -> String {
    let reason = match grantee.strip_prefix(GROUP_PREFIX) {
        Some(group) => format!("the group `{group}` is empty; anyone who is added to it gets this grant"),
        None if access.has_group(grantee) => {
            format!("you see no user or robot `{grantee}`; for the group, write `@{grantee}`")
        }
        None => format!("you see no user or robot `{grantee}`; anyone who has or gets that name gets this grant"),
    };
    format!("the grant is unclaimed: {reason}")
}

/// True if the response says that the grantee is unknown. A dry run is not audited, so a user without a role
/// can try only as many names with it as with real changes.
fn appears_unclaimed(caller: &Context, grantee: &str) -> bool {
    let is_global = caller.namespace_of(grantee).is_none() && caller.owner_of(grantee).is_none();
    let is_limited = is_global && caller.is_dry_run() && !caller.has_role(Role::View);
    (!is_limited || caller.backend().authorizer.count_lookup(caller.viewer())) && caller.appears_unclaimed(grantee)
}
