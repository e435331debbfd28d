//! Arguments of `webhook`.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use domain::event::{Format, Kind, Position};
use domain::{Network, RegionName};

use crate::CommonArgs;
use crate::commands::activity::events::kind;
use crate::commands::listing;
use crate::value_parsers::{duration_ms, region_name};

fn format() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(Format::ALL.iter().map(|format| format.name())).try_map(|name| name.parse::<Format>())
}

#[derive(Debug, Subcommand)]
pub(crate) enum WebhookCommand {
    /// Create a webhook that sends new events to a URL
    Create(Box<WebhookAdd>),
    /// List webhooks and their delivery progress
    List(CommonArgs),
    /// Send a test request to the receiver from the node that handles this command
    Ping(WebhookSelector),
    /// Show the last 100 delivery attempts and the dead-lettered events
    History(WebhookSelector),
    /// Resend the given events, or all dead-lettered events
    Redeliver {
        #[command(flatten)]
        hook: WebhookSelector,
        /// Event ids, in full or as a suffix such as 128/2. Default: all dead-lettered events
        #[arg(value_name = "EVENT")]
        events: Vec<Position>,
    },
    /// Clear recorded gaps, dead-lettered events and pending redeliveries. The events remain in the feed
    Discard(WebhookSelector),
    /// Restart delivery at a revision. An earlier revision resends events, and a later one skips events
    Replay {
        #[command(flatten)]
        hook: WebhookSelector,
        /// First revision to deliver
        #[arg(long = "since", value_name = "REVISION")]
        from: u64,
    },
    /// Pause delivery. The webhook keeps its position in the feed
    Pause(WebhookSelector),
    /// Resume delivery for a paused webhook
    Resume(WebhookSelector),
    /// Create a new signing secret. Requests are signed with both secrets until you use --finish
    RotateSecret {
        #[command(flatten)]
        hook: WebhookSelector,
        /// Stop signing with the old secret. Use this once the receiver has the new one
        #[arg(long)]
        finish: bool,
    },
    /// Delete a webhook
    Remove(WebhookSelector),
    /// Allow webhooks to use private networks, extra ports or plain HTTP. With no options, show the allowlist
    Allow(WebhookAllow),
    /// Remove entries that `webhook allow` added to the allowlist
    Forbid(WebhookAllow),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct WebhookSelector {
    /// Webhook name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Payload format and event kinds for a well-known receiver.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Preset {
    /// GitLab's container registry event endpoint
    Gitlab,
    /// Receivers written for Azure Container Registry. With --region, a push is reported once it has replicated to that
    /// region
    Acr,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli webhook create ci https://ci.example.com/hook --prefix team --tags 'v*'
  cluster-cli webhook create deploy https://tokyo.example.com/hook --region tokyo --kind region-ready
  cluster-cli webhook create gitlab https://gitlab.example.com/api/v4/container_registry_event/events \\
      --preset gitlab --header @authorization.txt")]
pub(crate) struct WebhookAdd {
    #[command(flatten)]
    pub(crate) hook: WebhookSelector,
    /// URL of the receiver. With --replace, omit it to keep the stored one
    #[arg(required_unless_present = "replace")]
    pub(crate) url: Option<String>,
    /// Payload format
    #[arg(long, default_value = "cloudevents", value_parser = format(), ignore_case = true)]
    pub(crate) format: Format,
    /// Event kinds to send. Default: all except blob events for CloudEvents formats; pushes and deletions for other
    /// formats
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',', value_parser = kind(), ignore_case = true)]
    pub(crate) kinds: Vec<Kind>,
    /// Use the format and event kinds that a well-known receiver expects
    #[arg(long, conflicts_with_all = ["format", "kinds"], ignore_case = true)]
    pub(crate) preset: Option<Preset>,
    /// Only send events for repositories under this prefix
    #[arg(long, value_parser = listing::prefix)]
    pub(crate) prefix: Option<String>,
    /// Only send events for tags that match this glob (repeatable)
    #[arg(long, value_name = "GLOB")]
    pub(crate) tags: Vec<String>,
    /// Deliver from this region, and send `region-ready` only for this region. Default: deliver from the leader, for
    /// all regions
    #[arg(long, value_parser = region_name)]
    pub(crate) region: Option<RegionName>,
    /// Skip `region-ready` events for existing tags that a joining region backfills, so that a receiver does not deploy
    /// old versions
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1)]
    #[arg(default_value_t = true, default_missing_value = "true")]
    pub(crate) skip_backfill: bool,
    /// Extra HTTP header as `Name: value`, or @FILE with one header per line (repeatable)
    #[arg(long = "header", value_name = "HEADER")]
    pub(crate) headers: Vec<String>,
    /// CA bundle (PEM) for the receiver. Default: the nodes' system trust store
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Timeout for each request
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration_ms)]
    pub(crate) timeout: u64,
    /// Number of consecutive failures after which the receiver is considered down
    #[arg(long, value_name = "N", default_value_t = policy::webhooks::THRESHOLD)]
    pub(crate) threshold: u32,
    /// Initial retry delay while the receiver is down. The delay grows to 32 times this value
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration_ms)]
    pub(crate) backoff: u64,
    /// Change an existing webhook. It keeps its feed position, its signing secret and the omitted settings, but a new
    /// URL drops the headers and the CA bundle
    #[arg(long)]
    pub(crate) replace: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct WebhookAllow {
    /// Private network, such as 10.8.0.0/16 (repeatable)
    #[arg(long = "network", value_name = "NETWORK")]
    pub(crate) networks: Vec<Network>,
    /// Port other than 443 and 8443 (repeatable)
    #[arg(long = "port", value_name = "PORT")]
    pub(crate) ports: Vec<u16>,
    /// Unencrypted http:// URLs, including port 80
    #[arg(long = "http")]
    pub(crate) plain: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}
