//! `audit`: prints, follows and verifies the audit log, and sets its retention.

mod rpc;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use domain::audit::ChainHash;
use domain::digest::decode_hex;
use policy::RiskKind;
use proto::admin::{AuditRequest, KeepAuditRequest};

use self::rpc::{AuditRecord, audit_page};
use self::verify::{print_report, verify_cluster_log, verify_export};
use crate::client::consent;
use crate::commands::listing::require_current;
use crate::output::{self, Cell, errln, out, print_json, table, units};
use crate::value_parsers::duration_ms;
use crate::{Client, CommonArgs, Endpoints, Exit, Failure, READ, WRITE};

/// How long the node holds a request open while waiting for new records. Also the delay before a retry.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(3);
const HEADING: [&str; 6] = ["REVISION", "TIME", "REGION", "ACTOR", "ACTION", "TARGET"];

/// These mean nothing to a change of the retention.
const QUERY_OPTIONS: [&str; 5] = ["follow", "verify", "actor", "action", "target"];

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli audit                                           show the latest 50 records
  cluster-cli audit --target team/api --limit 500             filter by repository prefix
  cluster-cli audit --action grant --actor ada                show what ada granted and revoked
  cluster-cli audit --after 0 --follow --json > audit.jsonl   export continuously; resume with --after REVISION
  cluster-cli audit --verify                                  check for missing or modified records
  cluster-cli audit --verify --file audit.jsonl               check an exported log

