//! Who may log in, and what they may do.

pub mod access;
pub(crate) mod passwords;
pub mod rate_limits;
pub mod roles;
pub mod sso;
pub mod trust;
