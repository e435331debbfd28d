//! Accounts, logins, permissions and rate limits of registry clients.

pub(crate) mod access_control;
mod account;
mod credential_helper;
mod htpasswd;
mod oidc;
mod rate_limits;
mod revocation;
pub(crate) mod roles;
mod single_sign_on;
mod teams;
