//! Admin API calls for `webhook`.

use proto::admin::change_webhook_request::Change;
use proto::admin::{
    ChangeWebhookRequest, ChangeWebhookResponse, ShowWebhooksRequest, Webhook, WebhookAttempt, WebhookSettings,
};
use serde::Serialize;

use crate::client::{Client, Endpoints, READ, WRITE};
use crate::failure::Failure;

/// A webhook's format, filters and retry settings.
#[derive(Serialize)]
pub(crate) struct DeliverySettings {
    pub(crate) format: String,
    pub(crate) kinds: Vec<String>,
    pub(crate) prefix: String,
    pub(crate) tags: Vec<String>,
    pub(crate) region: String,
    pub(crate) timeout_ms: u64,
    pub(crate) threshold: u32,
    pub(crate) backoff_ms: u64,
    pub(crate) skip_backfill: bool,
}

/// See proto/events.proto for the meaning of each field.
#[derive(Serialize)]
pub(crate) struct WebhookStatus {
    pub(crate) name: String,
    pub(crate) receiver: String,
    #[serde(flatten)]
    pub(crate) settings: DeliverySettings,
    pub(crate) state: String,
    pub(crate) owner: String,
    pub(crate) cursor: String,
    pub(crate) behind: u64,
    pub(crate) delivered: u64,
    pub(crate) failed: u64,
    pub(crate) gaps: u64,
    pub(crate) parked: Vec<String>,
    #[serde(skip)]
    pub(crate) attempts: Vec<DeliveryAttempt>,
}

#[derive(Serialize)]
pub(crate) struct DeliveryAttempt {
    pub(crate) event: String,
    pub(crate) at_ms: u64,
    pub(crate) took_ms: u32,
    pub(crate) delivered: bool,
    pub(crate) result: String,
}

#[derive(Serialize)]
pub(crate) struct WebhookActionResult {
    pub(crate) revision: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) secret: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) pinged: String,
}

fn webhook_from_wire(wire: Webhook) -> WebhookStatus {
    let Webhook { name, receiver, settings, state, owner, cursor, behind, delivered, failed, gaps, parked, attempts } =
        wire;
    let WebhookSettings { format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill } =
        settings.unwrap_or_default();
    let settings =
        DeliverySettings { format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill };
    let attempt = |WebhookAttempt { event, at_ms, took_ms, delivered, result }| DeliveryAttempt {
        event,
        at_ms,
        took_ms,
        delivered,
        result,
    };
    let attempts = attempts.into_iter().map(attempt).collect();
    WebhookStatus { name, receiver, settings, state, owner, cursor, behind, delivered, failed, gaps, parked, attempts }
}

pub(crate) async fn fetch_webhooks(endpoints: &Endpoints) -> Result<Vec<WebhookStatus>, Failure> {
    let response = endpoints.call(READ, &ShowWebhooksRequest {}, Client::show_webhooks).await?;
    Ok(response.webhooks.into_iter().map(webhook_from_wire).collect())
}

pub(crate) async fn change_webhook(
    endpoints: &Endpoints,
    name: &str,
    change: Change,
) -> Result<WebhookActionResult, Failure> {
    let request = &ChangeWebhookRequest { name: name.to_owned(), change: Some(change) };
    let ChangeWebhookResponse { revision, secret, pinged } =
        endpoints.call(WRITE, request, Client::change_webhook).await?;
    Ok(WebhookActionResult { revision, secret, pinged })
}
