//! Layer 7: authentication and authorization of registry clients, independent of any transport.
//!
//! An API parses a request into a [`Caller`], passes it to the [`Authorizer`], and maps [`Error`] to its own responses.
//!
//! ```text
//! login, sso                           password login to the console; single sign-on
//! foreign                              credentials that are meant for another registry
//! exemptions                           the permissions `scan` and `bypass`
//! ticket                               logins that follow a redirect to another region
//! viewer                               the caller of the management API or the console
//! account, token, revocation           self-service for users; issuing tokens; aborting transfers
//! authorizer                           permission decisions
//! authenticator                        verifies every kind of credential
//! rehash                               replaces imported password hashes
//! session                              sessions of the console and the credential helper
//! denial                               the messages for a missing permission and an inactive account
//! caller                               a request's unverified credentials and address
//! client, passwords, oidc              a verified identity; password checks; ID token checks
//! bearer, refresh, rate_limit, error   token formats; per-key limits; the error type
//! login_slots                          concurrent logins per issuer
//! ```

pub mod account;
mod authenticator;
mod authorizer;
mod bearer;
mod caller;
mod client;
mod denial;
mod error;
mod exemptions;
mod foreign;
mod login;
mod login_slots;
pub mod oidc;
mod passwords;
pub mod rate_limit;
mod refresh;
mod rehash;
mod revocation;
mod session;
pub mod sso;
mod ticket;
mod token;
mod viewer;

pub use authorizer::{AccessRequest, Authorizer, DELETE, PULL, PUSH, RequiredAccess};
pub use bearer::BearerToken;
pub use caller::{AuthenticatedName, Caller, Credentials};
pub use client::Client;
pub use denial::describe_denial;
pub use error::Error;
pub use exemptions::Exemptions;
pub use session::CookieValue;
pub use token::{IssuedTokens, TokenRequest};
pub use viewer::Viewer;
