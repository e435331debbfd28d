//! Decides what immutable tags protect.
