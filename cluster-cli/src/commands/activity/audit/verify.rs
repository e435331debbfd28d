//! Verifies the hash chain of the audit log or of an export.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use domain::audit::{ChainHash, INITIAL_HASH};
use domain::digest::{decode_hex, encode_hex};
use proto::admin::AuditRequest;
use serde::Serialize;

use super::rpc::{AuditRecord, audit_page};
use crate::output::{outln, print_json, units};
use crate::{Endpoints, Failure};

/// The result of verifying the audit log's hash chain.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct ChainReport {
    records: u64,
    first: Option<u64>,
    last: Option<u64>,
    /// Chain hash of the newest record. An operator can save it and pass it to a later run with `--checkpoint`.
    link: String,
    /// Revisions at which the hash chain is broken.
    broken: Vec<u64>,
    /// Whether the chain contains the `--checkpoint` hash. `None` if the flag was not given.
    noted: Option<bool>,
}

/// Verifies the hash chain. Records must be added oldest first.
struct ChainVerifier {
    report: ChainReport,
    link: Option<ChainHash>,
    checkpoint: Option<ChainHash>,
    /// Chain hashes by revision.
    seen: HashMap<u64, String>,
}

impl ChainVerifier {
    /// Starts the chain after `link`. If `link` is `None`, the first record is trusted without a check.
    fn new(link: Option<ChainHash>, checkpoint: Option<ChainHash>) -> Self {
        let report = ChainReport { noted: checkpoint.map(|hash| Some(hash) == link), ..ChainReport::default() };
        ChainVerifier { report, link, checkpoint, seen: HashMap::new() }
    }

    fn add_record(&mut self, record: &AuditRecord) {
        if self.report.last.is_some_and(|last| record.revision <= last) {
            // Overlapping exports can repeat a record. The duplicate must have the same hash.
            if self.seen.get(&record.revision) != Some(&record.link) {
                self.report.broken.push(record.revision);
            }
            return;
        }
        self.seen.insert(record.revision, record.link.clone());
        let actual: Option<ChainHash> = decode_hex(&record.link);
        let expected = self.link.map(|before| record.expected_hash(&before));
        if expected.is_some() && expected != actual {
            self.report.broken.push(record.revision);
        }
        self.report.records += 1;
        self.report.first.get_or_insert(record.revision);
        self.report.last = Some(record.revision);
        if actual.is_some() && actual == self.checkpoint {
            self.report.noted = Some(true);
        }
        self.link = actual;
    }

    fn finish(self, newest: Option<ChainHash>) -> ChainReport {
        let ChainVerifier { mut report, link, .. } = self;
        if newest.is_some() && newest != link {
            // The newest records are missing.
            report.broken.push(report.last.unwrap_or(0));
        }
        report.link = encode_hex(&link.unwrap_or(INITIAL_HASH));
        report
    }
}

pub(crate) async fn verify_cluster_log(
    endpoints: &Endpoints,
    checkpoint: Option<ChainHash>,
) -> Result<ChainReport, Failure> {
    let after = |revision| AuditRequest { after: Some(revision), ..AuditRequest::default() };
    let mut page = audit_page(endpoints, &after(0)).await?;
    let chain_hash = |bytes: &[u8]| ChainHash::try_from(bytes).unwrap_or_default();
    let mut verifier = ChainVerifier::new(Some(chain_hash(&page.before)), checkpoint);
    loop {
        page.records.into_iter().for_each(|record| verifier.add_record(&record.into()));
        if !page.more {
            return Ok(verifier.finish(Some(chain_hash(&page.newest))));
        }
        page = audit_page(endpoints, &after(page.looked_at.unwrap_or(0))).await?;
    }
}

