//! Randomness for ids, keys and jitter. The state machine's `apply` must be deterministic, so it must not use this
//! module.

use std::cell::RefCell;

use domain::{ClusterId, JoinAttemptId, ReplicaId, RequestId, StoreId};

/// Values up to this size come from a per-thread buffer, which saves system calls: a push needs six ids. Longer values
/// may be keys, and are never buffered.
const ID_BYTES_MAX: usize = 16;
const BUFFER_BYTES: usize = 512;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Returns `N` random bytes from the operating system.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut raw = [0; N];
    #[cfg(feature = "simulated")]
    if crate::simulated::with_machine(|machine| machine.fill(&mut raw)).is_some() {
        return raw;
    }
    let fill = |bytes: &mut [u8]| getrandom::fill(bytes).expect("the operating system provides randomness");
    let take = |buffer: &RefCell<Vec<u8>>| {
        let mut buffer = buffer.borrow_mut();
        if buffer.len() < N {
            buffer.resize(BUFFER_BYTES, 0);
            fill(&mut buffer);
        }
        let remaining = buffer.len() - N;
        raw.copy_from_slice(&buffer[remaining..]);
        buffer.truncate(remaining);
    };
    if N > ID_BYTES_MAX || BUFFER.try_with(take).is_err() {
        fill(&mut raw);
    }
    raw
}

/// A number in `0..bound`. `bound` should be at least 1.
pub fn below(bound: u64) -> u64 {
    u64::from_le_bytes(bytes()) % bound.max(1)
}

pub fn request_id() -> RequestId {
    RequestId(bytes())
}

pub fn copy_id() -> ReplicaId {
    ReplicaId(bytes())
}

pub fn store_id() -> StoreId {
    StoreId(bytes())
}

pub fn join_attempt_id() -> JoinAttemptId {
    JoinAttemptId(bytes())
}

pub fn cluster_id() -> ClusterId {
    ClusterId(bytes())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn buffered_bytes_are_never_reused() {
        let mut seen = BTreeSet::new();
        for _ in 0..BUFFER_BYTES {
            let id = bytes::<16>();
            assert!(
                seen.insert(id[..8].to_vec()) && seen.insert(id[8..].to_vec()) && seen.insert(bytes::<8>().to_vec())
            );
        }
    }
}
