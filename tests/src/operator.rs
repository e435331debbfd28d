//! Runs `cluster-cli` commands as an operator would.

use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::cluster::WAIT_TIMEOUT;
use crate::{binaries, wait};

const EXIT_UNAVAILABLE: i32 = 3;
const EXIT_REFUSED: i32 = 4;

/// Runs commands against the node at this endpoint.
#[derive(Clone, Debug)]
pub struct Operator(pub String);

impl Operator {
    /// Runs a command whose arguments are separated by spaces. Returns stdout on success and stderr on failure.
    pub async fn try_run(&self, command: &str) -> Result<String, String> {
        self.try_run_with("--endpoint", command).await
    }

    async fn output(&self, option: &str, command: &str) -> Result<Output, String> {
        let mut cli = tokio::process::Command::from(binaries::cli());
        cli.args(command.split(' ')).args([option, &self.0]).kill_on_drop(true);
        cli.stdin(Stdio::null()).output().await.map_err(|error| error.to_string())
    }

    /// Like [`Operator::try_run`], with the option that takes the address, such as `--node`.
    pub async fn try_run_with(&self, option: &str, command: &str) -> Result<String, String> {
        let output = self.output(option, command).await?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Like [`Operator::try_run`], but panics on failure.
    pub async fn run(&self, command: &str) -> String {
        self.try_run(command).await.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// Runs a command, and returns its exit code and stderr.
    pub async fn exit_code_and_errors(&self, command: &str) -> (Option<i32>, String) {
        let output = self.output("--endpoint", command).await.expect("cluster-cli runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Runs a command that takes access away while `region` cannot apply that, and returns its stdout.
    pub async fn run_unapplied(&self, command: &str, region: &str) -> String {
        let output = self.output("--endpoint", command).await.expect("cluster-cli runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        let is_reported = errors.contains(&format!("{region} has not applied")) && errors.contains("--for applied=");
        assert!(output.status.code() == Some(EXIT_UNAVAILABLE) && is_reported, "{command}: {errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a command that takes access away. It waits only seconds for the regions, so if a slow one is still missing,
    /// this follows the command's advice and waits for it.
    pub async fn run_until_applied(&self, command: &str) {
        let (code, errors) = self.exit_code_and_errors(command).await;
        if code == Some(0) {
            return;
        }
        let advice = errors.split('`').find(|quoted| quoted.starts_with("cluster-cli wait --for applied="));
        let advice = advice.filter(|_| code == Some(EXIT_UNAVAILABLE));
        self.run(advice.unwrap_or_else(|| panic!("{command}: {errors}")).trim_start_matches("cluster-cli ")).await;
    }

    /// Runs a command that must be refused with exit code 4, and returns its stderr. Retries temporary failures.
    pub async fn refusal(&self, command: &str) -> String {
        let (code, errors) = wait::until(command, WAIT_TIMEOUT, || async {
            let (code, errors) = self.exit_code_and_errors(command).await;
            if code == Some(EXIT_UNAVAILABLE) { Err(errors) } else { Ok((code, errors)) }
        })
        .await;
        assert_eq!(code, Some(EXIT_REFUSED), "{command}: {errors}");
        errors
    }

    /// Runs `join` with these arguments, for the unjoined node at this endpoint.
    pub async fn join(&self, arguments: &str) -> Result<String, String> {
        let result =
            tokio::time::timeout(WAIT_TIMEOUT, self.try_run_with("--node", &format!("join {arguments}"))).await;
        result.expect("the join ends in time")
    }

    /// Runs a command with `--json` and parses each output line.
    pub async fn json(&self, command: &str) -> Result<Vec<Value>, String> {
        let stdout = self.try_run(&format!("{command} --json")).await?;
        stdout.lines().map(|line| serde_json::from_str(line).map_err(|error| error.to_string())).collect()
    }

    /// Runs a command that prints one JSON object even if its answer is incomplete. Also returns the exit code.
    pub async fn partial_json(&self, command: &str) -> Result<(Option<i32>, Value), String> {
        let output = self.output("--endpoint", &format!("{command} --json")).await?;
        let printed = serde_json::from_slice(&output.stdout);
        Ok((output.status.code(), printed.map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())?))
    }

    /// Reconciles the node's store with the metadata and waits for completion.
    pub async fn sync(&self, timeout: Duration) -> Result<String, String> {
        let result = tokio::time::timeout(timeout, self.sync_own_store("sync")).await;
        result.map_err(|_| format!("sync did not finish within {timeout:?}"))?
    }

    /// Starts a background scrub of all blobs on the node.
    pub async fn start_scrub(&self) -> Result<String, String> {
        self.sync_own_store("sync --scrub").await
    }

    /// The comparison with the other members, which follows, fails while one of them is down.
    async fn sync_own_store(&self, command: &str) -> Result<String, String> {
        let result = self.try_run_with("--node", command).await;
        result.or_else(|errors| if errors.contains("has checked its own store") { Ok(errors) } else { Err(errors) })
    }

    /// Succeeds if no webhook has pending events.
    pub async fn check_delivered(&self) -> Result<(), String> {
        let behind = self.json("webhook list").await?.into_iter().find(|hook| hook["behind"] != 0);
        behind.map_or(Ok(()), |hook| Err(hook.to_string()))
    }
}
