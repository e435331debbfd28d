//! Layer 7: the pull-through cache.
