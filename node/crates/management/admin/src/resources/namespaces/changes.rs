//! Creates a namespace, and previews and starts its removal.

use std::collections::BTreeSet;

use boxed::boxed;
use domain::units::exact_duration;
use domain::{RepositoryName, Revision, Tag};
use health::units::{count, thousands};
use itertools::Itertools as _;
use policy::{PolicySettings, QuotaLimits};
use runtime::pipeline;
use schemars::JsonSchema;
use serde::Deserialize;
use state::View;
use state::access::{ALL_CLIENTS, NETWORK_PREFIX, covers};
use state::command::{Command, TeamChange};
use state::level::DEFAULT_TRASH_MS;
use state::outcome::{Refusal, TeamRefusal};
use state::rows::{ImportPhase, PolicyLayer};

use super::overview::{NAMES_MAX, settings};
use crate::parse::parse_repository;
use crate::resources::grants::{self, PutGrant};
use crate::runner::{Risk, RiskKind};
use crate::syntax::{GRANTEE, GRANTEE_CHARS_MAX, REPOSITORY};
use crate::types::{CreateNamespaceRequest, RemoveNamespaceRequest, WarningCode};
use crate::{Action, Change, CliCommand, Context, Detail, Error, Mutation, Operation, Plan, Write};

/// As in other previews.
const DELETIONS_MAX: usize = 3_000;
/// The list of trashed tags ends after about this many rows. Their count is exact regardless.
const TRASH_COST_MAX: usize = 100_000;
const PAGE_TAGS: usize = 1_000;
const PROTECTIONS_LISTED_MAX: usize = 5;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct CreateNamespace {
    pub namespace: String,
    /// The user or `@GROUP` that gets `admin`.
    #[schemars(pattern(GRANTEE.pattern), length(max = GRANTEE_CHARS_MAX))]
    pub admin: Option<String>,
    /// Absent keeps the prefix's quota, if it has one.
    pub quota: Option<QuotaLimits>,
    /// Take over the trash of the removed namespace of this name.
    #[serde(default)]
    pub keep_trash: bool,
}

#[boxed]
pub async fn create(context: &Context, input: CreateNamespace) -> Result<Change, Error> {
    let CreateNamespace { namespace, admin, quota, keep_trash } = input;
    let admins = Vec::from_iter(admin);
    let quota = quota.map(Into::into);
    context.run(&CreateNamespaceRequest { namespace, admins, quota, keep_trash, may_exist: false }).await
}

#[boxed]
pub async fn remove(context: &Context, request: RemoveNamespaceRequest) -> Result<Change, Error> {
    context.run(&request).await
}

fn quota_of(request: &CreateNamespaceRequest) -> Option<QuotaLimits> {
    request.quota.map(QuotaLimits::from).filter(|quota| *quota != QuotaLimits::default())
}

/// The quota comes first, so that no admin has the namespace without it.
async fn set_up(context: &Context, request: &CreateNamespaceRequest) -> Result<Change, Error> {
    let mut change: Change = Change::default();
    if let quota @ Some(_) = quota_of(request) {
        let policy = PolicySettings { quota, ..PolicySettings::default() };
        change = context.run(&policy.into_request(&request.namespace)).await?;
    }
    let mut admins = Vec::new();
    for grantee in request.admins.clone() {
        let permissions = vec!["admin".to_owned()];
        let grant = PutGrant { prefix: request.namespace.clone(), grantee, permissions, ..PutGrant::default() };
        admins.push(grants::put(context, grant));
    }
    for granted in pipeline::try_run_all(admins).await? {
        let revision = change.revision.max(granted.revision);
        change = Change { revision, ..change.then(granted) };
    }
    Ok(change)
}

