//! Writes the offline commands that hints name, so that an operator can paste them on this node's machine.

use std::sync::OnceLock;

/// The words before `longshore-node`, and those after its arguments.
static AFFIXES: OnceLock<(String, String)> = OnceLock::new();

/// Tells how commands reach this process's node, for example with `sudo` before them and `--config` after them.
pub fn set_node_command(prefix: String, suffix: String) {
    AFFIXES.get_or_init(|| (prefix, suffix));
}

/// The command with these arguments, in backticks.
pub fn node_command(arguments: &str) -> String {
    let (prefix, suffix) = AFFIXES.get().cloned().unwrap_or_default();
    format!("`{prefix}longshore-node {arguments}{suffix}`")
}

/// Unlike emptying the data directory, this destroys nothing.
pub(crate) fn reset_step() -> String {
    format!("run {}, which keeps the blobs", node_command("reset --yes"))
}