pub(crate) fn verify_export(file: &Path, checkpoint: Option<ChainHash>) -> Result<ChainReport, Failure> {
    let read_error = |error: &dyn std::fmt::Display| {
        let hint = "use an unfiltered export written by `cluster-cli audit --json`";
        Failure::failed(format!("cannot read {}: {error}", file.display()), hint)
    };
    let lines = BufReader::new(File::open(file).map_err(|error| read_error(&error))?).lines();
    let mut verifier = ChainVerifier::new(None, checkpoint);
    for (number, line) in lines.enumerate() {
        let line = line.map_err(|error| read_error(&error))?;
        let record: AuditRecord =
            serde_json::from_str(&line).map_err(|error| read_error(&format!("line {}: {error}", number + 1)))?;
        verifier.add_record(&record);
    }
    Ok(verifier.finish(None))
}

pub(crate) fn print_report(report: &ChainReport, json: bool) -> Result<(), Failure> {
    let ChainReport { records, first, last, link, broken, noted: checkpoint } = report;
    if json {
        print_json(report)?;
    } else if let (Some(first), Some(last)) = (first, last) {
        let (first, last) = (units::thousands(*first), units::thousands(*last));
        outln!("{}, revisions {first} to {last}", units::count(*records, "record"));
        outln!("latest chain hash: {link}");
    } else {
        outln!("the audit log is empty");
    }
    if !broken.is_empty() {
        let revisions = broken.iter().take(10).map(|revision| format!("at revision {}", units::thousands(*revision)));
        let message = "audit log verification failed: records are missing or were modified";
        let hint = "compare the log with an earlier `cluster-cli audit --json` export or with a backup";
        return Err(Failure::failed(message, hint).with_details(revisions.collect()));
    }
    if *checkpoint == Some(false) {
        let hint = "the record may have expired; run `cluster-cli audit --after 0` to see the oldest retained records";
        return Err(Failure::failed("no audit record has the expected chain hash", hint));
    }
    if !json && *records > 0 {
        outln!("audit log verified: no records are missing or modified");
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::super::{HEADING, record_row};
    use super::*;
    use crate::output::table;

    fn test_records() -> Vec<AuditRecord> {
        let mut link = INITIAL_HASH;
        let make_record = |revision: u64| {
            let mut record = AuditRecord {
                revision,
                at_ms: 1_763_757_296_000,
                actor: "user:ada".to_owned(),
                region: "paris".to_owned(),
                address: "192.0.2.1".to_owned(),
                request: String::new(),
                action: "manifest.push".to_owned(),
                target: "team/api@sha256:11".to_owned(),
                details: vec![("tags".to_owned(), "v1".to_owned())],
                link: String::new(),
            };
            link = record.expected_hash(&link);
            record.link = encode_hex(&link);
            record
        };
        (1..6).map(make_record).collect()
    }

    fn verify_chain(records: &[AuditRecord], checkpoint: Option<ChainHash>, newest: Option<ChainHash>) -> ChainReport {
        let mut verifier = ChainVerifier::new(Some(INITIAL_HASH), checkpoint);
        records.iter().for_each(|record| verifier.add_record(record));
        verifier.finish(newest)
    }

    #[test]
    fn detects_missing_and_modified_records() {
        let all = test_records();
        let link = |at: usize| decode_hex::<32>(&all[at].link);
        let intact = verify_chain(&all, link(2), link(4));
        assert_eq!((intact.broken.as_slice(), intact.noted, intact.records), (&[][..], Some(true), 5));
        assert_eq!(intact.link, all[4].link);
        let mut with_gap = all.clone();
        with_gap.remove(1);
        assert_eq!(verify_chain(&with_gap, link(1), link(4)).broken, [3]);
        assert_eq!(verify_chain(&with_gap, link(1), link(4)).noted, Some(false));
        let mut changed = all.clone();
        changed[3].actor = "user:eve".to_owned();
        assert_eq!(verify_chain(&changed, None, link(4)).broken, [4]);
        assert_eq!(verify_chain(&all[..4], None, link(4)).broken, [4], "a truncated log must be detected");
    }

    #[test]
    fn renders_record_on_one_line() {
        let text = table::render(&HEADING, test_records().iter().take(1).map(record_row), false);
        assert!(text.contains("ada (192.0.2.1)  manifest.push  team/api@sha256:11  tags=v1"), "{text}");
    }
}