/// Fails if the name is taken. Otherwise returns a warning about what the prefix already has.
fn check_unused(context: &Context, request: &CreateNamespaceRequest) -> Result<Option<String>, Error> {
    let view = context.view();
    let name = request.namespace.as_str();
    match view.namespace_removal(name)? {
        Some(_) if request.keep_trash => return Ok(None),
        Some((namespace, _)) => return Err(Refusal::from(TeamRefusal::Removed { namespace }).into()),
        None if request.may_exist => return Ok(None),
        None => {}
    }
    // A namespace without an admin can be given one this way.
    let access = context.access();
    let has_admin = access.admin_grantees(name).into_iter().any(|grantee| access.can_be_admin(grantee));
    if has_admin || (request.admins.is_empty() && view.namespaces()?.contains_key(name)) {
        let hint = "choose another name, or grant `admin` on it; to give the name to another team, remove it first";
        return Err(Error::precondition(format!("the namespace `{name}` already exists"), hint));
    }
    let mut kinds = Vec::from_iter(settings(context, name)?.into_iter().map(|found| found.kind));
    kinds.extend(view.next_repository_under(name, None)?.map(|_| "repositories and their history".to_owned()));
    let is_kept = |repository: &RepositoryName| matches!(view.repository(repository), Ok(Some(_)));
    kinds.extend(view.trash_usage_under(name)?.iter().any(|(it, _)| is_kept(it)).then(|| "trash".to_owned()));
    Ok((!kinds.is_empty()).then(|| format!("the namespace keeps what `{name}` already has: {}", kinds.join(", "))))
}

#[boxed]
impl Mutation for CreateNamespaceRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::CreateNamespace)?;
        REPOSITORY.check(&self.namespace)?;
        self.admins.iter().try_for_each(|admin| GRANTEE.check(admin))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let name = parse_repository(&self.namespace)?;
        for admin in &self.admins {
            if admin == ALL_CLIENTS || admin.starts_with(NETWORK_PREFIX) || !context.access().can_be_admin(admin) {
                let hint = "name a user, or a group as `@GROUP`";
                return Err(Error::precondition(format!("`{admin}` cannot be an admin"), hint));
            }
        }
        let request = self.clone();
        let inherited = context.blocking(move |context| check_unused(context, &request)).await?;
        let command = CliCommand::new("namespace create").arg(&name).options("--admin", &self.admins);
        let command = command.options("--quota", quota_of(self)).flag_if(self.keep_trash, "--keep-trash");
        let mut plan = Plan::new(Action::Create, format!("the namespace {name}"), command)
            .effects(self.admins.iter().map(|admin| format!("Grant admin to {admin}")))
            .details(Vec::from_iter(quota_of(self).map(|quota| Detail::Value("quota", quota.to_string()))))
            .warn(WarningCode::Unclaimed, inherited);
        if !self.keep_trash {
            let checked = set_up(&context.clone().with_dry_run(true), self).await?;
            plan.change.warnings.extend(checked.warnings);
        }
        Ok(plan.proposing(Command::Team(TeamChange::CreateNamespace { name, keeps_trash: self.keep_trash })))
    }

    /// The namespace is recorded last, so that a request can be repeated if it fails before the grant. A removed
    /// namespace has to come first, because it accepts no settings.
    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        let (before, after) = plan.commands.split_at(if self.keep_trash { plan.commands.len() } else { 0 });
        let mut revision = write.propose(before).await?;
        if !write.is_dry_run() {
            revision = set_up(write, self).await?.revision.unwrap_or(revision);
        }
        Ok(revision.max(write.propose(after).await?))
    }
}

#[derive(Clone, Copy, Default)]
struct Count {
    tags: u64,
    manifests: u64,
}

impl Count {
    fn add(&mut self, tags: u64, manifests: u64) {
        self.tags += tags;
        self.manifests += manifests;
    }

    /// `None` if there is nothing.
    fn describe(self, fate: &str) -> Option<String> {
        let Count { tags, manifests } = self;
        (tags + manifests > 0).then(|| format!("{} and {} {fate}", count(tags, "tag"), count(manifests, "manifest")))
    }
}

/// The images of a namespace.
#[derive(Default)]
struct Images {
    repositories: Vec<String>,
    repositories_in_trash: Vec<RepositoryName>,
    pushed: Count,
    cached: Count,
    trashed: Count,
    listed: Vec<String>,
    /// The holds, and the first immutable tag of each repository.
    protections: BTreeSet<String>,
    /// The longest period of any repository.
    trash_ms: Option<u64>,
}

