//! The audit log, newest record first.

use std::collections::BTreeMap;

use boxed::boxed;
use domain::Revision;
use domain::audit::Record;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::rows::AuditEntry;

use crate::activity::audit::AuditFilter;
use crate::resources::paging::page_size;
use crate::{Context, Error, Operation, Page};

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListAudit {
    /// Only what this operator, user or robot did.
    pub actor: Option<String>,
    /// An action such as `grant.set`, or a category such as `grant`.
    pub action: Option<String>,
    /// Only targets that start with this text.
    pub target: Option<String>,
    pub after: Option<u64>,
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AuditRecord {
    pub revision: u64,
    /// Unix time.
    pub at_ms: u64,
    /// An operator's name, or `user:NAME` for a user or robot.
    pub actor: String,
    /// The region that accepted the request.
    pub region: String,
    /// The client's address.
    pub address: String,
    /// The request id.
    pub request: String,
    pub action: String,
    pub target: String,
    pub details: BTreeMap<String, String>,
    /// The hash that chains this record to the previous one.
    pub link: String,
}

fn describe(AuditEntry { record, hash: link }: AuditEntry) -> AuditRecord {
    let Record { revision, at_ms, actor, region, address, request, action, target, details } = record;
    let (details, link) = (details.into_iter().collect(), domain::digest::encode_hex(&link));
    AuditRecord { revision: revision.0, at_ms, actor, region, address, request, action, target, details, link }
}

/// A request examines a bounded number of records, so a filtered page may be short although there is a next one.
#[boxed]
pub async fn list(context: &Context, input: ListAudit) -> Result<Page<AuditRecord>, Error> {
    context.authorize(Operation::Audit)?;
    let [actor, action, target] = [input.actor, input.action, input.target].map(Option::unwrap_or_default);
    let (filter, before, limit) =
        (AuditFilter { actor, action, target }, input.after.map(Revision), page_size(input.limit));
    let (records, next) = context.blocking(move |context| Ok(filter.newest(context.view(), before, limit)?)).await?;
    Ok(Page { items: records.into_iter().map(describe).collect(), next: next.map(|revision| revision.to_string()) })
}
