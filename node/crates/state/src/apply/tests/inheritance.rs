//! Tests of the settings that a policy takes from its parent.
