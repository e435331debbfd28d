//! Admin operations that query, append to and configure the audit log.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency, WatchTopic};
use domain::Revision;
use domain::audit::Record;
use runtime::clock;
use state::command::AuthChange;
use state::rows::{AuditChain, AuditEntry, AuditRetention};
use state::view::{Error as StateError, View};
use tracing::warn;

use crate::types::{
    AuditDetail, AuditRecord, AuditRequest, AuditResponse, SetAuditRetentionRequest, SetAuditRetentionResponse,
};
use crate::{Error, Services};

const RESPONSE_RECORDS_MAX: usize = 200;
/// Bounds the work per request when the filter matches few records.
const SCANNED_RECORDS_MAX: usize = 10_000;
/// Records read per batch.
const PAGE_SIZE: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Timeout for a best-effort audit write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// An empty field matches every record.
pub struct AuditFilter {
    pub actor: String,
    pub action: String,
    pub target: String,
}

#[derive(Clone, Copy)]
enum ScanStart {
    /// After this revision, oldest first.
    After(Revision),
    /// Before this revision, newest first. `None` starts at the newest record.
    Before(Option<Revision>),
}

#[derive(Default)]
struct ScanResult {
    records: Vec<AuditEntry>,
    /// The last record scanned, whether or not it matched.
    last: Option<Revision>,
    /// Unscanned records may remain.
    more: bool,
}

impl AuditFilter {
    fn matches(&self, record: &Record) -> bool {
        let actor = record.actor.strip_prefix("user:").unwrap_or(&record.actor);
        // The part before the dot selects a whole category: `grant` matches `grant.set` and `grant.revoke`.
        let kind = record.action.split('.').next().unwrap_or_default();
        (self.actor.is_empty() || [actor, record.actor.as_str()].contains(&self.actor.as_str()))
            && (self.action.is_empty() || [kind, record.action.as_str()].contains(&self.action.as_str()))
            && record.target.starts_with(&self.target)
    }

    /// Returns up to `limit` records, newest first, and the revision before which the search continues.
    pub fn newest(
        &self,
        view: &View,
        before: Option<Revision>,
        limit: usize,
    ) -> Result<(Vec<AuditEntry>, Option<Revision>), StateError> {
        let ScanResult { mut records, last, more } = self.scan(view, ScanStart::Before(before), limit + 1)?;
        let is_full = records.len() > limit;
        records.truncate(limit);
        let next = if is_full { records.last().map(|entry| entry.record.revision) } else { last.filter(|_| more) };
        Ok((records, next))
    }

    fn scan(&self, view: &View, from: ScanStart, limit: usize) -> Result<ScanResult, StateError> {
        let (mut result, mut scanned) = (ScanResult::default(), 0);
        loop {
            let page = match from {
                ScanStart::After(after) => view.audit_entries_after(result.last.unwrap_or(after), PAGE_SIZE)?,
                ScanStart::Before(before) => view.audit_entries_before(result.last.or(before), PAGE_SIZE)?,
            };
            scanned += page.len();
            let is_end = page.len() < PAGE_SIZE;
            for audited in page {
                result.last = Some(audited.record.revision);
                if self.matches(&audited.record) {
                    result.records.push(audited);
                    if result.records.len() == limit {
                        return Ok(ScanResult { more: true, ..result });
                    }
                }
            }
            if is_end || scanned >= SCANNED_RECORDS_MAX {
                return Ok(ScanResult { more: !is_end, ..result });
            }
        }
    }
}

fn record_to_api(AuditEntry { record, hash }: AuditEntry) -> AuditRecord {
    let Record { revision, at_ms, actor, region, address, request, action, target, details } = record;
    let details = details.into_iter().map(|(name, value)| AuditDetail { name, value }).collect();
    let link = hash.to_vec().into();
    AuditRecord { revision: revision.0, at_ms, actor, region, address, request, action, target, details, link }
}

