//! `debug bundle`: collects the state of every reachable node into one archive.

mod archive;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use domain::calendar::format_rfc3339;
use domain::text::escape;
use futures_util::future::join_all;
use proto::admin::{DebugInfoRequest, DebugInfoResponse};
use serde::Serialize;
use serde_json::json;

use self::archive::Archive;
use super::status::StatusOutput;
use super::status::page::render_page;
use crate::client::fan_out::{Inventory, Target};
use crate::output::private_file::PrivateFile;
use crate::output::units;
use crate::{Client, CommonArgs, Failure};

/// Longer than a node waits for a member to which it forwards the request.
const DEADLINE: Duration = Duration::from_secs(12);

#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Save the status, metrics, recent events and configuration of every reachable node to a .tar.gz file
    Bundle(Bundle),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli debug bundle --output incident.tar.gz

The command needs no quorum. The bundle has no secrets, but it names hosts, users and repositories.")]
pub(crate) struct Bundle {
    /// File to create or replace, with mode 0600. Default: longshore-debug-TIME.tar.gz
    #[arg(long = "output", value_name = "FILE")]
    output_file: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

/// A node's entry in `manifest.json`.
#[derive(Serialize)]
struct NodeEntry<'a> {
    node: u64,
    region: &'a str,
    member: &'a str,
    peer_address: &'a str,
    reachable: bool,
    /// What is missing, and why.
    omissions: Vec<String>,
}

type Reply = Result<DebugInfoResponse, Failure>;

pub(crate) async fn run(DebugCommand::Bundle(options): DebugCommand) -> Result<(), Failure> {
    let Bundle { output_file, common: CommonArgs { endpoints, output } } = options;
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let created = format_rfc3339(now_s * 1000);
    let name = format!("longshore-debug-{:.15}Z", created.replace(['-', ':'], ""));
    let path = output_file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    let file = PrivateFile::prepare(&path)?;
    let Inventory { cluster, targets } = Inventory::discover(&endpoints).await?;
    let ask =
        async |target: &Target| target.call(DEADLINE, DebugInfoRequest { node: target.node }, Client::debug_info).await;
    let replies = join_all(targets.iter().map(ask)).await;
    if let Some(failure) =
        replies.iter().filter_map(|reply| reply.as_ref().err()).min_by_key(|failure| failure.exit as u8)
        && replies.iter().all(Result::is_err)
    {
        return Err(failure.clone());
    }
    let mut archive = Archive::default();
    if let Some(cluster) = &cluster {
        archive.add("status.txt", &render_page(cluster, true, false));
        archive.add("status.json", &format!("{:#}\n", json!(StatusOutput::new(cluster))));
    }
    let nodes: Vec<_> =
        targets.iter().zip(replies).map(|(target, reply)| add_node(&mut archive, target, reply)).collect();
    let manifest = json!({ "created": created, "cli_version": version::summary(), "nodes": nodes });
    let bytes = archive.finish(&name, now_s, &format!("{manifest:#}\n"));
    let bytes = bytes.map_err(|error| Failure::io("compress", &path, &error, "retry"))?;
    file.write(&bytes)?;
    let (path, reached) = (path.display().to_string(), nodes.iter().filter(|node| node.reachable).count());
    output.print(&json!({ "file": path, "bytes": bytes.len(), "nodes": nodes }), |_| {
        let (size, total) = (units::bytes(bytes.len() as u64), units::count(nodes.len() as u64, "node"));
        format!("wrote {} ({size}) from {reached} of {total}\n", escape(&path))
    })?;
    let describe =
        |node: &NodeEntry<'_>| Vec::from_iter(node.omissions.iter().map(|text| format!("{}: {text}", node.member)));
    let omissions = Vec::from_iter(nodes.iter().flat_map(describe));
    if omissions.is_empty() {
        return Ok(());
    }
    let hint = "the file is still useful; for the rest, run this command on the machines that are named";
    Err(Failure::unavailable("the bundle is incomplete", hint).with_details(omissions))
}

fn add_node<'a>(archive: &mut Archive, target: &'a Target, reply: Reply) -> NodeEntry<'a> {
    let Target { node, region, member, address, route } = target;
    let mut files = Vec::from_iter(route.iter().map(|(_, status)| ("status.json", format!("{:#}\n", json!(status)))));
    let reachable = reply.is_ok();
    let mut omissions = match reply {
        Ok(DebugInfoResponse { metrics, events, config, omissions }) => {
            files.extend([("config.toml", config), ("metrics.txt", metrics), ("events.jsonl", events)]);
            omissions
        }
        Err(failure) => vec![failure.message],
    };
    // The name comes from the network, and becomes part of a path.
    let directory = member.replace(|char: char| !char.is_ascii_alphanumeric(), "-");
    for (name, text) in files {
        if !archive.add(&format!("nodes/{directory:.63}-{node}/{name}"), &text) {
            omissions.push(format!("no {name}: the bundle has reached its size limit"));
        }
    }
    NodeEntry { node: *node, region, member, peer_address: address, reachable, omissions }
}
