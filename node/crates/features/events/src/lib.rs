//! Layer 5: the event feed, webhook delivery and edge sites. All read the event rows that `apply` writes.
//!
//! ```text
//! handle               public API: webhook management and status
//! sites                the polls, progress and lag of edge sites
//! refusals             reports of refused pushes
//! dispatch, arrivals   delivery for the webhooks this node owns; reports of fully replicated images
//! assignment           which member of a region runs a webhook or a mirror
//! sender               signed HTTP requests to a receiver
//! feed, queue, format  paginated event feed; ordering and retries (no I/O); payload formats
//! secrets, egress      encrypted webhook settings; SSRF protection
//! notice, status       an event or a gap; the outcome of a request
//! rows                 state reads on the blocking thread pool
//! ```

mod arrivals;
pub mod assignment;
mod dispatch;
mod egress;
mod feed;
mod format;
mod handle;
mod notice;
mod queue;
mod refusals;
mod rows;
mod secrets;
mod sender;
mod sites;
mod status;

pub use feed::{Feed, FeedError, FeedStart, Page};
pub use handle::{Destination, Error, Handle, NewWebhook, WebhookStatus};
pub use notice::{Notice, SharedEvent};
pub use refusals::Refusals;
pub use secrets::sealing_context;
pub use sender::DeliveryOutcome;
pub use sites::{ExchangeError, Scope, SiteLag, Sites, Unlisted, Watch};
pub use status::DeliveryStatus;
