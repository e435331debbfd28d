//! Layer 1: authoritative GeoDNS for the registry's domain name. Parses queries and directs each client to the nearest
//! healthy region.
//!
//! This crate does no I/O, reads no clock and writes no logs. The server (`node/src/dns`) owns the sockets and decides
//! which regions and members are eligible. See `docs/operating/dns.md`.
//!
//! ```text
//! response         builds the response to a query packet
//! rate_limit       response rate limiting and DNS cookies
//! query            parses queries and EDNS options
//! view             precomputed answers for each client origin
//! resolvers        measures the round trips to resolvers
//! multi_network    shares measurements between the networks of one resolver
//! round_trips      latency-based routing from measured round-trip times
//! ranking          ranks regions by latency and distance
//! zone             zone settings and the records that do not depend on the client
//! record_set       RRsets and their signatures
//! dnssec           DNSSEC keys
//! health           tracks the health of members and regions for failover
//! geoip            parses the operator's GeoIP database
//! prefix_map       maps IP addresses to client origins
//! ```

mod dnssec;
mod geoip;
mod health;
mod multi_network;
mod prefix_map;
mod query;
mod ranking;
mod rate_limit;
mod record_set;
mod resolvers;
mod response;
mod round_trips;
mod view;
mod zone;

pub use dnssec::DnssecKey;
pub use geoip::{GeoIpError, parse_geoip};
pub use health::{HealthTracker, ProbeStatus};
pub use prefix_map::{AddressRange, Origin, PrefixMap};
pub use query::Transport;
pub use rate_limit::{CookieSigner, ResponseRateLimiter};
pub use resolvers::{ResolverNews, Resolvers};
pub use response::{DnsResponse, ReflectionProtection, Request, respond};
pub use round_trips::{RttByNetwork, RttTracker, latency_overrides, merge_rtts, rtt_network};
pub use view::{RoutingDecision, ZoneView};
pub use zone::{InvalidZoneName, Region, Zone};
