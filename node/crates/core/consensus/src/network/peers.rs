//! The connection pool: each peer's address and keys, and one channel per traffic class.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use domain::limits::PEER_MESSAGE_BYTES_MAX;
use domain::{ClusterId, Incarnation, KeyId, NodeId};
use identity::Keys;
use parking_lot::{Mutex, RwLock};
use proto::raft::metadata_client::MetadataClient;
use runtime::OpaqueArc;
use runtime::clock::{self, Instant};
use tls::tcp_info::{SocketGroup, TcpStats};
use tls::{NodeName, PeerClient, PeerDialer, SAFE_MTU};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::metadata::{AsciiMetadataValue, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use super::campaign_backoff::CampaignBackoff;
use super::connectivity::{Connectivity, Peer};
use super::correlation;
use super::lease::{ClockReading, LeaderLease, VoteLease};
use super::observations::Observations;
use super::read_lease::ReadLeases;
use super::release::{CheckedDialer, LEVEL_HEADER, PeerReleases, Release};
use crate::model::{ChannelClass, Profile, Timing};
use crate::raft::types::LeaderId;

/// The gRPC metadata key that lets a node reject requests meant for another cluster, incarnation or node.
pub(crate) const CLUSTER_HEADER: &str = "longshore-cluster";

/// A request whose host is a node id with this suffix is to be passed on to that node.
pub(crate) const DETOUR_SUFFIX: &str = ".relay.invalid";

/// How long a round-trip measurement stays valid.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(30);
/// The distance to a peer is the minimum of this many samples, because slower ones queued behind transfers.
const ROUND_TRIP_SAMPLES: usize = 24;
/// From this round trip on, the `lan` window would limit a stream to 200 MiB/s or less.
const WIDE_AREA_ROUND_TRIP: Duration = Duration::from_millis(20);

type ClusterChannel = InterceptedService<Channel, ClusterHeader>;
pub(crate) type Client = MetadataClient<ClusterChannel>;

/// The pool of peer connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers(OpaqueArc<Inner>);

struct Inner {
    cluster: ClusterId,
    incarnation: Incarnation,
    via: BTreeMap<NodeId, String>,
    timing: RwLock<Timing>,
    longest_round_trip_ms: AtomicU32,
    keys: Option<Keys>,
    state: Mutex<PoolState>,
    observations: Mutex<Observations>,
    connectivity: Mutex<Connectivity>,
    leader_lease: Mutex<LeaderLease>,
    read_leases: Arc<ReadLeases>,
    releases: Arc<PeerReleases>,
    campaign_backoff: Mutex<CampaignBackoff>,
    leader_lacks_quorum: AtomicBool,
    purge_index: watch::Sender<u64>,
}

#[derive(Default)]
struct PoolState {
    addresses: BTreeMap<NodeId, String>,
    /// Addresses from gossip, for nodes that do not answer at the one in the state.
    learned_addresses: BTreeMap<NodeId, String>,
    /// The keys that each peer may authenticate with.
    keys: BTreeMap<NodeId, Vec<KeyId>>,
    channels: BTreeMap<(NodeId, ChannelClass), (String, Channel)>,
    sockets: BTreeMap<NodeId, SocketGroup>,
    /// How often the connections to each peer were replaced.
    generations: BTreeMap<NodeId, u64>,
    /// The time of the last measurement, and the recent samples.
    round_trips: BTreeMap<NodeId, (Instant, VecDeque<Duration>)>,
    /// Set after this node's removal. Only `Forward` channels remain available, for operator requests.
    retired: bool,
    /// Otherwise a connection would run on the runtime of whichever task needed it first.
    runtimes: Option<Runtimes>,
    #[cfg(feature = "simulated")]
    dial: Option<crate::simulated::Dial>,
}

struct Runtimes {
    raft: Handle,
    transfers: Handle,
}

impl PoolState {
    fn is_distant(&self, node: NodeId) -> bool {
        self.round_trips.get(&node).is_some_and(|(_, samples)| samples.iter().all(|rtt| *rtt >= WIDE_AREA_ROUND_TRIP))
    }
}

impl Peers {
    pub(crate) fn new(
        cluster: ClusterId,
        incarnation: Incarnation,
        via: BTreeMap<NodeId, String>,
        timing: Timing,
        keys: Option<Keys>,
    ) -> Self {
        // Start with the peers received at join, because the state may still be empty.
        let initial = || keys.iter().flat_map(|keys| keys.initial_peers());
        let state = PoolState {
            keys: initial().map(|(node, peer)| (*node, KeyId::decode_list(&peer.keys).collect())).collect(),
            addresses: initial().map(|(node, peer)| (*node, peer.address.clone())).collect(),
            ..PoolState::default()
        };
        Peers(OpaqueArc::new(Inner {
            cluster,
            incarnation,
            via,
            timing: RwLock::new(timing),
            longest_round_trip_ms: AtomicU32::new(0),
            keys,
            state: Mutex::new(state),
            observations: Mutex::default(),
            connectivity: Mutex::default(),
            leader_lease: Mutex::default(),
            read_leases: Arc::default(),
            releases: Arc::default(),
            campaign_backoff: Mutex::default(),
            leader_lacks_quorum: AtomicBool::new(false),
            purge_index: watch::Sender::new(0),
        }))
    }

    /// See [`CampaignBackoff::permits`].
    pub(super) fn may_campaign(&self, term: u64, last_log_term: u64) -> bool {
        self.0.campaign_backoff.lock().permits(term, last_log_term, clock::now())
    }

    pub(crate) fn timing(&self) -> Timing {
        *self.0.timing.read()
    }

    /// The vote lease duration must already be stored.
    pub(crate) fn set_timing(&self, timing: Timing) {
        *self.0.timing.write() = timing;
    }

    /// The longest round trip from this node to a peer, or 0 if the cluster does not derive its timing.
    pub(crate) fn longest_round_trip_ms(&self) -> u32 {
        self.0.longest_round_trip_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_longest_round_trip_ms(&self, round_trip_ms: u32) {
        self.0.longest_round_trip_ms.store(round_trip_ms, Ordering::Relaxed);
    }

    pub(crate) fn is_wide_area(&self) -> bool {
        let (profile, state) = (self.timing().profile, self.0.state.lock());
        profile == Profile::Wan
            || profile == Profile::Auto && state.addresses.keys().any(|node| state.is_distant(*node))
    }

    /// This node's keys, or `None` in a cluster without mTLS.
    pub(crate) fn keys(&self) -> Option<&Keys> {
        self.0.keys.as_ref()
    }

    /// Creates a lazy channel. With mTLS, it accepts only `node` as the server.
    fn connect(&self, state: &PoolState, node: NodeId, class: ChannelClass, endpoint: &Endpoint) -> Channel {
        let runtime = state.runtimes.as_ref().map(|all| if class.is_for_raft() { &all.raft } else { &all.transfers });
        let _entered = runtime.map(Handle::enter);
        let sockets = state.sockets.get(&node).filter(|_| !matches!(class, ChannelClass::Probe(_)));
        let sockets = sockets.cloned().unwrap_or_default();
        // Raft's messages are few, so they always travel in packets that pass any tunnel.
        let mtu = match class {
            ChannelClass::Probe(mtu) => mtu,
            _ => self.mtu(node).into_iter().chain(class.is_for_raft().then_some(SAFE_MTU)).min(),
        };
        let open = |dialer: PeerDialer| {
            let dialer = dialer.counted_in(sockets).with_mtu(mtu);
            endpoint.connect_with_connector_lazy(CheckedDialer { dialer, node, releases: self.0.releases.clone() })
        };
        let Some(keys) = self.keys() else { return open(PeerDialer::plaintext()) };
        let client = match state.keys.get(&node) {
            Some(pinned_keys) => keys.client().pinned(pinned_keys.clone()),
            // The peer is not in the local state yet, so verify it against the CA.
            None => keys.client(),
        };
        let client = if class.is_for_raft() { client } else { client.for_transfers() };
        open(client.dialer(Some(NodeName { node, ..keys.name() })))
    }

    pub(crate) fn releases(&self) -> &PeerReleases {
        &self.0.releases
    }

    /// Take no other lock while holding this one.
    pub(crate) fn connectivity(&self) -> parking_lot::MutexGuard<'_, Connectivity> {
        self.0.connectivity.lock()
    }

    pub(crate) fn mtu(&self, node: NodeId) -> Option<u16> {
        self.connectivity().get(node)?.mtu
    }

    pub(super) fn set_mtu(&self, node: NodeId, mtu: Option<u16>) {
        let before = self.connectivity().update(node, |peer| std::mem::replace(&mut peer.mtu, mtu));
        if before.is_some_and(|before| before != mtu) {
            tracing::info!(peer = %node, mtu, "packet size limit for peer changed");
            self.reconnect(node);
        }
    }

    /// Makes further calls to `node` use new connections. Running calls keep theirs.
    pub(crate) fn reconnect(&self, node: NodeId) {
        let mut state = self.0.state.lock();
        state.channels.retain(|(peer, _), _| *peer != node);
        *state.generations.entry(node).or_default() += 1;
    }

    pub(crate) fn generation(&self, node: NodeId) -> u64 {
        self.0.state.lock().generations.get(&node).copied().unwrap_or(0)
    }

    pub(crate) fn tcp_stats(&self, node: NodeId) -> TcpStats {
        let sockets = self.0.state.lock().sockets.get(&node).cloned();
        sockets.unwrap_or_default().stats()
    }

    /// From now on, Raft's new connections run on the current runtime, and all others on `transfers`.
    pub(crate) fn separate_transfers(&self, transfers: Handle) {
        self.0.state.lock().runtimes = Some(Runtimes { raft: Handle::current(), transfers });
    }

    /// Routes connections through a simulated network.
    #[cfg(feature = "simulated")]
    pub(crate) fn set_dialer(&self, dial: Option<crate::simulated::Dial>) {
        self.0.state.lock().dial = dial;
    }

    /// The index through which the log must be purged. Append streams to peers behind it are closed.
    pub(crate) fn purge_index(&self) -> &watch::Sender<u64> {
        &self.0.purge_index
    }

    /// Replaces the addresses with those from the replicated state.
    pub(crate) fn set_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        let mut state = self.0.state.lock();
        state.channels.retain(|(node, _), _| addresses.contains_key(node));
        state.sockets.retain(|node, _| addresses.contains_key(node));
        let before = std::mem::replace(&mut state.addresses, addresses.clone());
        state.learned_addresses.retain(|node, _| before.get(node) == addresses.get(node));
    }

    /// Pins the peers' keys, which are then checked instead of the CA. Drops channels to peers whose keys changed.
    pub(crate) fn set_keys(&self, keys: BTreeMap<NodeId, Vec<KeyId>>) {
        let mut state = self.0.state.lock();
        let before = std::mem::replace(&mut state.keys, keys.clone());
        state.channels.retain(|(node, _), _| before.get(node) == keys.get(node));
    }

    /// Adds an address unless one is known. Used for peers that are not in the local state yet.
    pub(crate) fn add_address(&self, node: NodeId, address: &str) {
        if !address.is_empty() {
            self.0.state.lock().addresses.entry(node).or_insert_with(|| address.to_owned());
        }
    }

    /// Overrides the address in the state until that changes. `None` ends the override.
    pub(crate) fn set_learned_address(&self, node: NodeId, address: Option<String>) {
        let mut state = self.0.state.lock();
        state.learned_addresses.remove(&node);
        state.learned_addresses.extend(address.map(|address| (node, address)));
    }

    /// Take no other lock while holding this one.
    pub(crate) fn observations(&self) -> parking_lot::MutexGuard<'_, Observations> {
        self.0.observations.lock()
    }

    /// All nodes with a known address.
    pub(crate) fn node_ids(&self) -> BTreeSet<NodeId> {
        self.0.state.lock().addresses.keys().chain(self.0.via.keys()).copied().collect()
    }

    /// Drops all channels. Afterwards only `Forward` channels can be opened, for operator requests.
    pub(crate) fn retire(&self) {
        let mut state = self.0.state.lock();
        state.retired = true;
        state.channels.clear();
    }

    /// Returns a lazily connected channel, or `None` for an unknown node.
    pub(crate) fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel> {
        let mut state = self.0.state.lock();
        if state.retired && class != ChannelClass::Forward {
            return None;
        }
        let may_detour = class == ChannelClass::Forward && self.releases().get(node) != Some(Release::TooOld);
        let detour = if may_detour { self.connectivity().detours(node).first().copied() } else { None };
        let hop = detour.unwrap_or(node);
        let address = self.0.via.get(&hop).or(state.learned_addresses.get(&hop)).or(state.addresses.get(&hop))?.clone();
        if let Some((cached_address, channel)) = state.channels.get(&(node, class))
            && *cached_address == address
        {
            return Some(channel.clone());
        }
        // Large windows cost memory, so only distant peers get them. Direct reads bound their own read-ahead.
        let profile = match self.timing() {
            Timing { is_adjustable: false, profile, .. } => profile,
            _ if class == ChannelClass::Direct || state.is_distant(node) => Profile::Wan,
            _ => Profile::Lan,
        };
        let mut endpoint = endpoint(&address, class, profile)?;
        if detour.is_some() {
            endpoint = endpoint.origin(format!("http://{node}{DETOUR_SUFFIX}").parse().ok()?);
        }
        state.sockets.entry(node).or_default();
        #[cfg(not(feature = "simulated"))]
        let channel = self.connect(&state, hop, class, &endpoint);
        #[cfg(feature = "simulated")]
        let channel =
            state.dial.as_ref().map_or_else(|| self.connect(&state, hop, class, &endpoint), |dial| dial.0(&endpoint));
        if class.is_pooled() {
            state.channels.insert((node, class), (address, channel.clone()));
        }
        Some(channel)
    }

    /// A new channel to whichever node listens at the address of `node`, if `client` trusts it. Works after
    /// [`Peers::retire`] too.
    pub(crate) fn probe_channel(&self, node: NodeId, address: &str, client: Option<&PeerClient>) -> Option<Channel> {
        let address = self.0.via.get(&node).map_or(address, String::as_str);
        let endpoint = endpoint(address, ChannelClass::Heartbeat, self.timing().profile)?;
        Some(
            endpoint
                .connect_with_connector_lazy(client.map_or_else(PeerDialer::plaintext, |client| client.dialer(None))),
        )
    }

    /// Like [`Peers::channel`], but requests carry the cluster header.
    pub(crate) fn channel_with_header(&self, node: NodeId, class: ChannelClass) -> Option<ClusterChannel> {
        let header = ClusterHeader(header(self.0.cluster, self.0.incarnation, node));
        Some(InterceptedService::new(self.channel(node, class)?, header))
    }

    /// A lazily connected client of the peer's `Metadata` service, or `None` for an unknown node.
    pub(crate) fn client(&self, node: NodeId, class: ChannelClass) -> Option<Client> {
        let client = MetadataClient::new(self.channel_with_header(node, class)?);
        Some(client.max_decoding_message_size(PEER_MESSAGE_BYTES_MAX).max_encoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    /// The vote leases that peers have granted to this node.
    pub(crate) fn leader_lease(&self) -> parking_lot::MutexGuard<'_, LeaderLease> {
        self.0.leader_lease.lock()
    }

    /// Lock order: [`Peers::leader_lease`] first.
    pub(crate) fn read_leases(&self) -> &Arc<ReadLeases> {
        &self.0.read_leases
    }

    /// Records that a node accepted the heartbeat sent at `sent`.
    pub(crate) fn record_heartbeat_ack(&self, leader: LeaderId, node: NodeId, sent: ClockReading, vote_lease_ms: u64) {
        self.leader_lease().record(leader, node, VoteLease::from_reply(sent, vote_lease_ms, &self.timing()));
    }

    /// True if this node is the leader but has no quorum. Heartbeats pass this on to the followers.
    pub(crate) fn leader_lacks_quorum(&self) -> bool {
        self.0.leader_lacks_quorum.load(Ordering::Relaxed)
    }

    pub(crate) fn set_leader_lacks_quorum(&self, lacks: bool) {
        self.0.leader_lacks_quorum.store(lacks, Ordering::Relaxed);
    }

    pub(crate) fn record_round_trip(&self, node: NodeId, measured: Duration) {
        let mut state = self.0.state.lock();
        let was_distant = state.is_distant(node);
        let (measured_at, samples) = state.round_trips.entry(node).or_insert_with(|| (clock::now(), VecDeque::new()));
        *measured_at = clock::now();
        samples.push_back(measured);
        if samples.len() > ROUND_TRIP_SAMPLES {
            samples.pop_front();
        }
        if state.is_distant(node) != was_distant && self.timing().is_adjustable {
            // Windows are fixed per connection. Running transfers keep theirs.
            let is_bulk = |class| matches!(class, ChannelClass::Bulk | ChannelClass::ExtraBulk(_));
            state.channels.retain(|(peer, class), _| *peer != node || !is_bulk(*class));
        }
    }

    /// [`Peers::round_trip`] of every peer that has answered recently.
    pub(crate) fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        self.node_ids().into_iter().filter_map(|node| Some((node, self.round_trip(node)?))).collect()
    }

    /// The minimum recent round-trip time, or `None` if the last measurement is too old or the link is broken.
    pub(crate) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        if self.connectivity().get(node).is_some_and(Peer::is_broken) {
            return None;
        }
        let state = self.0.state.lock();
        let (measured_at, samples) = state.round_trips.get(&node)?;
        samples.iter().min().copied().filter(|_| measured_at.elapsed() < ROUND_TRIP_AGE_MAX)
    }

    /// The last measurement, or `None` if it is too old.
    pub(crate) fn latest_round_trip(&self, node: NodeId) -> Option<Duration> {
        let state = self.0.state.lock();
        let (measured_at, samples) = state.round_trips.get(&node)?;
        samples.back().copied().filter(|_| measured_at.elapsed() < ROUND_TRIP_AGE_MAX)
    }
}

