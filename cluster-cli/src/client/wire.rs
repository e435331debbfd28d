//! Conversions from gRPC status responses.

pub(crate) use health::wire::{cluster_from_wire, node_from_wire, non_empty, optional_node_id};
