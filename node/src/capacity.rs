//! Derives the default limits from the memory and the file descriptors that this process may use.

use crate::fd_limit;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;

/// The memory to allow for a connection with TLS and a slow download, with its part of the shared buffers.
const CONNECTION_BYTES: u64 = 56 * KIB;
/// Beyond the first GiB there is memory for the worst case: full header buffers, and full socket buffers.
const FURTHER_CONNECTION_BYTES: u64 = 256 * KIB;
const PUSH_BYTES: u64 = 256 * KIB;
/// A push needs its socket and three files.
const PUSH_DESCRIPTORS: u64 = 4;
/// Sessions stay open between requests, and after their client has given up.
const UPLOADS_PER_PUSH: u64 = 4;
const UPLOADS_MIN: u64 = 1024;
const UPLOADS_MAX: u64 = 65_536;
const HOT_BYTES_MAX: u64 = 128 * MIB;

/// What the process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) memory_bytes: u64,
    pub(crate) descriptors: u64,
}

impl Capacity {
    /// Assumes 1 GiB if the system does not tell.
    pub(crate) fn detect() -> Capacity {
        Capacity { memory_bytes: platform::memory::limit().unwrap_or(GIB), descriptors: fd_limit::soft_limit() }
    }

    /// The descriptors for connections and for the files of uploads.
    pub(crate) fn client_descriptors(self) -> u64 {
        fd_limit::for_connections(self.descriptors)
    }

    /// The most connections that the descriptors allow. The rest lets some uploads proceed when all are open.
    pub(crate) fn connections_max(self) -> u64 {
        let descriptors = self.client_descriptors();
        (descriptors - descriptors / 16).max(1)
    }

    pub(crate) fn default_connections(self) -> u64 {
        let first = self.memory_bytes.min(GIB);
        let by_memory = first / CONNECTION_BYTES + (self.memory_bytes - first) / FURTHER_CONNECTION_BYTES;
        by_memory.clamp(1, self.connections_max())
    }

    pub(crate) fn default_pushes(self) -> u64 {
        (self.memory_bytes / PUSH_BYTES).min(self.client_descriptors() / PUSH_DESCRIPTORS).max(1)
    }

    pub(crate) fn default_open_uploads(self) -> u64 {
        (self.default_pushes() * UPLOADS_PER_PUSH).clamp(UPLOADS_MIN, UPLOADS_MAX)
    }

    pub(crate) fn default_hot_bytes(self) -> u64 {
        self.scale(HOT_BYTES_MAX)
    }

    /// Reduces a buffer budget that suits 1 GiB of memory in proportion, if there is less.
    pub(crate) fn scale(self, bytes: u64) -> u64 {
        bytes * (self.memory_bytes.min(GIB) / MIB) / (GIB / MIB)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults(memory_bytes: u64, descriptors: u64) -> [u64; 4] {
        let capacity = Capacity { memory_bytes, descriptors };
        let hot_mib = capacity.default_hot_bytes() / MIB;
        [capacity.default_connections(), capacity.default_pushes(), capacity.default_open_uploads(), hot_mib]
    }

    #[test]
    fn scarcer_resource_sets_the_defaults() {
        assert_eq!(defaults(GIB, 20_000), [17_790, 4096, 16_384, 128]);
        assert_eq!(defaults(256 * MIB, 524_288), [4681, 1024, 4096, 32]);
        assert_eq!(defaults(16 * GIB, 1024), [720, 192, 1024, 128]);
        assert_eq!(defaults(16 * GIB, u64::MAX), [80_164, 65_536, 65_536, 128]);
        assert_eq!(defaults(0, 0), [1, 1, 1024, 0]);
    }
}
