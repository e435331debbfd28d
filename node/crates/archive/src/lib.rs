//! Layer 1: image formats on disk.
