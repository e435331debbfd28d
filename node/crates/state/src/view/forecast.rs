//! Predicts the effect of commands, and what retention and eviction would then delete.
