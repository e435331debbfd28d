//! Refused pushes and pulls with their reasons: an account's own, those of its teams' robots, and those in a namespace.

use std::cmp::Reverse;

use boxed::boxed;
use domain::RepositoryName;
use domain::actor::ActorType;
use domain::event::Position;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::access::{GROUP_PREFIX, client_actor, covers};
use state::outcome::QuotaResource;
use state::rows::{Policy, PushRefusalCause, RefusedPush};

use crate::resources::paging::page_size;
use crate::runner::non_empty;
use crate::syntax::EVENT;
pub use crate::types::Refusal;
use crate::types::{ListRefusalsRequest, ListRefusalsResponse};
use crate::{Context, Error, Operation, Page};

/// Stands in for a name that would reveal another namespace.
const FOREIGN_ROBOT: &str = "a robot of another namespace";
/// For how long the console points out a refusal.
const NOTICE_MS: u64 = 24 * 3_600_000;
/// Changes of a repository among which a later, successful push is looked for.
const LATER_CHANGES_MAX: usize = 100;
const ADMINS_MAX: usize = 10;
const PREFIXES_NAMED_MAX: usize = 5;

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListOwnRefusals {
    /// Only refusals in this repository.
    pub repository: Option<String>,
    /// Only refusals in this repository and those under it.
    pub prefix: Option<String>,
    #[schemars(pattern(EVENT.pattern))]
    pub after: Option<String>,
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListNamespaceRefusals {
    pub namespace: String,
    #[schemars(pattern(EVENT.pattern))]
    pub after: Option<String>,
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OwnRefusal {
    #[serde(flatten)]
    pub refusal: Refusal,
    /// What to do next.
    pub hint: String,
    /// Up to ten users and groups with `admin` on the repository. Empty unless the caller has been given access to it.
    pub admins: Vec<String>,
}

pub(super) fn parse_cursor(after: Option<&str>) -> Result<Option<Position>, Error> {
    let invalid = |_| Error::invalid("`after` is not a position in this list", "use the `next` of the previous page");
    after.map(|text| text.parse::<Position>().map_err(invalid)).transpose()
}

/// `user` or `robot`. Empty for an account that no longer exists.
pub(super) fn account_type(context: &Context, name: &str) -> &'static str {
    match context.viewer().access().account(name) {
        Some(account) if account.is_user() => ActorType::User.name(),
        Some(_) => ActorType::Robot.name(),
        None if name.is_empty() => ActorType::Anonymous.name(),
        None => "",
    }
}

/// The name under which an account appears in the lists of `namespace`.
pub(super) fn visible_account<'a>(context: &Context, namespace: &str, name: &'a str) -> &'a str {
    let access = context.viewer().access();
    // The list of members already names a robot that has a grant here.
    let home = access.namespace_of(name).filter(|_| !access.grants_of(name).any(|(on, _)| covers(namespace, on)));
    // Security control: activity-hides-foreign-robots
    let is_foreign = home.is_some_and(|home| !covers(home, namespace) && !context.may_read_namespace(home));
    if is_foreign { FOREIGN_ROBOT } else { name }
}

/// Hides why a push failed where the caller has no access. A team's robot can have access where the team's members have
/// none, and a gate's reason describes the image.
fn redact(context: &Context, push: RefusedPush) -> RefusedPush {
    // Security control: refusal-reason-hidden
    let is_readable = context.visibility().includes(&push.repository)
        || is_own(context, &push.account)
        || push.cause() == Some(PushRefusalCause::Permission);
    let reason = "the reason is shown only to those who may pull there".to_owned();
    if is_readable { push } else { RefusedPush { reason, cause_name: String::new(), ..push } }
}

fn describe(context: &Context, position: Position, push: RefusedPush) -> Refusal {
    let operation = if push.is_pull() { "pull" } else { "push" }.to_owned();
    let RefusedPush { repository, reference, account, cause_name: _, region, status, code, reason, at_ms, count } =
        redact(context, push);
    Refusal {
        id: position.to_string(),
        operation,
        repository: repository.to_string(),
        reference: Some(reference).filter(|reference| !reference.is_empty()),
        account_type: account_type(context, &account).to_owned(),
        account,
        region,
        status,
        code,
        reason,
        at_ms,
        attempts: count,
    }
}

/// Like [`describe`], for an admin of `namespace`, who may know less than the client that pushed.
pub(super) fn describe_for_admin(context: &Context, namespace: &str, position: Position, push: RefusedPush) -> Refusal {
    let refusal = describe(context, position, push);
    if visible_account(context, namespace, &refusal.account) == FOREIGN_ROBOT {
        let reason = "the robot belongs to another namespace".to_owned();
        return Refusal { account: FOREIGN_ROBOT.to_owned(), account_type: String::new(), reason, ..refusal };
    }
    refusal
}

