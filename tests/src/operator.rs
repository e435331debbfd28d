//! `cluster-cli`, as an operator runs it.

use std::time::Duration;

use serde_json::Value;

use crate::binaries;

/// Asks one node: that at this endpoint.
#[derive(Clone, Debug)]
pub struct Operator(pub String);

impl Operator {
    /// Runs a command, whose words are parted by spaces. Gives what it printed; errors: what it complained of.
    pub async fn attempt(&self, command: &str) -> Result<String, String> {
        self.attempt_at("--endpoint", command).await
    }

    async fn attempt_at(&self, option: &str, command: &str) -> Result<String, String> {
        let mut cli = tokio::process::Command::from(binaries::cli());
        cli.args(command.split(' ')).args([option, &self.0]).kill_on_drop(true);
        let run = cli.stdin(std::process::Stdio::null()).output().await.map_err(|error| error.to_string())?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if run.status.success() { Ok(text(&run.stdout)) } else { Err(text(&run.stderr)) }
    }

    /// The same, and it has to succeed.
    pub async fn run(&self, command: &str) -> String {
        self.attempt(command).await.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// What a command prints with `--json`: an object for each line.
    pub async fn json(&self, command: &str) -> Result<Vec<Value>, String> {
        let printed = self.attempt(&format!("{command} --json")).await?;
        printed.lines().map(|line| serde_json::from_str(line).map_err(|error| error.to_string())).collect()
    }

    /// Has the node compare its store with its rows, and waits for the end of that.
    pub async fn sync(&self, within: Duration) -> Result<String, String> {
        let ended = tokio::time::timeout(within, self.attempt_at("--node", "sync")).await;
        ended.map_err(|_| format!("the comparison has not ended after {within:?}"))?
    }

    /// Has the node read the bytes of every blob again, in the background.
    pub async fn read_again(&self) -> Result<String, String> {
        self.attempt_at("--node", "sync --read-again").await
    }

    /// Succeeds when every webhook has passed every event.
    pub async fn has_delivered(&self) -> Result<(), String> {
        let behind = self.json("webhook list").await?.into_iter().find(|hook| hook["behind"] != 0);
        behind.map_or(Ok(()), |hook| Err(hook.to_string()))
    }
}