impl Images {
    fn read(view: &View, namespace: &str) -> Result<Images, Error> {
        let mut images = Images::default();
        let caches = view.upstreams()?;
        let nearby = view.repositories_starting_with(namespace)?;
        for (name, row) in nearby.iter().filter(|(name, _)| covers(namespace, name.as_str())) {
            images.repositories.push(name.to_string());
            let is_cached = caches.iter().any(|cache| covers(&cache.prefix, name.as_str()));
            let total = if is_cached { &mut images.cached } else { &mut images.pushed };
            total.add(row.tags, row.manifests);
            let holds = view.policy_layers(name.as_str())?.into_iter().filter(PolicyLayer::is_hold);
            images.protections.extend(holds.map(|layer| format!("the retention hold on `{}`", layer.prefix)));
            images.add_tags(view, name)?;
        }
        for (name, usage) in view.trash_usage_under(namespace)? {
            images.trashed.add(usage.tags, usage.manifests);
            images.repositories_in_trash.push(name);
        }
        Ok(images)
    }

    fn describe_losses(&self, trash_ms: u64) -> Vec<String> {
        if trash_ms > 0 {
            let fate = format!(
                "go to the trash for {}; the name is reserved meanwhile. To restore them, create the namespace again \
                 with its trash. To free the space now, remove it permanently",
                exact_duration(trash_ms)
            );
            let cached = self.cached.describe("in caches are deleted permanently");
            return self.pushed.describe(&fate).into_iter().chain(cached).collect();
        }
        let mut all = self.trashed;
        all.add(self.pushed.tags + self.cached.tags, self.pushed.manifests + self.cached.manifests);
        let in_trash = self.trashed.describe("in the trash").map(|part| format!(", including {part}"));
        Vec::from_iter(all.describe(&format!("are deleted permanently{}", in_trash.unwrap_or_default())))
    }

    fn list_trashed_tags(&mut self, view: &View) -> Result<(), Error> {
        let mut cost = 0;
        for name in &self.repositories_in_trash {
            let mut position = Vec::new();
            while cost < TRASH_COST_MAX
                && let Some(step) = view.scan_trash(name, Revision(0), &position)?
            {
                let tags = step.image.iter().flat_map(|image| &image.tags.names);
                self.listed.extend(tags.map(|tag| format!("{name}:{tag}")));
                cost += step.cost;
                position = step.position;
            }
        }
        self.listed.truncate(DELETIONS_MAX);
        Ok(())
    }

    fn add_tags(&mut self, view: &View, name: &RepositoryName) -> Result<(), Error> {
        let rules = view.deletion_rules(name.as_str())?;
        self.trash_ms = self.trash_ms.max(Some(if rules.trash_ms == 0 { DEFAULT_TRASH_MS } else { rules.trash_ms }));
        let listed = view.tags(name, None, DELETIONS_MAX - self.listed.len())?;
        self.listed.extend(listed.iter().map(|(tag, _)| format!("{name}:{tag}")));
        let mut last: Option<Tag> = None;
        while !rules.immutable.is_empty() && self.protections.len() < PROTECTIONS_LISTED_MAX {
            let mut page = view.tags(name, last.as_ref().map(Tag::as_str), PAGE_TAGS)?;
            if let Some((tag, _)) = page.iter().find(|(tag, _)| rules.immutable.selects(tag.as_str())) {
                self.protections.insert(format!("the immutable tag `{name}:{tag}`"));
                break;
            }
            let Some((tag, _)) = page.pop() else { break };
            last = Some(tag);
        }
        Ok(())
    }
}

/// Fails if other namespaces depend on this one. Otherwise returns warnings about the jobs that cover more than it.
fn check_dependents(view: &View, name: &str) -> Result<Vec<String>, Error> {
    let database = view.scan_database()?;
    let sources = database.source.iter().flat_map(|it| it.java.iter().chain([&it.advisories]));
    let active = database.active.iter().flat_map(|it| it.artifacts().map(|artifact| &artifact.repository));
    if let Some(used) = sources.map(|it| &it.repository).chain(active).find(|used| covers(name, used.as_str())) {
        let message = format!("cannot remove `{name}`, because scans use the advisory database in `{used}`");
        return Err(Error::precondition(message, "first activate a database from another namespace"));
    }
    let is_above = |prefix: &str| prefix != name && covers(prefix, name);
    let mirrors = view.mirrors()?.into_iter().filter(|mirror| is_above(&mirror.prefix));
    let imports =
        view.imports()?.into_iter().filter(|it| it.phase != ImportPhase::Finished && is_above(&it.names.prefix));
    Ok(mirrors
        .map(|it| format!("the mirror `{}` stays; if it passes on deletions, it deletes its copies too", it.name))
        .chain(imports.map(|it| format!("the import `{}` stays, and may later add repositories to `{name}`", it.name)))
        .collect())
}

