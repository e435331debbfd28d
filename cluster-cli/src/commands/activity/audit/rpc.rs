//! Admin API calls for the audit log.

use domain::Revision;
use domain::audit::{ChainHash, Record};
use domain::digest::encode_hex;
use proto::admin::{AuditDetail, AuditRecord as WireRecord, AuditRequest, AuditResponse};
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

impl From<WireRecord> for AuditRecord {
    fn from(record: WireRecord) -> AuditRecord {
        let WireRecord { revision, at_ms, actor, region, address, request, action, target, details, link } = record;
        let details = details.into_iter().map(|AuditDetail { name, value }| (name, value)).collect();
        let link = encode_hex(&link);
        AuditRecord { revision, at_ms, actor, region, address, request, action, target, details, link }
    }
}

/// With `after`, returns records oldest first. Otherwise returns them newest first.
pub(crate) async fn audit_page(endpoints: &Endpoints, request: &AuditRequest) -> Result<AuditResponse, Failure> {
    endpoints.call(READ, request, Client::audit).await
}
