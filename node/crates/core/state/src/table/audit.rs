//! Row encodings for the audit log.

use domain::Revision;
use domain::audit::{ChainHash, Record};

use crate::codec::{DecodeError, Reader, Row, Writer, impl_row};
use crate::rows::{AuditChain, AuditEntry, AuditRetention};

/// An audit entry without its revision, which is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuditRow {
    record: Record,
    hash: ChainHash,
}

impl AuditRow {
    pub(crate) fn new(record: Record, hash: ChainHash) -> Self {
        AuditRow { record: Record { revision: Revision(0), ..record }, hash }
    }

    pub(crate) fn hash(&self) -> ChainHash {
        self.hash
    }

    pub(crate) fn into_entry(self, revision: Revision) -> AuditEntry {
        let AuditRow { record, hash } = self;
        AuditEntry { record: Record { revision, ..record }, hash }
    }
}

impl Row for AuditRow {
    fn write(&self, writer: &mut Writer) {
        let AuditRow { record, hash } = self;
        let Record { revision: _, at_ms, actor, region, address, request, action, target, details } = record;
        writer.u64(*at_ms);
        for field in [actor, region, address, request, action, target] {
            writer.str(field);
        }
        writer.list(details, |writer, (name, value)| {
            writer.str(name);
            writer.str(value);
        });
        writer.raw(hash);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let record = Record {
            revision: Revision(0),
            at_ms: reader.u64()?,
            actor: reader.string()?,
            region: reader.string()?,
            address: reader.string()?,
            request: reader.string()?,
            action: reader.string()?,
            target: reader.string()?,
            details: reader.list(|reader| Ok((reader.string()?, reader.string()?)))?,
        };
        Ok(AuditRow { record, hash: reader.array()? })
    }
}

impl_row!(AuditChain { retention, records, before, newest });
impl_row!(AuditRetention { records, age_ms });
