//! Layer 7: push replication.
