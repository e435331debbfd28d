//! `node reload`: makes a node reload its configuration file.

use clap::Subcommand;
use proto::admin::{ReloadRequest, ReloadResponse};

use crate::client::call_node;
use crate::client::wire::optional_node_id;
use crate::output::Json;
use crate::value_parsers::host_port;
use crate::{Client, Failure, Output};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Reload a node's configuration without a restart
    #[command(after_help = "\
Example:
  cluster-cli node reload --node 10.1.0.4:7000

Changes to the log level, access log, bandwidth and limits apply immediately. The output lists changed settings that
need a restart. If the file is invalid, nothing changes. Sending SIGHUP to the node has the same effect.")]
    Reload {
        /// Peer address of the node
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        node: String,
        #[command(flatten)]
        output: Output,
    },
}

pub(crate) async fn run(command: NodeCommand) -> Result<(), Failure> {
    let NodeCommand::Reload { node, output } = command;
    let result = call_node(&node, ReloadRequest {}, Client::reload).await?;
    output.print(&Json::of(&result).null_if_default(&["node"]), |_| describe(&result) + "\n")
}

fn describe(result: &ReloadResponse) -> String {
    let ReloadResponse { node, file, adopted: applied, after_restart } = result;
    let node_label = optional_node_id(*node).map_or("the node".to_owned(), |node| format!("node {node}"));
    let mut text = match applied.as_slice() {
        [] => format!("{node_label} reloaded {file}; no changes applied"),
        applied => format!("{node_label} reloaded {file}; applied: {}", applied.join(", ")),
    };
    if !after_restart.is_empty() {
        text.push_str(&format!("\nrestart required for: {}", after_restart.join(", ")));
    }
    text
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn lists_settings_that_need_restart() {
        let render = |applied: &[&str], after_restart: &[&str]| {
            let to_strings = |keys: &[&str]| keys.iter().map(|key| (*key).to_owned()).collect();
            let (applied, after_restart) = (to_strings(applied), to_strings(after_restart));
            describe(&ReloadResponse { node: 2, file: "node.toml".to_owned(), adopted: applied, after_restart })
        };
        assert_eq!(
            render(&["log.level"], &["http.listen", "raft.profile"]),
            "node 2 reloaded node.toml; applied: log.level\nrestart required for: http.listen, raft.profile"
        );
        assert_eq!(render(&[], &[]), "node 2 reloaded node.toml; no changes applied");
    }
}
