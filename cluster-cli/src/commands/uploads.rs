//! `uploads list` and `uploads cancel`: manage the unfinished upload sessions of one node.

use clap::Subcommand;
use proto::admin::{CancelUploadsRequest, ListUploadsRequest, Upload};

use crate::client::call_node;
use crate::output::{Cell, Json, outln, table, units};
use crate::value_parsers::host_port;
use crate::{Client, Failure, Output};

#[derive(Debug, Subcommand)]
pub(crate) enum UploadsCommand {
    /// List a node's upload sessions and other unfinished transfers, most recently active first
    #[command(after_help = "\
Examples:
  cluster-cli uploads list --node 10.1.0.4:7000
  cluster-cli uploads list --node 10.1.0.4:7000 --json | jq 'select(.silent_ms > 300000).uuid'")]
    List {
        /// Peer address of the node
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        node: String,
        #[command(flatten)]
        output: Output,
    },
    /// Cancel upload sessions and free their disk space
    #[command(after_help = "\
Examples:
  cluster-cli uploads cancel --node 10.1.0.4:7000 0b5c1f2e-8f3a-4c1d-9e57-3f1a2b4c5d6e

Any request that is still writing to the upload is aborted.")]
    Cancel {
        /// Upload ids, as shown by `uploads list`
        #[arg(value_name = "UPLOAD", required = true)]
        uuids: Vec<String>,
        /// Peer address of the node
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        node: String,
    },
}

pub(crate) async fn run(command: UploadsCommand) -> Result<(), Failure> {
    match command {
        UploadsCommand::List { node, output } => list(node, output).await,
        UploadsCommand::Cancel { uuids, node } => cancel(uuids, node).await,
    }
}

async fn list(node: String, output: Output) -> Result<(), Failure> {
    let uploads = fetch_uploads(&node).await?;
    let to_json = |upload| Json::of(upload).null_if_default(&["client", "owner", "digest"]);
    output.print_each(uploads.iter().map(to_json), |colour| uploads_table(&uploads, colour))
}

async fn cancel(uuids: Vec<String>, node: String) -> Result<(), Failure> {
    let requested = uuids.len();
    let unknown = call_node(&node, CancelUploadsRequest { uuids }, Client::cancel_uploads).await?.unknown;
    outln!("{} cancelled", units::count((requested - unknown.len().min(requested)) as u64, "upload"));
    if unknown.is_empty() {
        return Ok(());
    }
    let hint = "upload sessions belong to one node; list them with `cluster-cli uploads list`";
    Err(Failure::usage("upload not found on this node", hint).with_details(unknown))
}

fn uploads_table(uploads: &[Upload], colour: bool) -> String {
    let row = |upload: &Upload| {
        let Upload { uuid, repository, bytes, client, silent_ms: idle_ms, is_copy, owner, .. } = upload;
        let idle = Cell::number(units::duration_ms(*idle_ms));
        let client = match (client.as_str(), owner.as_str()) {
            ("", "") if *is_copy => "(copy)".to_owned(),
            ("", owner) if *is_copy => format!("({owner})"),
            ("", _) => "–".to_owned(),
            (client, _) => client.to_owned(),
        };
        let repository = if repository.is_empty() { "–" } else { repository };
        vec![uuid.clone().into(), Cell::number(units::bytes(*bytes)), idle, client.into(), repository.into()]
    };
    table::render(&["UPLOAD", "BYTES", "IDLE", "CLIENT", "REPOSITORY"], uploads.iter().map(row), colour)
}

/// Lists a node's upload sessions, most recently active first.
async fn fetch_uploads(endpoint: &str) -> Result<Vec<Upload>, Failure> {
    let (mut all, mut from) = (Vec::new(), String::new());
    loop {
        let request = ListUploadsRequest { from: Some(from.clone()) };
        let page = call_node(endpoint, request, Client::list_uploads).await?;
        all.extend(page.uploads);
        if page.next <= from {
            all.sort_by_key(|upload| upload.silent_ms);
            return Ok(all);
        }
        from = page.next;
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn lists_uploads_with_size_idle_time_and_client() {
        let upload = |bytes, client: Option<&str>, idle_ms| Upload {
            uuid: "abababab-abab-abab-abab-abababababab".to_owned(),
            repository: "team/api".to_owned(),
            bytes,
            client: client.unwrap_or_default().to_owned(),
            silent_ms: idle_ms,
            ..Upload::default()
        };
        let table = uploads_table(&[upload(1, Some("10.0.0.7"), 300_000), upload(61_400_000, None, 0)], false);
        let lines: Vec<&str> = table.lines().collect();
        assert!(lines[0].contains("UPLOAD") && lines[0].contains("IDLE"), "{table}");
        assert!(lines[1].contains("10.0.0.7") && lines[1].ends_with("team/api"), "{table}");
        assert!(lines[2].contains("61.4 MB") && lines[2].contains("–"), "{table}");
    }
}
