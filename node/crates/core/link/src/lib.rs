//! Layer 4: owns the link to each peer: its connections, its measured speed, and whose bytes go next.
//!
//! Callers make ordinary gRPC calls through a [`Transfer`]. Towards a distant peer, the link cuts their bodies into
//! segments, and spreads those over several connections. `docs/internals/links.md` explains the design.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! service                  receives segments and probes, and wraps the services that use links
//! links, detour            the table of links; downloads for a node whose own link is broken
//! transfer                 one call
//! upload_window            how much of an upload may be unacknowledged
//! body                     moves an HTTP body into segments, and out of them
//! driver                   sends probes, and opens connections
//! link                     the state that the tasks of one link share
//! outbox                   which segment goes next, and where                        (no I/O)
//! inbox                    reassembly                                                (no I/O)
//! controller               the rate and the number of connections                    (no I/O)
//! ports                    how many connections a NAT gateway allows                 (no I/O)
//! delay, meter, activity   measurements                                              (no I/O)
//! ```

mod activity;
mod body;
mod controller;
mod delay;
mod detour;
mod driver;
mod inbox;
mod link;
mod links;
mod meter;
mod outbox;
mod ports;
mod service;
mod transfer;
mod upload_window;

pub use activity::Priority;
pub use detour::detour_origin;
pub use inbox::BUFFERED_BYTES_MAX;
pub use link::{ChannelKind, LinkStatus, Network};
pub use links::Links;
pub use meter::Speed;
pub use service::{CallingNode, LinkedService};
pub use transfer::{CallKind, Transfer};
pub use upload_window::UploadWindow;

#[cfg(test)]
mod tests;
