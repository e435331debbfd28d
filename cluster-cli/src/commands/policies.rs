//! `policy`, `apply` and `gc`: the rules for repositories, and previews of what a change would delete.

pub(crate) mod apply;
pub(crate) mod gc;
pub(crate) mod policy;
pub(crate) mod preview;
