//! What happened in a namespace: its audit records and refusals, newest first and without client addresses.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use boxed::boxed;
use domain::actor::{Actor, ActorType};
use domain::audit::Record;
use domain::event::Position;
use domain::{Digest, RepositoryName, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::View;
use state::access::client_name;

use crate::resources::paging::page_size;
use crate::resources::refusals::{Refusal, account_type, describe_for_admin, parse_cursor, visible_account};
use crate::syntax::EVENT;
use crate::{Context, Error, Operation, Page};

pub const REFUSED_PUSH: &str = "push.refused";
pub const REFUSED_PULL: &str = "pull.refused";
/// Bounds the work per request when the filter matches few records.
const SCANNED_MAX: usize = 5_000;

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListActivity {
    pub namespace: String,
    /// An action such as `grant.set` or `push.refused`, or a category such as `grant`.
    pub action: Option<String>,
    #[schemars(pattern(EVENT.pattern))]
    pub after: Option<String>,
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Activity {
    /// The value of `after` that lists the older entries.
    pub id: String,
    /// Unix time.
    pub at_ms: u64,
    pub actor: String,
    /// `user`, `robot`, `operator`, `anonymous` or `system`. Empty for an account that no longer exists.
    pub actor_type: String,
    /// The region that received the request.
    pub region: String,
    /// An action of the audit log, `push.refused` or `pull.refused`.
    pub action: String,
    pub target: String,
    /// For a refusal: `reason`, `status`, `code` and `attempts`. A retag or promotion has a `source`.
    pub details: BTreeMap<String, String>,
}

impl Activity {
    pub fn is_refusal(&self) -> bool {
        [REFUSED_PUSH, REFUSED_PULL].contains(&self.action.as_str())
    }
}

fn matches_action(filter: Option<&str>, action: &str) -> bool {
    filter.is_none_or(|filter| action.strip_prefix(filter).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
}

/// False for a record that only looks like the namespace's.
fn concerns_namespace(context: &Context, record: &Record) -> bool {
    let detail = |wanted: &str| record.details.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
    // Users may grant their own robots anything. That has an effect only where they have access themselves.
    let access = context.viewer().access();
    let owner = detail("to").filter(|_| record.action.starts_with("grant.")).and_then(|to| access.owner_of(to));
    match (owner, RepositoryName::parse(&record.target)) {
        (Some(owner), Ok(prefix)) => !access.permissions(Some(owner), &prefix).actions.is_empty(),
        _ => true,
    }
}

/// True for the push of a manifest that another entry stands for: a promotion, or the push of an index.
fn is_part(view: &View, record: &Record) -> bool {
    let has = |wanted: &str| record.details.iter().any(|(name, _)| name == wanted);
    let is_in_own_index = || {
        let (repository, digest) = record.target.split_once('@')?;
        let repository = RepositoryName::parse(repository).ok()?;
        let digest = Digest::parse(digest).ok()?;
        let parent = view.parents(&repository, &digest, 1).ok()?.pop()?;
        let index = view.manifest(&repository, &parent).ok()??;
        Some(index.revision > record.revision && index.actor == view.manifest(&repository, &digest).ok()??.actor)
    };
    record.action == "manifest.push" && (has("part-of") || (!has("tags") && is_in_own_index() == Some(true)))
}

fn from_record(context: &Context, namespace: &str, record: Record) -> (Position, Activity) {
    let Record { revision, at_ms, actor, region, address: _, request: _, action, target, details } = record;
    let (actor, actor_type) = match client_name(&actor) {
        Some("") => ("anonymous", ActorType::Anonymous.name()),
        Some(name) => (visible_account(context, namespace, name), account_type(context, name)),
        None => (actor.as_str(), Actor::parse(&actor).kind.unwrap_or(ActorType::Operator).name()),
    };
    let mut details = BTreeMap::from_iter(details);
    if let Some(source) = details.get_mut("source").filter(|_| action == "manifest.push")
        && !context.visibility().covers(source.split([':', '@']).next().unwrap_or_default())
    {
        "another namespace".clone_into(source);
    }
    let position = Position::before(revision);
    let [actor, actor_type] = [actor, actor_type].map(str::to_owned);
    (position, Activity { id: position.to_string(), at_ms, actor, actor_type, region, action, target, details })
}

fn from_refusal(refusal: Refusal) -> Activity {
    let action = if refusal.operation == "pull" { REFUSED_PULL } else { REFUSED_PUSH };
    let Refusal {
        id, repository, reference, account, account_type, region, status, code, reason, at_ms, attempts, ..
    } = refusal;
    let target = match reference {
        Some(digest) if digest.contains(':') => format!("{repository}@{digest}"),
        Some(tag) => format!("{repository}:{tag}"),
        None => repository,
    };
    let details =
        [("reason", reason), ("status", status.to_string()), ("code", code), ("attempts", attempts.to_string())];
    Activity {
        id,
        at_ms,
        actor: if account.is_empty() { "anonymous".to_owned() } else { account },
        actor_type: account_type,
        region,
        action: action.to_owned(),
        target,
        details: details.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
    }
}

/// Reads more than `limit` records if it can. Also returns the revision at which it stopped, unless that was the end.
fn read_records(
    context: &Context,
    input: &ListActivity,
    mut before: Option<Revision>,
    limit: usize,
) -> Result<(Vec<Record>, Option<Revision>), Error> {
    let mut found = Vec::new();
    let mut scanned = 0;
    loop {
        let (mut records, rest) = context.view().activity(&input.namespace, before, limit + 1)?;
        records.retain(|record| matches_action(input.action.as_deref(), &record.action));
        records.retain(|record| concerns_namespace(context, record) && !is_part(context.view(), record));
        found.append(&mut records);
        scanned += limit + 1;
        if rest.is_none() || found.len() > limit || scanned >= SCANNED_MAX {
            return Ok((found, rest));
        }
        before = rest;
    }
}

/// Cuts a page from both kinds of entries. Records older than `stopped_at` have not been read, so the page ends there.
fn merge<T>(mut entries: Vec<(Position, T)>, stopped_at: Option<Position>, limit: usize) -> Page<T> {
    entries.retain(|(position, _)| stopped_at.is_none_or(|end| *position >= end));
    entries.sort_by_key(|(position, _)| Reverse(*position));
    let next = if entries.len() > limit { Some(entries[limit - 1].0) } else { stopped_at };
    let items = entries.into_iter().take(limit).map(|(_, entry)| entry).collect();
    Page { items, next: next.map(|position| position.to_string()) }
}

fn scan(context: &Context, input: &ListActivity) -> Result<Page<Activity>, Error> {
    let namespace = input.namespace.as_str();
    let before = parse_cursor(input.after.as_deref())?;
    let limit = page_size(input.limit);
    let [has_pushes, has_pulls] = [REFUSED_PUSH, REFUSED_PULL].map(|it| matches_action(input.action.as_deref(), it));
    let has_refusals = has_pushes || has_pulls;
    let (records, stopped_at) = if has_refusals && input.action.is_some() {
        (Vec::new(), None)
    } else {
        read_records(context, input, before.map(|position| position.revision), limit)?
    };
    let mut entries: Vec<_> = records.into_iter().map(|record| from_record(context, namespace, record)).collect();
    if has_refusals {
        let wanted = if has_pushes && has_pulls { limit + 1 } else { usize::MAX };
        let refusals = context.view().refusals_in(namespace, before, wanted)?.into_iter();
        let matching = refusals.filter(|(_, refusal)| if refusal.is_pull() { has_pulls } else { has_pushes });
        for (position, push) in matching.take(limit + 1) {
            entries.push((position, from_refusal(describe_for_admin(context, namespace, position, push))));
        }
    }
    Ok(merge(entries, stopped_at.map(Position::before), limit))
}

/// A request examines a bounded number of records, so a filtered page may be short although there is a next one.
#[boxed]
pub async fn list(context: &Context, input: ListActivity) -> Result<Page<Activity>, Error> {
    context.authorize_namespace(&input.namespace, Operation::Audit)?;
    context.blocking(move |context| scan(context, &input)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(revisions: &[u64], stopped_at: Option<u64>) -> (Vec<u64>, Option<String>) {
        let at = |revision| Position::before(Revision(revision));
        let entries = revisions.iter().map(|revision| (at(*revision), *revision)).collect();
        let page = merge(entries, stopped_at.map(at), 2);
        (page.items, page.next)
    }

    #[test]
    fn page_has_the_newest_entries_of_both_kinds() {
        assert_eq!(page(&[7, 3, 9], None), (vec![9, 7], Some("7/0".to_owned())));
        assert_eq!(page(&[7, 9], None), (vec![9, 7], None));
    }

    #[test]
    fn page_ends_where_the_scan_stopped() {
        assert_eq!(page(&[9, 3], Some(5)), (vec![9], Some("5/0".to_owned())));
    }

    #[test]
    fn filter_selects_an_action_or_a_category() {
        for (filter, expected) in [("grant", true), ("grant.set", true), ("gran", false), ("grant.revoke", false)] {
            assert_eq!(matches_action(Some(filter), "grant.set"), expected, "{filter}");
        }
    }
}
