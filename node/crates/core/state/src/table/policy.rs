//! The row that records which settings a policy inherits.

use crate::codec::impl_row;
use crate::rows::OwnSettings;

impl_row!(OwnSettings { durability, sparse, immutable_tags });