/// `None` if there is nothing of this kind.
fn listing(kind: &str, total: u64, names: &[String]) -> Option<String> {
    let more = if total > NAMES_MAX as u64 { ", …" } else { "" };
    (total > 0).then(|| format!("{kind} ({}): {}{more}", thousands(total), names.iter().take(NAMES_MAX).join(", ")))
}

fn plan_removal(context: &Context, request: &RemoveNamespaceRequest) -> Result<Plan, Error> {
    let view = context.view();
    let name = request.namespace.as_str();
    let mut images = Images::read(view, name)?;
    if let Some(Refusal::Deployed { image, reporters }) = view.deployment_refusal(name)? {
        images.protections.insert(format!("the deployed image `{image}` ({})", reporters.join(", ")));
    }
    let namespaces = Vec::from_iter(view.namespaces()?.into_keys().filter(|other| covers(name, other)));
    let trashed = Vec::from_iter(images.repositories_in_trash.iter().map(ToString::to_string));
    let lists = [("namespaces", &namespaces), ("repositories", &images.repositories), ("trash", &trashed)];
    let mut lines = Vec::from_iter(lists.iter().filter_map(|(kind, names)| listing(kind, names.len() as u64, names)));
    let settings = settings(context, name)?;
    lines.extend(settings.iter().filter_map(|found| listing(&found.kind, found.count, &found.names)));
    if lines.is_empty() {
        let message = format!("there is no namespace `{name}`");
        return Err(Error::not_found(message, "list the namespaces to check the name"));
    }
    let running = view.namespace_removal(name)?.map(|(_, removal)| removal.trash_ms);
    let mut losses = Vec::new();
    if !images.protections.is_empty() && running.is_none() {
        let protections = images.protections.iter().take(PROTECTIONS_LISTED_MAX).join(", ");
        if !request.force {
            let message = format!("cannot remove `{name}`, because it has protected images: {protections}");
            let hint = format!("to delete them too, set `force`, as in `cluster-cli namespace remove {name} --force`");
            return Err(Error::precondition(message, hint));
        }
        losses.push(format!("this overrides all protections, including {protections}"));
    }
    let trash_ms = if request.purge { 0 } else { running.or(images.trash_ms).unwrap_or(DEFAULT_TRASH_MS) };
    let mut risks = Vec::from_iter(losses.iter().map(|text| RiskKind::EndsProtection.of(text)));
    let deleted = images.describe_losses(trash_ms);
    risks.extend(deleted.iter().map(|text| RiskKind::DeletesImages.of(text)));
    losses.extend(deleted);
    if trash_ms == 0 {
        images.list_trashed_tags(view)?;
    }
    let kinds = settings.iter().map(|found| &found.kind).join(", ");
    if !kinds.is_empty() {
        let text = format!("these cannot be restored: {kinds}");
        let counts = settings.iter().map(|found| format!("{name} {} {}", found.kind, found.count));
        risks.push(RiskKind::Irreversible.of_each(&text, counts));
        losses.push(text);
    }
    if settings.iter().any(|found| found.kind == "grants") {
        losses.push("delete these grants from your settings files too, or `apply` creates them again".to_owned());
    }
    let command = CliCommand::new("namespace remove").arg(name).flag_if(request.purge, "--purge");
    let mut plan =
        Plan::new(Action::Remove, format!("the namespace {name}"), command.flag_if(request.force, "--force"))
            .effects(lines)
            .warn(WarningCode::DataLoss, losses)
            .warn(WarningCode::Remote, check_dependents(view, name)?);
    plan.change.deletions = images.listed;
    plan.change.risks = risks.into_iter().map(|risk| Risk { name_to_type: name.to_owned(), ..risk }).collect();
    Ok(plan.proposing(Command::Team(TeamChange::RemoveNamespace { name: parse_repository(name)?, trash_ms })))
}

#[boxed]
impl Mutation for RemoveNamespaceRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::RemoveNamespace)?;
        REPOSITORY.check(&self.namespace)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let request = self.clone();
        context.blocking(move |context| plan_removal(context, &request)).await
    }
}
