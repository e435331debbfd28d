//! Raises the file descriptor limit and reserves part of it for work in progress. A new connection can wait, but an
//! upload that cannot open its session record loses work.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A quarter of the limit, up to this many descriptors, is reserved for work in progress and the databases.
const RESERVED_MAX: u64 = 1024;

/// `OPEN_MAX` of macOS, where the hard limit is infinite by default, but the soft limit may not be.
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit to the hard limit.
pub(crate) fn raise() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(OPEN_MAX);
    if current.is_some_and(|current| current < wanted)
        && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_err()
    {
        tracing::warn!(code = "file_limit_raise_failed", limit = current, "failed to raise the open file limit");
    }
}

/// The descriptor budget for connections. The OS assigns the lowest free number, so a socket with a higher number shows
/// that the budget is used up.
pub(crate) fn for_connections(limit: u64) -> u64 {
    limit - (limit / 4).min(RESERVED_MAX)
}

/// The descriptor budget for peer connections. It exceeds the clients' budget, because uploads depend on peer traffic.
pub(crate) fn for_peers() -> u64 {
    let descriptors = soft_limit();
    descriptors.midpoint(for_connections(descriptors))
}

pub(crate) fn soft_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_descriptors_for_work_in_progress() {
        assert_eq!((for_connections(1024), for_connections(1_048_576)), (768, 1_047_552));
    }

    #[test]
    fn raises_soft_limit_to_hard_limit() {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        // Lower it only slightly, so that concurrent tests are unaffected.
        let lower = maximum.map(|maximum| maximum - 1).unwrap_or(1 << 20);
        setrlimit(Resource::Nofile, Rlimit { current: Some(lower), maximum })
            .expect("lowering the limit is always allowed");
        raise();
        assert_eq!(soft_limit(), maximum.unwrap_or(u64::MAX));
    }
}
