//! The timeouts of each profile.

use std::time::Duration;

use super::{Config, Profile};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The heartbeat interval, and the deadline of one openraft RPC.
    pub(crate) heartbeat: Duration,
    /// Minimum election timeout.
    pub(crate) election_min: Duration,
    /// Maximum election timeout, and the duration of a vote lease.
    pub(crate) election_max: Duration,
    /// The log or state disk counts as stalled after this long without progress.
    pub(crate) stall_timeout: Duration,
    /// How long a pull waits for a linearizable read before it falls back to local state.
    pub(crate) read_wait: Duration,
    /// How long a request waits for a failover.
    pub(crate) failover_wait: Duration,
    /// HTTP/2 stream and connection window sizes, in bytes.
    pub(crate) windows: (u32, u32),
}

impl Profile {
    /// The heartbeat interval, which is also the deadline of one Raft request.
    pub fn heartbeat(self) -> Duration {
        Duration::from_millis(match self {
            Profile::Lan => 100,
            Profile::Wan => 500,
        })
    }
}

impl Timing {
    /// The smallest `election_max` of any profile.
    pub(crate) const ELECTION_MAX_SHORTEST: Duration = Duration::from_millis(800);

    pub(crate) fn from_config(config: &Config) -> Self {
        let ms = Duration::from_millis;
        let mut timing = match config.profile {
            Profile::Lan => Timing {
                heartbeat: config.profile.heartbeat(),
                election_min: ms(400),
                election_max: Timing::ELECTION_MAX_SHORTEST,
                stall_timeout: ms(3_000),
                read_wait: ms(1_000),
                failover_wait: ms(3_000),
                windows: (4 << 20, 8 << 20),
            },
            Profile::Wan => Timing {
                heartbeat: config.profile.heartbeat(),
                election_min: ms(2_000),
                election_max: ms(4_000),
                stall_timeout: ms(8_000),
                read_wait: ms(3_000),
                failover_wait: ms(10_000),
                windows: (32 << 20, 64 << 20),
            },
        };
        timing.read_wait = config.strict_wait_ms_max.map_or(timing.read_wait, ms);
        timing.failover_wait = config.failover_wait_ms_max.map_or(timing.failover_wait, ms);
        timing
    }
}
