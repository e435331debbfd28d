//! Layer 2: a client for other registries.
