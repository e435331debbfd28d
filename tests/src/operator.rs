//! Runs `cluster-cli` commands as an operator would.

use std::time::Duration;

use serde_json::Value;

use crate::binaries;

/// Runs commands against the node at this endpoint.
#[derive(Clone, Debug)]
pub struct Operator(pub String);

impl Operator {
    /// Runs a command whose arguments are separated by spaces. Returns stdout on success and stderr on failure.
    pub async fn try_run(&self, command: &str) -> Result<String, String> {
        self.try_run_with("--endpoint", command).await
    }

    async fn try_run_with(&self, option: &str, command: &str) -> Result<String, String> {
        let mut cli = tokio::process::Command::from(binaries::cli());
        cli.args(command.split(' ')).args([option, &self.0]).kill_on_drop(true);
        let output = cli.stdin(std::process::Stdio::null()).output().await.map_err(|error| error.to_string())?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Like [`Operator::try_run`], but panics on failure.
    pub async fn run(&self, command: &str) -> String {
        self.try_run(command).await.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// Runs a command with `--json` and parses each output line.
    pub async fn json(&self, command: &str) -> Result<Vec<Value>, String> {
        let stdout = self.try_run(&format!("{command} --json")).await?;
        stdout.lines().map(|line| serde_json::from_str(line).map_err(|error| error.to_string())).collect()
    }

    /// Reconciles the node's store with the metadata and waits for completion.
    pub async fn sync(&self, timeout: Duration) -> Result<String, String> {
        let result = tokio::time::timeout(timeout, self.try_run_with("--node", "sync")).await;
        result.map_err(|_| format!("sync did not finish within {timeout:?}"))?
    }

    /// Starts a background scrub of all blobs on the node.
    pub async fn start_scrub(&self) -> Result<String, String> {
        self.try_run_with("--node", "sync --read-again").await
    }

    /// Succeeds if no webhook has pending events.
    pub async fn check_delivered(&self) -> Result<(), String> {
        let behind = self.json("webhook list").await?.into_iter().find(|hook| hook["behind"] != 0);
        behind.map_or(Ok(()), |hook| Err(hook.to_string()))
    }
}