#[boxed]
pub async fn list_in_namespace(context: &Context, input: ListNamespaceRefusals) -> Result<Page<Refusal>, Error> {
    context.authorize_namespace(&input.namespace, Operation::ListRefusals)?;
    read_namespace(context, input).await
}

/// The refusals of all clients, for a caller with a role.
#[boxed]
pub async fn list(context: &Context, request: ListRefusalsRequest) -> Result<ListRefusalsResponse, Error> {
    context.authorize(Operation::ListRefusals)?;
    let input = ListNamespaceRefusals {
        namespace: request.prefix,
        after: non_empty(&request.after).map(str::to_owned),
        limit: Some(request.limit).filter(|limit| *limit > 0),
    };
    let Page { items, next } = read_namespace(context, input).await?;
    Ok(ListRefusalsResponse { items, next })
}

/// The empty namespace covers all repositories.
async fn read_namespace(context: &Context, input: ListNamespaceRefusals) -> Result<Page<Refusal>, Error> {
    let ListNamespaceRefusals { namespace, after, limit } = input;
    let before = parse_cursor(after.as_deref())?;
    let scan = move |context: &Context| {
        let found = context.view().refusals_in(&namespace, before, page_size(limit) + 1)?;
        let page = Page::of(found, None, limit, |(position, _)| position.to_string());
        page.try_map(|(position, push)| Ok::<_, Error>(describe_for_admin(context, &namespace, position, push)))
    };
    context.blocking(scan).await
}

/// True for the caller, and for a robot that the caller owns.
fn is_own(context: &Context, account: &str) -> bool {
    let viewer = context.viewer();
    viewer.name() == Some(viewer.access().owner_of(account).unwrap_or(account))
}

/// The refusals of an account, of its own robots and of its teams' robots, newest first.
fn own(context: &Context, account: &str, repository: Option<&str>) -> Result<Vec<(Position, RefusedPush)>, Error> {
    let mut all = context.view().refusals_of_robots(&format!("{account}+"))?;
    // An imported user can be named like a robot.
    all.retain(|(_, push)| is_own(context, &push.account));
    all.extend(context.view().refusals_of(account)?);
    if context.viewer().is_user() {
        all.extend(of_team_robots(context, account)?);
    }
    all.retain(|(_, push)| repository.is_none_or(|name| name == push.repository.as_str()));
    all.sort_by_key(|(position, _)| Reverse(*position));
    Ok(all)
}

/// A grant on a robot's namespace shows all its refusals. One on a part of it shows those in that part and, if it
/// allows pushes, those outside the namespace.
fn of_team_robots(context: &Context, user: &str) -> Result<Vec<(Position, RefusedPush)>, Error> {
    let access = context.viewer().access();
    let writable = access.writable_prefixes(user);
    let mut joined = access.readable_prefixes(Some(user));
    joined.retain(|prefix| RepositoryName::parse(prefix).is_ok_and(|name| is_member(context, &name)));
    let is_joined = |name: &str| Policy::prefixes(name).any(|above| joined.contains(above));
    let mut found = Vec::new();
    for top in joined.iter().filter_map(|prefix| prefix.split('/').next()).unique() {
        found.extend(context.view().refusals_of_robots(&format!("{top}/"))?);
    }
    found.retain(|(_, push)| match access.namespace_of(&push.account) {
        Some(home) if covers(home, push.repository.as_str()) => is_joined(push.repository.as_str()),
        Some(home) => is_joined(home) || writable.intersection(&joined).any(|prefix| covers(home, prefix)),
        None => false,
    });
    Ok(found)
}

/// The users and groups to ask about a repository, those of the nearest prefix first.
fn admins_of(context: &Context, repository: &RepositoryName) -> Vec<String> {
    let access = context.viewer().access();
    let is_person = |grantee: &&str| match access.account(grantee) {
        Some(account) => account.is_user() && !account.is_disabled,
        None => grantee.starts_with(GROUP_PREFIX),
    };
    let grantees = Policy::prefixes(repository.as_str()).flat_map(|prefix| access.admin_grantees(prefix));
    grantees.filter(is_person).unique().take(ADMINS_MAX).map(str::to_owned).collect()
}

/// False for an outsider, who could otherwise probe for namespaces and their admins by pushing to guessed names.
fn is_member(context: &Context, repository: &RepositoryName) -> bool {
    let own = context.viewer().permissions(repository).actions;
    let public = context.viewer().access().permissions(None, repository).actions;
    // Security control: refusal-names-admins-to-members
    !public.includes(own) || context.may_read_namespace(repository.as_str())
}

