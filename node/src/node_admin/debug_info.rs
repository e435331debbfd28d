//! Collects this node's part of a debug bundle from local state.

use std::time::Duration;

use admin::Error;
use admin::types::{DebugInfoRequest, DebugInfoResponse};

use super::forward;
use crate::server::Server;

const EVENTS_TIMEOUT: Duration = Duration::from_secs(3);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
// Together these stay below gRPC's message limit of 4 MiB.
const METRICS_BYTES_MAX: usize = 2 << 20;
const EVENTS_BYTES_MAX: usize = 1 << 20;
const CONFIG_BYTES_MAX: usize = 256 << 10;

pub(crate) async fn collect(server: &Server, request: DebugInfoRequest) -> Result<DebugInfoResponse, Error> {
    if let Some(client) = forward::client_for(server, request.node)? {
        return forward::response(FORWARD_TIMEOUT, client.debug_info(request)).await;
    }
    let events = async { admin::activity::events::recent(&*server.phase.get().require_services()?).await };
    let events = match tokio::time::timeout(EVENTS_TIMEOUT, events).await {
        Ok(read) => read.map_err(|error| error.message),
        Err(_) => Err("reading the state timed out".to_owned()),
    };
    let metrics = server.metrics.render().map_err(|error| error.to_string());
    let mut omissions = Vec::new();
    Ok(DebugInfoResponse {
        metrics: bounded("metrics", metrics, METRICS_BYTES_MAX, &mut omissions),
        events: bounded("events", events, EVENTS_BYTES_MAX, &mut omissions),
        config: bounded("configuration", Ok(server.config().redacted_toml()), CONFIG_BYTES_MAX, &mut omissions),
        omissions,
    })
}

/// Keeps the whole lines that fit, and records what is missing.
fn bounded(name: &str, text: Result<String, String>, bytes_max: usize, omissions: &mut Vec<String>) -> String {
    let mut text = text.inspect_err(|cause| omissions.push(format!("no {name}: {cause}"))).unwrap_or_default();
    if text.len() > bytes_max {
        omissions.push(format!("{name} truncated to {} KiB", bytes_max >> 10));
        text.truncate(text.as_bytes()[..bytes_max].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_part_is_cut_at_a_line_and_reported() {
        let mut omissions = Vec::new();
        assert_eq!(bounded("events", Ok("a\néé\n".to_owned()), 3, &mut omissions), "a\n");
        assert_eq!(omissions.len(), 1);
    }
}
