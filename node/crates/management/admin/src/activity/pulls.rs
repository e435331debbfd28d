//! This node's part in a search for pulls: it reads its own log, and notes when another node's log is lost.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::WatchTopic;
use domain::Digest;
use pull_log::{Image, Position, Pull, Query};
use tokio_util::sync::CancellationToken;

use crate::paging::page_limit;
use crate::types::{PullLogEntry, PullLogRemoval, PullRecord, ReadPullLogRequest, ReadPullLogResponse};
use crate::{Error, Services};

/// Leaves a search time to wait for two others.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Orders the pulls of all nodes.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq, PartialOrd, Ord)]
#[display("{}-{}-{node}", position.at_ms, position.number)]
pub(crate) struct Cursor {
    position: Position,
    node: u64,
}

impl Cursor {
    pub(crate) fn parse(text: &str) -> Option<Cursor> {
        let (at_ms, rest) = text.split_once('-')?;
        let (number, node) = rest.split_once('-')?;
        let position = Position { at_ms: at_ms.parse().ok()?, number: number.parse().ok()? };
        Some(Cursor { position, node: node.parse().ok()? })
    }

    /// `None` for the first page.
    pub(crate) fn parse_after(after: &str) -> Result<Option<Cursor>, Error> {
        let invalid =
            || Error::invalid("`after` is not a position in this list", "use the `next` of the previous page");
        (!after.is_empty()).then(|| Cursor::parse(after).ok_or_else(invalid)).transpose()
    }

    /// The first position in the log of `node` that does not come before this cursor.
    fn position_at(self, node: u64) -> Position {
        Position { number: self.position.number.saturating_add(u16::from(node < self.node)), ..self.position }
    }
}

fn to_query(request: ReadPullLogRequest, node: u64) -> Result<Query, Error> {
    let ReadPullLogRequest { prefixes, digests, repository, tag, account, since_ms, after, limit } = request;
    let digests = digests.iter().map(|digest| Digest::parse(digest).map_err(|error| Error::invalid(error, "")));
    let image =
        Image { digests: digests.collect::<Result<_, _>>()?, tag: (!tag.is_empty()).then_some((repository, tag)) };
    Ok(Query {
        prefixes,
        image: Some(image).filter(|image| image.tag.is_some() || !image.digests.is_empty()),
        account: Some(account).filter(|account| !account.is_empty()),
        since_ms,
        before: Cursor::parse_after(&after)?.map(|cursor| cursor.position_at(node)),
        limit: page_limit(limit)?,
    })
}

fn to_entry(cursor: Cursor, pull: Pull<String>) -> PullLogEntry {
    let record = PullRecord {
        id: cursor.to_string(),
        at_ms: cursor.position.at_ms,
        account: pull.account,
        address: pull.address.map(|address| address.to_string()).unwrap_or_default(),
        proxy: pull.is_proxy,
        repository: pull.repository,
        tag: pull.tag,
        digest: pull.digest.to_string(),
        request: if pull.is_download { "download" } else { "check" }.to_owned(),
        ..PullRecord::default()
    };
    PullLogEntry { pull: Some(record), revision: pull.revision.0 }
}

/// Searches this node's log. The node that asks decides what its caller may see.
#[boxed]
pub async fn read(services: &Services, request: ReadPullLogRequest) -> Result<ReadPullLogResponse, Error> {
    let node = services.metadata.identity().node.0;
    if services.pulls.keep_ms().is_none() {
        return Ok(ReadPullLogResponse { node, is_off: true, ..ReadPullLogResponse::default() });
    }
    let found = tokio::time::timeout(READ_TIMEOUT, services.pulls.search(to_query(request, node)?)).await;
    let found = found.map_err(|_| Error::unavailable("its pull log is busy", "retry"))?;
    let found = found.map_err(|error| Error::unavailable(format!("its pull log cannot be read: {error}"), "retry"))?;
    let to_removal = |(node, pull_log::Removal { member, at_ms })| PullLogRemoval { node, member, at_ms };
    Ok(ReadPullLogResponse {
        node,
        is_off: false,
        entries: found.pulls.into_iter().map(|(position, pull)| to_entry(Cursor { position, node }, pull)).collect(),
        next: found.next.map(|position| Cursor { position, node }.to_string()),
        complete_since_ms: found.complete_since_ms,
        removals: found.removals.into_iter().map(to_removal).collect(),
    })
}

/// Tells the log what only the cluster knows. Runs until shutdown.
#[boxed]
pub async fn track_coverage(services: Arc<Services>, shutdown: CancellationToken) {
    let boot = async { services.pulls.record_boot(services.metadata.writes.wait_for_claim().await.boot) };
    shutdown.run_until_cancelled(futures_util::future::join(boot, watch_removals(&services))).await;
}

/// The state says which nodes have been removed, but not when.
async fn watch_removals(services: &Services) {
    let mut changes = services.metadata.watch(WatchTopic::Cluster);
    loop {
        if let Err(error) = record_removals(services) {
            tracing::debug!(%error, "cannot read the removed nodes; will retry");
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

fn record_removals(services: &Services) -> Result<(), state::view::Error> {
    let view = services.metadata.local_view()?;
    for node in view.nodes()?.into_iter().filter(|node| node.removed) {
        let member = view.member(node.member)?.map(|member| member.name.to_string());
        services.pulls.record_removal(node.id.0, member.unwrap_or_default());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_splits_pulls_with_the_same_position_by_node() {
        let cursor = Cursor::parse("100-4-2").unwrap();
        assert_eq!(cursor.to_string(), "100-4-2");
        assert_eq!([1, 2, 3].map(|node| cursor.position_at(node).number), [5, 4, 4]);
    }
}