#[boxed]
pub async fn show(services: &Services, request: AuditRequest) -> Result<AuditResponse, Error> {
    let AuditRequest { after, before, actor, action, target, wait_ms } = request;
    let mut from = after.map_or(ScanStart::Before(before.map(Revision)), |after| ScanStart::After(Revision(after)));
    let filter = Arc::new(AuditFilter { actor, action, target });
    let (started, wait) = (clock::now(), Duration::from_millis(wait_ms).min(WAIT_MAX));
    let mut applied = services.metadata.watch(WatchTopic::Applied);
    loop {
        // Prefer a linearizable read, to include recent actions in other regions. Without quorum, use local state.
        let view = services.metadata.view(ReadConsistency::Linearizable, None).await;
        let view = view.or_else(|_| services.metadata.local_view())?;
        let task_filter = filter.clone();
        let result = runtime::spawn_blocking(move || {
            Ok::<_, Error>((task_filter.scan(&view, from, RESPONSE_RECORDS_MAX)?, view.audit_chain()?))
        });
        let (result, chain) = result.await??;
        if result.records.is_empty() && !result.more && started.elapsed() + POLL_INTERVAL < wait {
            if let (ScanStart::After(_), Some(last)) = (from, result.last) {
                from = ScanStart::After(last);
            }
            // Clock ticks also count as applied entries, so sleep to handle several at once.
            tokio::time::sleep(POLL_INTERVAL).await;
            let left = wait.saturating_sub(started.elapsed());
            if matches!(tokio::time::timeout(left, applied.changed()).await, Ok(Ok(()))) {
                continue;
            }
        }
        let AuditChain { retention: AuditRetention { records, age_ms }, records: records_kept, before, newest } = chain;
        let last_scanned = match from {
            ScanStart::After(after) => Some(result.last.unwrap_or(after)),
            ScanStart::Before(_) => result.last,
        };
        return Ok(AuditResponse {
            records: result.records.into_iter().map(record_to_api).collect(),
            looked_at: last_scanned.map(|last| last.0),
            more: result.more,
            before: before.to_vec().into(),
            newest: newest.to_vec().into(),
            records_kept,
            records_max: records,
            age_ms_max: age_ms,
        });
    }
}

/// Audits an action that does not change the replicated state. Without quorum the action still proceeds, and is only
/// written to this node's log.
#[boxed]
pub async fn record_action(services: &Services, origin: Origin, action: &'static str, target: String) {
    let Origin { actor, address, .. } = origin.clone();
    // Wait for quorum contact, because leadership may just have moved.
    let result = if services.metadata.wait_for_quorum().await {
        let write =
            services.change_auth(origin, AuthChange::AuditOnly { action: action.to_owned(), target: target.clone() });
        tokio::time::timeout(WRITE_TIMEOUT, write).await.map_err(|elapsed| elapsed.to_string())
    } else {
        Err("no quorum".to_owned())
    };
    if let Err(reason) = result.and_then(|written| written.map_err(|error| error.message)) {
        warn!(
            code = "audit_write_failed", %actor, %address, action, %target, %reason,
            "operator action may be missing from the audit log"
        );
    }
}

#[boxed]
pub async fn set_retention(
    services: &Services,
    origin: Origin,
    request: SetAuditRetentionRequest,
) -> Result<SetAuditRetentionResponse, Error> {
    let SetAuditRetentionRequest { records, age_ms } = request;
    let current = || services.metadata.local_view().and_then(|view| view.audit_chain()).map_err(Error::from);
    let AuditRetention { records: current_records, age_ms: current_age_ms } = current()?.retention;
    let keep = AuditRetention { records: records.unwrap_or(current_records), age_ms: age_ms.unwrap_or(current_age_ms) };
    let revision = services.change_auth(origin, AuthChange::SetAuditRetention(keep)).await?;
    let AuditRetention { records, age_ms } = current()?.retention;
    Ok(SetAuditRetentionResponse { revision, records, age_ms })
}
