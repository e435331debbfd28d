//! The timeouts of each profile, and those derived from a round-trip time.

use std::time::Duration;

use super::{Config, Profile};

/// The timeouts in effect on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// `Auto` only if the values follow the cluster's setting. Otherwise the preset that they equal.
    pub profile: Profile,
    /// True if the values can change while Raft runs. `crate::timing` then runs the timers in openraft's place.
    pub(crate) is_adjustable: bool,
    /// The heartbeat interval. Only one heartbeat per peer is in flight, so a distant peer gets one per round trip.
    pub heartbeat: Duration,
    /// Minimum election timeout.
    pub election_min: Duration,
    /// Maximum election timeout, and the duration of a vote lease.
    pub election_max: Duration,
    /// The log or state disk counts as stalled after this long without progress.
    pub stall_timeout: Duration,
    /// How long a pull waits for a linearizable read before it falls back to local state.
    pub read_wait: Duration,
    /// How long a request waits for a failover.
    pub failover_wait: Duration,
}

impl Profile {
    /// The name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Profile::Auto => "auto",
            Profile::Lan => "lan",
            Profile::Wan => "wan",
        }
    }

    /// The round-trip time from which a leader cannot keep its quorum reliably.
    pub fn round_trip_limit(self) -> Duration {
        match self {
            Profile::Lan => Timing::LAN.heartbeat,
            Profile::Auto | Profile::Wan => Timing::WAN.heartbeat,
        }
    }

    /// The largest HTTP/2 stream and connection windows, in bytes.
    pub fn windows(self) -> (u32, u32) {
        match self {
            Profile::Lan => (4 << 20, 8 << 20),
            Profile::Auto | Profile::Wan => (32 << 20, 64 << 20),
        }
    }
}

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

impl Timing {
    /// The smallest `election_max` of any profile.
    pub(crate) const ELECTION_MAX_SHORTEST: Duration = ms(800);
    /// openraft's own, constant lease under adjustable timing. No election starts sooner, as with `lan`.
    pub(crate) const RAFT_LEASE: Duration = ms(1_200);
    /// Read leases and the leader lease each need four round trips to be continuous. The rest covers clock drift and a
    /// late heartbeat.
    pub(crate) const ROUND_TRIPS_PER_LEASE: u32 = 6;
    /// A leader accepts writes only while one interval and two round trips fit into [`Self::RAFT_LEASE`].
    const DERIVED_HEARTBEAT_MAX: Duration = ms(150);

    pub(crate) const LAN: Timing = Timing {
        profile: Profile::Lan,
        is_adjustable: false,
        heartbeat: ms(100),
        election_min: ms(400),
        election_max: Timing::ELECTION_MAX_SHORTEST,
        stall_timeout: ms(3_000),
        read_wait: ms(1_000),
        failover_wait: ms(3_000),
    };

    pub(crate) const WAN: Timing = Timing {
        profile: Profile::Wan,
        is_adjustable: false,
        heartbeat: ms(500),
        election_min: ms(2_000),
        election_max: ms(4_000),
        stall_timeout: ms(8_000),
        read_wait: ms(3_000),
        failover_wait: ms(10_000),
    };

    /// The timeouts of a node that knows of no cluster-wide setting.
    pub(crate) fn from_config(config: &Config) -> Self {
        let preset = if config.profile == Profile::Wan { Timing::WAN } else { Timing::LAN };
        Timing { is_adjustable: config.profile == Profile::Auto, ..preset }.with_overrides(config)
    }

    /// The timeouts for the longest round trip in a cluster. They are between those of `lan` and `wan`.
    pub fn for_round_trip(round_trip_ms: u32) -> Self {
        Timing::for_vote_lease(ms(round_trip_ms.into()) * Timing::ROUND_TRIPS_PER_LEASE)
    }

    /// Scales the `lan` timeouts with the vote lease.
    pub(crate) fn for_vote_lease(lease: Duration) -> Self {
        let (lan, wan) = (Timing::LAN, Timing::WAN);
        let lease = lease.clamp(lan.election_max, wan.election_max);
        let scale = |base: Duration| ms((base.as_millis() * lease.as_millis() / lan.election_max.as_millis()) as u64);
        Timing {
            profile: Profile::Auto,
            is_adjustable: true,
            heartbeat: (lease / 12).clamp(lan.heartbeat, Timing::DERIVED_HEARTBEAT_MAX),
            election_min: scale(lan.election_min),
            election_max: lease,
            stall_timeout: scale(lan.stall_timeout).min(wan.stall_timeout),
            read_wait: scale(lan.read_wait).min(wan.read_wait),
            failover_wait: scale(lan.failover_wait).min(wan.failover_wait),
        }
    }

    /// Applies the waits that the node's configuration sets explicitly.
    pub(crate) fn with_overrides(mut self, config: &Config) -> Self {
        self.read_wait = config.strict_wait_ms_max.map_or(self.read_wait, ms);
        self.failover_wait = config.failover_wait_ms_max.map_or(self.failover_wait, ms);
        self
    }

    /// The part of a vote lease that openraft enforces itself.
    pub(crate) fn raft_lease(&self) -> Duration {
        if self.is_adjustable { Timing::RAFT_LEASE } else { self.election_max }
    }

    /// How long a peer may take to answer a ping.
    pub(crate) fn ping_timeout(&self) -> Duration {
        self.election_max.clamp(ms(1_000), ms(2_000))
    }

    /// The shortest silence of the leader after which a follower starts an election.
    pub fn leader_timeout(&self) -> Duration {
        if self.is_adjustable {
            self.election_max.max(Timing::RAFT_LEASE)
        } else {
            self.election_max + self.election_min
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeouts(timing: Timing) -> [Duration; 5] {
        [timing.election_min, timing.election_max, timing.stall_timeout, timing.read_wait, timing.failover_wait]
    }

    #[test]
    fn derived_timeouts_range_from_lan_to_wan() {
        assert_eq!(timeouts(Timing::for_round_trip(0)), timeouts(Timing::LAN));
        assert_eq!(Timing::for_round_trip(0).leader_timeout(), Timing::LAN.leader_timeout());
        assert_eq!(timeouts(Timing::for_round_trip(u32::MAX)), timeouts(Timing::WAN));
    }

    #[test]
    fn leases_outlast_a_late_heartbeat() {
        for round_trip_ms in 0..=500 {
            let (timing, round_trip) = (Timing::for_round_trip(round_trip_ms), ms(round_trip_ms.into()));
            let interval = timing.heartbeat.max(round_trip);
            let renewal = interval + round_trip;
            assert!(timing.election_max * 7 / 8 >= renewal * 2 + interval, "read lease at {round_trip:?}");
            assert!(timing.election_max / 2 >= renewal + interval, "leader lease at {round_trip:?}");
            assert!(timing.raft_lease() > renewal + timing.heartbeat, "openraft's lease at {round_trip:?}");
        }
    }

    #[test]
    fn configured_wait_overrides_derived_one() {
        let config = Config { failover_wait_ms_max: Some(70), ..Config::for_tests(Profile::Auto) };
        let timing = Timing::for_round_trip(200).with_overrides(&config);
        assert_eq!((timing.failover_wait, timing.read_wait), (ms(70), ms(1_500)));
    }
}
