//! `longshore-node log`: prints the Raft log of a stopped node as JSON lines.

use std::io::{self, BufWriter, IsTerminal as _, Write};

use consensus::bootstrap::{self, LogPayload, LogRecord};
use domain::Revision;
use domain::text::escape_json;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use state::command::CommandSummary;

/// Prints the entries starting at revision `from`.
pub(crate) fn print(config: &consensus::Config, from: Revision) -> Result<(), String> {
    let _pause = io::stdout().is_terminal().then(spinner::pause);
    let mut out = BufWriter::new(io::stdout().lock());
    let mut write_result = Ok(());
    let print_entry = |entry: LogRecord| {
        write_result = serde_json::to_string(&line(entry))
            .map_err(io::Error::from)
            .and_then(|json| writeln!(out, "{}", escape_json(&json)));
        write_result.is_ok()
    };
    bootstrap::dump(config, from, print_entry).map_err(|error| error.to_string())?;
    match write_result.and_then(|()| out.flush()) {
        // A reader that exits early, such as `head`, is not an error.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// A log entry as a flat JSON object that preserves field order.
struct Line(Vec<(&'static str, Value)>);

impl Serialize for Line {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

fn line(LogRecord { index, is_committed, payload }: LogRecord) -> Line {
    let common_fields = |term: u64, entry: &str| {
        vec![
            ("revision", json!(index.0)),
            ("entry", json!(entry)),
            ("committed", json!(is_committed)),
            ("term", json!(term)),
        ]
    };
    Line(match payload {
        LogPayload::Corrupt => vec![("revision", json!(index.0)), ("entry", json!("damaged"))],
        LogPayload::Blank { term } => common_fields(term, "new_leader"),
        LogPayload::Unknown { term } => common_fields(term, "unknown"),
        LogPayload::Voters { term, nodes } => {
            let nodes: Vec<u64> = nodes.iter().map(|node| node.0).collect();
            [common_fields(term, "voters"), vec![("nodes", json!(nodes))]].concat()
        }
        LogPayload::Proposal { term, proposal } => {
            let CommandSummary { name, fields: details } = proposal.command.summary();
            let origin_fields = vec![
                ("by", json!(proposal.actor)),
                ("through_region_id", json!(proposal.member.0)),
                ("at_ms", json!(proposal.wall_ms)),
                ("request", json!(proposal.request.to_string())),
            ];
            let details = details.into_iter().map(|(name, text)| (name, json!(text))).collect();
            [common_fields(term, name), details, origin_fields].concat()
        }
    })
}
