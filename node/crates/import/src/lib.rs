//! Layer 7: imports from other registries.
