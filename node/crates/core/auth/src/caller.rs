//! The sender of a request, before authentication.

use std::sync::{Arc, OnceLock};

use domain::fair_share;

use crate::client::Client;

/// Unverified credentials. They do not implement `Debug`, so that they cannot be logged by accident.
pub enum Credentials<'a> {
    Absent,
    /// A password, robot secret or ID token.
    Secret {
        name: String,
        secret: String,
    },
    Bearer(&'a str),
    Refresh(&'a str),
    /// An unknown scheme or encoding, which is treated like wrong credentials.
    Unrecognized,
    /// The request is invalid for this reason. That is reported only if its credentials are needed.
    InvalidRequest(&'static str),
}

impl Credentials<'_> {
    /// Some clients send an empty name and password when they have no login.
    pub fn from_password(name: String, secret: String) -> Self {
        if name.is_empty() && secret.is_empty() { Credentials::Absent } else { Credentials::Secret { name, secret } }
    }
}

pub struct Caller<'a> {
    pub credentials: Credentials<'a>,
    /// The address that failed logins count against.
    pub address: &'a fair_share::Client,
    /// Receives the client's name, even if the client then lacks permission for the repository.
    pub logged_name: Option<&'a AuthenticatedName>,
}

impl Caller<'_> {
    pub(crate) fn has_credentials(&self) -> bool {
        !matches!(self.credentials, Credentials::Absent)
    }

    pub(crate) fn record_for_access_log(&self, client: &Client) {
        if let (Some(name), Some(slot)) = (client.name(), self.logged_name) {
            drop(slot.0.set(name.to_owned()));
        }
    }
}

/// The authenticated client's name. Authentication sets it, and the access log reads it.
#[derive(Clone, Debug, Default)]
pub struct AuthenticatedName(Arc<OnceLock<String>>);

impl AuthenticatedName {
    pub fn name(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}
