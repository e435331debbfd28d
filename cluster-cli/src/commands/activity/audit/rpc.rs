//! Admin API calls for the audit log.

use domain::Revision;
use domain::audit::{ChainHash, Record};
use domain::digest::encode_hex;
use proto::admin::{AuditDetail, AuditRecord as WireRecord, AuditRequest};
use serde::{Deserialize, Serialize};

use crate::{Client, Endpoints, Failure, READ};

/// An audit record in the JSON format that `audit --json` writes and `audit --verify --file` reads.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AuditRecord {
    pub(crate) revision: u64,
    pub(crate) at_ms: u64,
    pub(crate) actor: String,
    pub(crate) region: String,
    pub(crate) address: String,
    pub(crate) request: String,
    pub(crate) action: String,
    pub(crate) target: String,
    /// Ordered name-value pairs.
    pub(crate) details: Vec<(String, String)>,
    /// Hex-encoded chain hash that covers this record and all earlier ones.
    pub(crate) link: String,
}

impl AuditRecord {
    /// Computes the chain hash that this record must have, given the previous record's hash.
    pub(crate) fn expected_hash(&self, previous: &ChainHash) -> ChainHash {
        let AuditRecord { revision, at_ms, actor, region, address, request, action, target, details, link: _ } =
            self.clone();
        let revision = Revision(revision);
        Record { revision, at_ms, actor, region, address, request, action, target, details }.chain_hash(previous)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AuditPage {
    pub(crate) records: Vec<AuditRecord>,
    /// The last revision scanned. `None` if there were no records to scan.
    pub(crate) last_scanned: Option<u64>,
    /// Whether more records exist beyond `last_scanned`.
    pub(crate) has_more: bool,
    /// The chain hash that precedes the oldest retained record.
    pub(crate) base_hash: ChainHash,
    pub(crate) latest_hash: ChainHash,
}

fn record_from_wire(record: WireRecord) -> AuditRecord {
    let WireRecord { revision, at_ms, actor, region, address, request, action, target, details, link } = record;
    let details = details.into_iter().map(|AuditDetail { name, value }| (name, value)).collect();
    AuditRecord { revision, at_ms, actor, region, address, request, action, target, details, link: encode_hex(&link) }
}

/// With `after`, returns records oldest first. Otherwise returns them newest first.
pub(crate) async fn audit_page(endpoints: &Endpoints, request: &AuditRequest) -> Result<AuditPage, Failure> {
    let page = endpoints.call(READ, request, Client::audit).await?;
    Ok(AuditPage {
        records: page.records.into_iter().map(record_from_wire).collect(),
        last_scanned: page.looked_at,
        has_more: page.more,
        base_hash: ChainHash::try_from(&page.before[..]).unwrap_or_default(),
        latest_hash: ChainHash::try_from(&page.newest[..]).unwrap_or_default(),
    })
}
