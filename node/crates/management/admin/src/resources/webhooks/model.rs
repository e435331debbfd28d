//! The JSON form of webhooks and their deliveries.

use domain::event::Format;
use health::wire::non_empty;
use policy::webhooks::{BACKOFF_MS, THRESHOLD, TIMEOUT_MS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::resources::events::kind_schema;
use crate::syntax::GLOB;
use crate::types;
pub use crate::types::WebhookAttempt as Delivery;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WebhookSettings {
    #[schemars(extend("enum" = Vec::from_iter(Format::ALL.iter().map(|format| format.name()))))]
    pub format: String,
    /// The event kinds to send. Empty selects the usual kinds of the format.
    #[schemars(extend("items" = kind_schema()))]
    pub kinds: Vec<String>,
    /// Only send events of the repositories under this prefix. For a team's webhook, empty means its namespace.
    pub prefix: String,
    /// Only send events of the tags that match these globs.
    #[schemars(length(max = 16), inner(pattern(GLOB.pattern)))]
    pub tags: Vec<String>,
    /// Deliver from this region, and send `region-ready` only for it. With null, the leader delivers.
    pub region: Option<String>,
    #[schemars(range(min = 10, max = 30_000))]
    pub timeout_ms: u64,
    /// Consecutive failures after which the receiver is considered down.
    #[schemars(range(min = 1))]
    pub threshold: u32,
    /// The first retry delay while the receiver is down.
    #[schemars(range(min = 10, max = 3_600_000))]
    pub backoff_ms: u64,
    /// Skip `region-ready` for the tags that a joining region backfills.
    pub skip_backfill: bool,
}

impl Default for WebhookSettings {
    fn default() -> WebhookSettings {
        WebhookSettings::from(types::WebhookSettings {
            format: Format::CloudEvents.name().to_owned(),
            timeout_ms: TIMEOUT_MS,
            threshold: THRESHOLD,
            backoff_ms: BACKOFF_MS,
            skip_backfill: true,
            ..Default::default()
        })
    }
}

impl From<types::WebhookSettings> for WebhookSettings {
    fn from(settings: types::WebhookSettings) -> Self {
        let types::WebhookSettings {
            format,
            kinds,
            prefix,
            tags,
            timeout_ms,
            threshold,
            backoff_ms,
            skip_backfill,
            ..
        } = settings;
        let region = non_empty(settings.region);
        Self { format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill }
    }
}

impl From<WebhookSettings> for types::WebhookSettings {
    fn from(settings: WebhookSettings) -> Self {
        let WebhookSettings { format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill } =
            settings;
        let region = region.unwrap_or_default();
        Self { format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill }
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Webhook {
    pub name: String,
    /// The namespace whose admins manage the webhook. Null if it belongs to the operators.
    pub namespace: Option<String>,
    /// The scheme, host and port of the URL. The rest may be a secret, and is never shown.
    pub receiver: String,
    #[serde(flatten)]
    pub settings: WebhookSettings,
    /// `active`, `failing` or `paused`.
    pub state: String,
    /// The region that last claimed delivery. Empty if none has.
    pub owner: String,
    /// The member of `owner` that made the claim.
    pub owner_member: String,
    /// Events that have not been processed yet, including those that the filters exclude. For a team's webhook, a lower
    /// bound of its own events that wait because it is paused or failing.
    pub behind: u64,
    pub delivered: u64,
    pub failed: u64,
    /// How often events expired before they were delivered.
    pub gaps: u64,
    /// Events that the receiver kept refusing. They wait for redelivery.
    pub dead_lettered: Vec<String>,
    pub last_delivery: Option<Delivery>,
    pub etag: Option<String>,
}

impl Webhook {
    pub(super) fn new(mut webhook: types::Webhook, etag: Option<String>) -> Webhook {
        let settings = WebhookSettings::from(webhook.settings.unwrap_or_default());
        Webhook {
            name: webhook.name,
            namespace: non_empty(webhook.namespace),
            receiver: webhook.receiver,
            settings,
            state: webhook.state,
            owner: webhook.owner,
            owner_member: webhook.owner_member,
            behind: webhook.behind,
            delivered: webhook.delivered,
            failed: webhook.failed,
            gaps: webhook.gaps,
            dead_lettered: webhook.parked,
            last_delivery: webhook.attempts.pop(),
            etag,
        }
    }
}
