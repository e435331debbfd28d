//! Single sign-on for registry users: the OpenID Connect authorization code flow with PKCE.
//!
//! Nodes store nothing about a login in progress. It travels encrypted in a cookie, so any region can finish it.
//!
//! ```text
//! browser    the redirect to the issuer, and the callback
//! helper     login codes, secrets and renewals for docker-credential-longshore
//! account    finds or creates the user of a verified login
//! provider   requests to an issuer
//! scopes     the scopes of a login and of its renewals
//! settings   an issuer's configuration, and what its claims mean
//! error      the error type
//! ```

mod account;
mod browser;
mod error;
mod helper;
mod provider;
mod scopes;
mod settings;

pub use browser::{Callback, Completion, Destination, Intent, PendingLogin};
pub use error::SsoError;
pub use helper::{HelperCredentials, HelperRequest, RenewalError};
pub use provider::check_issuer;
pub use settings::{CALLBACK_PATH, Settings, sealing_context};