The records form a hash chain: each record's `link` is a hash of that record and all earlier ones. Save a link outside
the cluster and pass it to --checkpoint later to detect tampering with any record up to that point.")]
pub(crate) struct Audit {
    /// Show the latest N records
    #[arg(long = "limit", value_name = "N", default_value_t = 50)]
    last: usize,
    /// Show all records after this revision, oldest first
    #[arg(long = "after", value_name = "REVISION", conflicts_with = "last")]
    from: Option<u64>,
    /// Keep running and print new records
    #[arg(long, short)]
    follow: bool,
    /// Filter by operator, user or robot
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    actor: String,
    /// Filter by action (such as tag.delete) or action category (such as manifest, tag or grant)
    #[arg(long, value_name = "ACTION", default_value = "", hide_default_value = true)]
    action: String,
    /// Filter by prefix of the target (a repository, region or other name)
    #[arg(long, value_name = "TARGET", default_value = "", hide_default_value = true)]
    target: String,
    /// Verify the hash chain to detect missing or modified records
    #[arg(long, conflicts_with_all = ["follow", "actor", "action", "target", "last", "from"])]
    verify: bool,
    /// Verify a file exported with --json instead of the cluster's log
    #[arg(long, value_name = "FILE", requires = "verify")]
    file: Option<PathBuf>,
    /// Require the chain to contain this previously saved hash (a record's `link`)
    #[arg(long, value_name = "LINK", requires = "verify")]
    checkpoint: Option<String>,
    /// Set how long records are retained (minimum: 7d)
    #[arg(long, value_name = "DURATION", value_parser = duration_ms, conflicts_with_all = QUERY_OPTIONS)]
    keep: Option<u64>,
    /// Set how many records are retained (minimum: 10000)
    #[arg(long, value_name = "N", conflicts_with_all = QUERY_OPTIONS)]
    keep_records: Option<u64>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn audit(options: Audit) -> Result<(), Failure> {
    let Audit { last, from, follow, verify, file, checkpoint, keep, keep_records, common, .. } = options;
    let CommonArgs { endpoints, output } = common;
    if keep.is_some() || keep_records.is_some() {
        let request = KeepAuditRequest { records: keep_records, age_ms: keep };
        confirm_retention(&endpoints, &request).await?;
        let retention = endpoints.call(WRITE, &request, Client::keep_audit).await?;
        let (records, age) = (units::thousands(retention.records), units::duration_ms(retention.age_ms));
        let revision = units::thousands(retention.revision);
        let text = format!("audit log retention set to at most {records} records and {age} at revision {revision}\n");
        return output.print(&retention, |_| text);
    }
    if verify {
        let checkpoint = checkpoint.as_deref().map(parse_chain_hash).transpose()?;
        let report = match &file {
            Some(file) => tokio::task::block_in_place(|| verify_export(file, checkpoint))?,
            None => verify_cluster_log(&endpoints, checkpoint).await?,
        };
        print_report(&report, output.json)?;
        return if file.is_some() { Ok(()) } else { require_current(&endpoints).await };
    }
    let filter =
        AuditRequest { actor: options.actor, action: options.action, target: options.target, ..Default::default() };
    let mut after = from;
    if after.is_none() {
        let newest = fetch_latest(&endpoints, &filter, last).await?;
        print_records(&newest, output.json, true)?;
        after = newest.last().map(|record| record.revision);
        if !follow {
            return Ok(());
        }
    }
    if after.is_none() {
        // No existing record matches the filter, so follow from the end of the log.
        let page = audit_page(&endpoints, &AuditRequest::default()).await?;
        after = page.records.first().map(|record| record.revision);
    }
    let (endpoints, with_heading) = (endpoints.quiet(), from.is_some());
    let printing = print_records_after(&endpoints, &filter, after.unwrap_or(0), follow, output.json, with_heading);
    tokio::select! {
        result = printing => result,
        _ = tokio::signal::ctrl_c(), if follow => Ok(()),
    }
}

async fn confirm_retention(endpoints: &Endpoints, request: &KeepAuditRequest) -> Result<(), Failure> {
    let current = endpoints.call(READ, &AuditRequest::default(), Client::audit).await?;
    let is_lower = request.records.is_some_and(|records| records < current.records_max)
        || request.age_ms.is_some_and(|age_ms| age_ms < current.age_ms_max);
    let risk = is_lower.then(|| RiskKind::Irreversible.of("the audit records beyond the new limit are deleted"));
    consent::obtain(risk.as_slice()).map(drop)
}

fn parse_chain_hash(text: &str) -> Result<ChainHash, Failure> {
    let hint = "use the 64 hex digits from the `link` field of `cluster-cli audit --json`";
    decode_hex(text).ok_or_else(|| Failure::usage(format!("invalid chain hash `{text}`"), hint))
}

/// Returns the `last` most recent matching records, oldest first.
async fn fetch_latest(endpoints: &Endpoints, filter: &AuditRequest, last: usize) -> Result<Vec<AuditRecord>, Failure> {
    let (mut records, mut before) = (Vec::new(), None);
    while records.len() < last {
        let page = audit_page(endpoints, &AuditRequest { before, ..filter.clone() }).await?;
        records.extend(page.records.into_iter().map(AuditRecord::from));
        before = page.looked_at;
        if !page.more {
            break;
        }
    }
    records.truncate(last);
    records.reverse();
    Ok(records)
}

/// Prints the records after revision `after`. With `follow`, keeps waiting for new records.
async fn print_records_after(
    endpoints: &Endpoints,
    filter: &AuditRequest,
    mut after: u64,
    follow: bool,
    json: bool,
    mut with_heading: bool,
) -> Result<(), Failure> {
    let _pause = follow.then(spinner::pause);
    let wait_ms = if follow { LONG_POLL_TIMEOUT.as_millis() as u64 } else { 0 };
    loop {
        let page = match audit_page(endpoints, &AuditRequest { after: Some(after), wait_ms, ..filter.clone() }).await {
            Ok(page) => page,
            // `--follow` keeps retrying during an outage.
            Err(failure) if follow && failure.exit == Exit::Unavailable => {
                errln!("{failure}");
                tokio::time::sleep(LONG_POLL_TIMEOUT).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        if !page.records.is_empty() {
            let records = Vec::from_iter(page.records.into_iter().map(AuditRecord::from));
            print_records(&records, json, std::mem::take(&mut with_heading))?;
        }
        after = page.looked_at.unwrap_or(after);
        if !follow && !page.more {
            return Ok(());
        }
    }
}

fn print_records(records: &[AuditRecord], json: bool, with_heading: bool) -> Result<(), Failure> {
    if json {
        return records.iter().try_for_each(print_json);
    }
    let text = table::render(&HEADING, records.iter().map(record_row), output::should_use_colour());
    let text = if with_heading { text.as_str() } else { text.split_once('\n').map_or("", |(_, rows)| rows) };
    out!("{text}");
    Ok(())
}

fn record_row(record: &AuditRecord) -> Vec<Cell> {
    // Keep the `user:` prefix, because a registry user can have the same name as an operator.
    let actor = if record.actor == "user:" { "anonymous" } else { &record.actor };
    let actor = if record.address.is_empty() { actor.to_owned() } else { format!("{actor} ({})", record.address) };
    let details = record.details.iter().map(|(name, value)| format!("  {name}={value}"));
    let target = std::iter::once(record.target.clone()).chain(details).collect::<String>();
    let (revision, region) = (Cell::number(units::thousands(record.revision)), record.region.clone());
    let time = units::timestamp(record.at_ms);
    vec![revision, time.into(), region.into(), actor.into(), record.action.clone().into(), target.into()]
}
