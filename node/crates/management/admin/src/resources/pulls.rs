//! Who pulled what: searches the pull logs of all nodes, and names those whose pulls may be missing.

mod merge;
mod selection;

use boxed::boxed;
use domain::units::parse_duration_ms;
use domain::{Digest, RepositoryName, Revision};
use futures_util::future::join_all;
use state::access::covers;
use state::rows::Node;

use self::merge::{Answer, Failure};
use self::selection::Selection;
use super::paging::page_size;
use super::refusals::visible_account;
use crate::activity::pulls::{self, Cursor};
use crate::types::{ListPullsRequest, ListPullsResponse, PullLogEntry, PullRecord, ReadPullLogRequest};
use crate::{Context, Error, Operation, peers};

/// The default period at a node whose own log is off.
const WINDOW_MS_DEFAULT: u64 = 30 * 86_400_000;
const INPUT_BYTES_MAX: usize = 1_024;

#[boxed]
pub async fn list(context: &Context, request: ListPullsRequest) -> Result<ListPullsResponse, Error> {
    let ListPullsRequest { image, account, since, after, limit } = request;
    if image.len().max(account.len()) > INPUT_BYTES_MAX {
        return Err(Error::invalid(format!("a name is longer than {INPUT_BYTES_MAX} bytes"), "check the name"));
    }
    let is_first_page = Cursor::parse_after(&after)?.is_none();
    let since_ms = runtime::clock::wall_ms().saturating_sub(window_ms(context, &since)?);
    let Selection { mut query, unknown } = context.blocking(move |it| selection::select(it, &image, since_ms)).await?;
    let unknown = unknown.or_else(|| unknown_account(context, &account));
    if !account.is_empty() {
        // Security control: pulls-filter-hides-foreign-robots
        query.prefixes.retain(|prefix| account_as_shown(context, prefix, &account) == account);
    }
    let limit = page_size(Some(limit).filter(|limit| *limit > 0));
    let query = ReadPullLogRequest { account, since_ms, after, limit: limit as u32, ..query };

    let (removed, nodes): (Vec<Node>, Vec<Node>) = context.view().nodes()?.into_iter().partition(|node| node.removed);
    let answers = join_all(nodes.iter().map(|node| ask(context, node, query.clone()))).await;
    let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
    let gaps = merge::gaps(&answers, &Vec::from_iter(removed.iter().map(|node| node.id.0)), since_ms);
    let (entries, next) = merge::page(answers, limit);
    // The search may have outlasted the caller's permission.
    let items = context.refreshed()?.blocking(|context| visible(context, entries)).await?;
    let is_reached = gaps.iter().all(|gap| gap.cause != merge::UNREACHABLE);
    // An empty list for a mistyped name would read as an all-clear.
    if let Some(error) = unknown.filter(|_| is_first_page && is_reached && items.is_empty() && next.is_none()) {
        return Err(error);
    }
    Ok(ListPullsResponse { items, next, since_ms, partial: !gaps.is_empty(), gaps })
}

fn window_ms(context: &Context, since: &str) -> Result<u64, Error> {
    if since.is_empty() {
        return Ok(context.services().pulls.keep_ms().unwrap_or(WINDOW_MS_DEFAULT));
    }
    let hint = "use a duration such as 7d";
    match parse_duration_ms(since) {
        Ok(0) => Err(Error::invalid("the period is empty", hint)),
        Ok(ms) => Ok(ms),
        Err(error) => Err(Error::invalid(format!("invalid period: {error}"), hint)),
    }
}

/// Only a caller who may list the accounts learns that one does not exist.
fn unknown_account(context: &Context, name: &str) -> Option<Error> {
    let is_unknown = !name.is_empty() && context.may(Operation::ShowAccess) && context.access().account(name).is_none();
    let message = format!("there is no account `{name}`, and no pull under that name was found");
    is_unknown.then(|| Error::not_found(message, "check the name; a team's robot is named NAMESPACE/NAME"))
}

async fn ask(context: &Context, node: &Node, query: ReadPullLogRequest) -> Result<Answer, Error> {
    let services = context.services();
    let result = if node.id == services.metadata.identity().node {
        pulls::read(services, query).await.map_err(|error| Failure::Unreachable(error.message))
    } else {
        match peers::read_pull_log(services, node.id, query, pulls::READ_TIMEOUT).await {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(Failure::OldRelease),
            Err(cause) => Err(Failure::Unreachable(cause)),
        }
    };
    let (region, member) = match context.view().member(node.member)? {
        Some(member) => (member.region_name.to_string(), member.name.to_string()),
        None => (String::new(), format!("node {}", node.id)),
    };
    Ok(Answer { region, member, result })
}

/// The name under which the caller sees an account that has pulled from `name`.
fn account_as_shown<'a>(context: &Context, name: &str, account: &'a str) -> &'a str {
    let namespace = context.administered_prefixes().iter().find(|prefix| covers(prefix, name));
    visible_account(context, namespace.map_or(name, String::as_str), account)
}

/// A team sees neither the pulls from before its time, nor who and where another team's robots are.
fn visible(context: &Context, entries: Vec<PullLogEntry>) -> Result<Vec<PullRecord>, Error> {
    let mut items = Vec::new();
    for PullLogEntry { pull, revision } in entries {
        let Some(mut pull) = pull else { continue };
        // The pull followed the change with its revision, and came before the next one.
        let audience = context.view().audience(&pull.repository, Revision(revision.saturating_add(1)))?;
        // Security control: pulls-only-for-admins
        if !context.may_in_namespace(audience, Operation::ListPulls) {
            continue;
        }
        let shown = account_as_shown(context, &pull.repository, &pull.account).to_owned();
        if shown != pull.account {
            pull = PullRecord { account: shown, address: String::new(), proxy: false, ..pull };
        }
        if let (Ok(repository), Ok(digest)) = (RepositoryName::parse(&pull.repository), Digest::parse(&pull.digest)) {
            pull.stored = context.view().manifest(&repository, &digest)?.is_some();
        }
        items.push(pull);
    }
    Ok(items)
}
