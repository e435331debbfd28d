//! The admin operations that need the server process. Like those of the `admin` crate, they depend on no protocol.

pub(crate) mod bootstrap;
pub(crate) mod cert;
pub(crate) mod debug_info;
pub(crate) mod dns;
pub(crate) mod doctor;
pub(crate) mod forward;
pub(crate) mod reload;
pub(crate) mod status;
