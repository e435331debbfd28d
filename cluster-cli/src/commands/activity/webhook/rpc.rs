//! Admin API calls for `webhook`.

use health::cluster::member_name;
use proto::admin::change_webhook_request::Change;
use proto::admin::{
    ChangeWebhookRequest, ChangeWebhookResponse, ShowWebhooksRequest, Webhook, WebhookAttempt, WebhookSettings,
};
use serde::Serialize;

use crate::{Client, Endpoints, Failure, READ, WRITE};

/// See proto/events.proto for the meaning of each field.
#[derive(Serialize)]
pub(crate) struct WebhookStatus {
    pub(crate) name: String,
    pub(crate) receiver: String,
    #[serde(flatten)]
    pub(crate) settings: WebhookSettings,
    pub(crate) state: String,
    pub(crate) owner: String,
    pub(crate) owner_member: String,
    pub(crate) cursor: String,
    pub(crate) behind: u64,
    pub(crate) delivered: u64,
    pub(crate) failed: u64,
    pub(crate) gaps: u64,
    pub(crate) parked: Vec<String>,
    #[serde(skip)]
    pub(crate) attempts: Vec<WebhookAttempt>,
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
    WebhookStatus {
        owner_member: member_name(&wire.owner, &wire.owner_member).to_owned(),
        name: wire.name,
        receiver: wire.receiver,
        settings: wire.settings.unwrap_or_default(),
        state: wire.state,
        owner: wire.owner,
        cursor: wire.cursor,
        behind: wire.behind,
        delivered: wire.delivered,
        failed: wire.failed,
        gaps: wire.gaps,
        parked: wire.parked,
        attempts: wire.attempts,
    }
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