/// How to get below a full quota. `resource` is a name such as `bytes`.
pub fn quota_advice(resource: &str) -> &'static str {
    QuotaResource::ALL.into_iter().find(|known| known.to_string() == resource).map_or("", QuotaResource::advice)
}

fn hint(context: &Context, push: &RefusedPush, admins: &[String]) -> String {
    let contacts = match admins {
        [] => "ask an admin of the namespace or an operator".to_owned(),
        _ => format!("ask an admin of `{}`: {}", push.repository, admins.join(", ")),
    };
    match (push.cause(), push.reason.split_once("; ")) {
        _ if push.status == 429 => "wait and try again, or ask an operator for a higher rate limit".to_owned(),
        (Some(PushRefusalCause::Permission), _) if push.is_pull() => {
            format!("check the name; if this pull should work, {contacts}")
        }
        (Some(PushRefusalCause::Blocked), _) => "use another image, or ask an operator about the block".to_owned(),
        (Some(PushRefusalCause::Immutable), _) => "push the image under a new tag".to_owned(),
        (Some(PushRefusalCause::Permission), _) => {
            format!("{}if this push should work, {contacts}", describe_writable(context, push))
        }
        (Some(PushRefusalCause::Quota), _) if !context.viewer().permissions(&push.repository).actions.delete => {
            format!("you may not delete there, so {contacts}")
        }
        (_, Some((_, remedy))) => remedy.to_owned(),
        (_, None) if push.status == 403 => contacts,
        (_, None) => "correct the image or the client, and push again".to_owned(),
    }
}

/// Says where the account may push instead, which shows up a mistyped name.
fn describe_writable(context: &Context, push: &RefusedPush) -> String {
    let mut prefixes = context.viewer().access().writable_prefixes(&push.account);
    prefixes.retain(|prefix| context.visibility().covers(prefix));
    if prefixes.is_empty() || prefixes.iter().any(|prefix| covers(prefix, push.repository.as_str())) {
        return String::new();
    }
    format!("`{}` may push under `{}`; ", push.account, prefixes.iter().take(PREFIXES_NAMED_MAX).join("`, `"))
}

fn describe_own(context: &Context, position: Position, push: RefusedPush) -> OwnRefusal {
    let admins = if is_member(context, &push.repository) { admins_of(context, &push.repository) } else { Vec::new() };
    let hint = hint(context, &redact(context, push.clone()), &admins);
    OwnRefusal { hint, admins, refusal: describe(context, position, push) }
}

/// A user also sees the refusals of their own robots, and of their teams' robots.
#[boxed]
pub async fn list_own(context: &Context, input: ListOwnRefusals) -> Result<Page<OwnRefusal>, Error> {
    let ListOwnRefusals { repository, prefix, after, limit } = input;
    let account = context.require_account()?.to_owned();
    let before = parse_cursor(after.as_deref())?;
    let scan = move |context: &Context| {
        let mut all = own(context, &account, repository.as_deref())?;
        all.retain(|(_, push)| prefix.as_deref().is_none_or(|prefix| covers(prefix, push.repository.as_str())));
        all.retain(|(position, _)| before.is_none_or(|before| *position < before));
        let page = Page::of(all, None, limit, |(position, _)| position.to_string());
        page.try_map(|(position, push)| Ok::<_, Error>(describe_own(context, position, push)))
    };
    context.blocking(scan).await
}

/// The caller's latest refused push of the last day, unless the same account has pushed to that repository since.
#[boxed]
pub async fn latest_unresolved(context: &Context, repository: Option<&str>) -> Result<Option<OwnRefusal>, Error> {
    let Some(account) = context.viewer().name().map(str::to_owned) else { return Ok(None) };
    let repository = repository.map(str::to_owned);
    let scan = move |context: &Context| -> Result<Option<OwnRefusal>, Error> {
        // A team robot's refusal is pointed out only on the page of its repository.
        let mut all = own(context, &account, repository.as_deref())?;
        all.retain(|(_, refusal)| !refusal.is_pull());
        let latest = all.into_iter().find(|(_, push)| repository.is_some() || is_own(context, &push.account));
        let latest = latest.filter(|(_, push)| push.at_ms.saturating_add(NOTICE_MS) > runtime::clock::wall_ms());
        let Some((position, push)) = latest else { return Ok(None) };
        let actor = client_actor(&push.account);
        let (changes, _) = context.view().activity(push.repository.as_str(), None, LATER_CHANGES_MAX)?;
        // A refusal is reported with a delay, so its revision may follow that of a later push.
        let mut later = changes.iter().filter(|record| record.at_ms > push.at_ms);
        if later.any(|record| record.action == "manifest.push" && record.actor == actor) {
            return Ok(None);
        }
        Ok(Some(describe_own(context, position, push)))
    };
    context.blocking(scan).await
}