/// Adds the cluster header, the format level, the request id and the trace context.
#[derive(Clone)]
pub(crate) struct ClusterHeader(AsciiMetadataValue);

impl Interceptor for ClusterHeader {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        request.metadata_mut().insert(CLUSTER_HEADER, self.0.clone());
        request.metadata_mut().insert(LEVEL_HEADER, state::FORMAT_LEVEL.into());
        correlation::add_request_context(request.metadata_mut());
        Ok(request)
    }
}

/// The cluster header value that node `to` expects.
pub(crate) fn header(cluster: ClusterId, incarnation: Incarnation, to: NodeId) -> AsciiMetadataValue {
    MetadataValue::try_from(format!("{cluster}.{incarnation}.{to}")).expect("hex, digits and dots are valid ASCII")
}

/// Builds an endpoint with keepalive and window settings. Returns `None` for an invalid address.
pub(crate) fn endpoint(address: &str, class: ChannelClass, profile: Profile) -> Option<Endpoint> {
    tls::drill::permit_outbound().ok()?;
    let (stream, connection) = profile.windows();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    // The real dialer has its own deadlines.
    #[cfg(feature = "simulated")]
    let endpoint = endpoint.connect_timeout(Duration::from_secs(2));
    if !class.is_pooled() {
        return Some(endpoint);
    }
    let endpoint =
        endpoint.http2_keep_alive_interval(Duration::from_secs(5)).keep_alive_timeout(Duration::from_secs(5));
    // The other connections carry a call every few seconds anyway.
    let endpoint = endpoint.keep_alive_while_idle(matches!(class, ChannelClass::Direct | ChannelClass::ExtraBulk(_)));
    Some(match class {
        ChannelClass::Heartbeat => endpoint,
        _ => endpoint.initial_stream_window_size(stream).initial_connection_window_size(connection),
    })
}
