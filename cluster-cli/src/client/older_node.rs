//! Refuses to use a node of an unsupported release. It would ignore the fields that it does not know, and report
//! success.

use std::collections::BTreeSet;

use proto::admin::{ListReportersRequest, NodeStatusRequest, RunChangeRequest};
use tokio::sync::Mutex;
use tonic::{Code, Status};

use super::{Attempt, Client, is_url, omitted, with_hint};

const MESSAGE: &str = "this node runs a release before 853f3a62, which this cluster-cli does not support";
const HINT: &str = "upgrade every node to 853f3a62 first, or stop all nodes and start them with this release; see \
                    docs/operating/upgrades.md";

/// The code lets a call fail over to another node.
pub(crate) fn refusal() -> Status {
    with_hint(Code::Unavailable, MESSAGE, HINT)
}

pub(super) fn is_refusal(status: &Status) -> bool {
    status.message() == MESSAGE
}

/// Asks each endpoint once. The registry's port is asked only before a change, because anonymous clients may not ask.
pub(super) async fn refuse(client: &Client, endpoint: &str, is_write: bool) -> Result<(), Status> {
    static SUPPORTED: Mutex<BTreeSet<String>> = Mutex::const_new(BTreeSet::new());
    let is_registry = is_url(endpoint);
    if (is_registry && !is_write) || SUPPORTED.lock().await.contains(endpoint) {
        return Ok(());
    }
    let is_supported = if is_registry { has_reporters(client).await } else { has_format_level(client).await };
    match is_supported {
        Ok(true) => _ = SUPPORTED.lock().await.insert(endpoint.to_owned()),
        Ok(false) => return Err(refusal()),
        // The call itself names the role that it needs. A member accepts a repeated `init` or `join` without a login.
        Err(status) if status.code() == Code::PermissionDenied => {}
        Err(status) if status.code() == Code::Unauthenticated && !is_registry => {}
        Err(status) => return Err(status),
    }
    Ok(())
}

/// Fails at a node of 853f3a62, which resets the settings that a command omits.
pub(crate) async fn require_kept_settings(client: &Client) -> Result<(), Status> {
    // The same release introduced this method. An empty request changes nothing.
    let probe = client.clone().with_dry_run(false).with_accepted_risks(None);
    match probe.run_change(RunChangeRequest::default()).await {
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::NotFound) => {
            let message = "this node runs an earlier release, which would reset the settings that the command omits";
            Err(with_hint(Code::Unavailable, message, "use an upgraded node, or repeat this after the upgrade"))
        }
        _ => Ok(()),
    }
}

/// Lets such a node make a change only if its dry run resets no omitted setting.
pub(super) async fn refuse_reset<'a>(client: &Client, attempt: &dyn Fn(Client) -> Attempt<'a>) -> Result<(), Status> {
    let omitted = omitted::settings();
    if omitted.is_empty() {
        return Ok(());
    }
    let Err(refusal) = require_kept_settings(client).await else { return Ok(()) };
    let trial = client.clone().with_dry_run(true);
    // The change itself reports an invalid request.
    drop(attempt(trial.clone()).await);
    let resets = trial.change().is_some_and(|plan| plan.replaced.iter().any(|line| is_about(line, &omitted)));
    if resets { Err(refusal) } else { Ok(()) }
}

/// `line` has the form `SETTING: OLD -> NEW`.
fn is_about(line: &str, options: &[String]) -> bool {
    let option = match line.split(':').next().unwrap_or_default() {
        "headers" => "header",
        "ca_file" => "ca-file",
        setting => setting,
    };
    policy::omitted::contains(options, option)
}

async fn has_format_level(client: &Client) -> Result<bool, Status> {
    Ok(client.node_status(NodeStatusRequest {}).await?.format_level_max >= version::FORMAT_LEVEL_MIN)
}

/// An account cannot read a node's status. But it may call this method, which 853f3a62 introduced.
async fn has_reporters(client: &Client) -> Result<bool, Status> {
    match client.list_reporters(ListReportersRequest { limit: 1, ..Default::default() }).await {
        Err(status) if status.code() == Code::NotFound => Ok(false),
        listed => listed.map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proto::rpc::{Call, Tunnel};

    use super::*;
    use crate::client::failure_from_status;
    use crate::failure::Exit;

    /// Gives the same answer to every call.
    #[derive(Debug)]
    struct FakeNode(Result<Vec<u8>, Code>);

    impl Tunnel for FakeNode {
        fn unary(self: Arc<Self>, _: &'static str, _: Bytes) -> Call<Bytes> {
            Box::pin(async move { self.0.clone().map(Bytes::from).map_err(|code| Status::new(code, "")) })
        }

        fn streaming(self: Arc<Self>, method: &'static str, _: Bytes) -> Call<tonic::body::Body> {
            unreachable!("{method}")
        }
    }

    async fn check(endpoint: &str, answer: Result<Vec<u8>, Code>) -> Result<(), Status> {
        refuse(&Client::through(Arc::new(FakeNode(answer))), endpoint, true).await
    }

    #[tokio::test]
    async fn node_must_support_the_lowest_format_level() {
        // `format_level_max` is the varint in field 14.
        let status = |level: u32| Ok(vec![14 << 3, level.try_into().unwrap()]);
        for answer in [Ok(Vec::new()), status(version::FORMAT_LEVEL_MIN - 1)] {
            let failure = failure_from_status(&check("level:1", answer).await.unwrap_err());
            assert_eq!((failure.exit, failure.hint.as_str()), (Exit::Failed, HINT));
        }
        check("level:1", status(version::FORMAT_LEVEL_MIN)).await.unwrap();
    }

    #[tokio::test]
    async fn registry_must_know_the_newest_method() {
        assert!(is_refusal(&check("https://method.test", Err(Code::NotFound)).await.unwrap_err()));
        check("https://method.test", Ok(Vec::new())).await.unwrap();
    }

    #[tokio::test]
    async fn only_a_node_that_knows_guarded_changes_keeps_settings() {
        for (code, keeps) in [(Code::Unimplemented, false), (Code::NotFound, false), (Code::InvalidArgument, true)] {
            let client = Client::through(Arc::new(FakeNode(Err(code))));
            assert_eq!(require_kept_settings(&client).await.is_ok(), keeps, "{code:?}");
        }
        let omitted = ["include".to_owned(), "header".to_owned()];
        let lines = ["include: app -> not set", "headers: set -> not set", "size: 1GB -> 2GB"];
        assert_eq!(lines.map(|line| is_about(line, &omitted)), [true, true, false]);
    }

    #[tokio::test]
    async fn node_that_cannot_answer_gets_no_change() {
        assert_eq!(check("failing:1", Err(Code::Internal)).await.unwrap_err().code(), Code::Internal);
    }
}
