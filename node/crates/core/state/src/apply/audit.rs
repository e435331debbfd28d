//! Writes the audit log (format level 5 and later). The log entry that performs an action also writes its record.
//! Records are part of the state hash, so the strings in this file must not change.

mod describe;

use domain::audit::Record;

use self::describe::AuditRecord;
use super::{ApplyContext, ApplyError, ApplyResult};
use crate::command::ProposalSource;
use crate::level::AUDIT_LEVEL;
use crate::outcome::Outcome;
use crate::rows::{AuditChain, AuditRetention};
use crate::table::Error;
use crate::table::audit::AuditRow;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    /// Appends the audit record for a successful command.
    pub(super) fn write_audit(&mut self, outcome: &Outcome) -> Result<(), Error> {
        if self.meta.format_level < AUDIT_LEVEL || self.ingest().is_some() {
            return Ok(());
        }
        let Some(AuditRecord { action, target, mut details }) =
            self.describe_command(&self.proposal.command, outcome)?
        else {
            return Ok(());
        };
        let ProposalSource { address, request, is_forced, .. } = &self.proposal.source;
        details.extend(is_forced.then(|| ("force", "true".to_owned())));
        let record = Record {
            revision: self.index,
            at_ms: self.proposal.wall_ms,
            actor: self.proposal.actor.clone(),
            region: self.origin_region_name()?,
            address: address.clone(),
            request: request.clone(),
            action: action.into_owned(),
            target,
            details: details.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        };
        let mut chain = self.audit_chain()?;
        // Security control: audit-hash-chain
        chain.newest = record.chain_hash(&chain.newest);
        chain.records += 1;
        self.index_activity(&record, true)?;
        self.state.put(space::audit(self.index), &AuditRow::new(record, chain.newest))?;
        // Evict up to two records per append, so that an oversized log shrinks to its limit.
        let surplus = chain.records.saturating_sub(chain.retention.records).min(2);
        if surplus > 0 {
            for (key, value) in self.state.entries_with_prefix(&space::root(Space::Audit), None, surplus as usize)? {
                self.evict_record(&mut chain, key, &value)?;
            }
        }
        self.state.put(space::root(Space::AuditChain), &chain)
    }

    fn audit_chain(&self) -> Result<AuditChain, Error> {
        let row = self.state.row(&space::root(Space::AuditChain))?;
        let retention = AuditRetention { records: self.rules.audit_records, age_ms: self.rules.audit_ms };
        Ok(row.unwrap_or(AuditChain { retention, ..AuditChain::default() }))
    }

    /// Deletes the oldest record and advances the start of the hash chain.
    fn evict_record(&mut self, chain: &mut AuditChain, key: Vec<u8>, value: &[u8]) -> Result<(), Error> {
        let row: AuditRow = decode(&key, value)?;
        chain.before = row.hash();
        self.index_activity(&row.into_entry(parse_key(&key, 1)?).record, false)?;
        chain.records -= 1;
        self.state.delete(key)
    }

    pub(super) fn set_audit_retention(&mut self, retention: AuditRetention) -> ApplyResult {
        // Enforce a minimum, so that an attacker cannot erase the log by shortening its retention.
        let retention = AuditRetention {
            records: retention.records.max(self.rules.audit_records_min),
            // Security control: audit-minimum-retention
            age_ms: retention.age_ms.max(self.rules.audit_ms_min),
        };
        let chain = self.audit_chain()?;
        self.state.put(space::root(Space::AuditChain), &AuditChain { retention, ..chain })?;
        Ok(Outcome::Done)
    }

    /// Deletes records that are older than the retention period.
    pub(super) fn prune_audit(&mut self) -> Result<(), ApplyError> {
        let Some(mut chain) = self.state.row::<AuditChain>(&space::root(Space::AuditChain))? else { return Ok(()) };
        let cutoff = self.state.revision_older_than(self.now_ms(), chain.retention.age_ms)?;
        if cutoff.0 == 0 {
            return Ok(());
        }
        for (key, value) in
            self.state.entries_with_prefix(&space::root(Space::Audit), None, self.rules.command_rows_max)?
        {
            if parse_key::<u64>(&key, 1)? > cutoff.0 {
                break;
            }
            self.evict_record(&mut chain, key, &value)?;
        }
        self.state.put(space::root(Space::AuditChain), &chain)?;
        Ok(())
    }
}
