//! The name that the nodes answer for: since format level 8.

use std::net::IpAddr;

use domain::{Network, RegionId};

pub use crate::rows::{DnsKey, Served};

/// A change of what the nodes answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dns {
    /// They answer for this name from now on; for none, they answer nobody.
    Serve(Option<Served>),
    /// Where clients reach a region. Its node says so.
    Reach {
        /// The region.
        region: RegionId,
        /// Addresses of its registry.
        registry: Vec<IpAddr>,
        /// Addresses of its name server; none when it has no such door.
        servers: Vec<IpAddr>,
    },
    /// Who asks from these networks is sent to that region; without one, wherever it is near.
    Map {
        /// The networks.
        networks: Vec<Network>,
        /// The region.
        region: Option<RegionId>,
    },
    /// The texts at a name below; none take it away.
    Text {
        /// Relative to the name that is served; empty for that itself.
        name: String,
        /// All of them.
        texts: Vec<String>,
    },
    /// One more key signs the answers.
    AddKey(DnsKey),
    /// A key signs no more.
    RemoveKey {
        /// Its key tag.
        tag: u32,
    },
    /// A key is sealed with a newer key of the cluster. Nothing happens if it was removed or sealed anew meanwhile.
    ResealKey {
        /// Its private part as it was read.
        before: Vec<u8>,
        /// The same under the new seal.
        sealed: Vec<u8>,
    },
}
