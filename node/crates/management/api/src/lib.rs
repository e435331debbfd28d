//! Layer 9: the management API at `/api/v1`.
//!
//! A resource function takes a [`Context`] and a typed input, authorizes the caller, and calls the `admin` crate. The
//! console calls these functions directly. [`serve`] reaches them through the route table, from which the OpenAPI
//! document is generated as well.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! dispatch                                  answers an HTTP request
//! ambiguity                                 paths of changes that name several things
//! router, openapi, input, response          path matching; the OpenAPI document; decoding; encoding
//! resources                                 the resource functions and their routes
//! route, change, request                    an entry of the route table; the steps of a change; an HTTP request
//! context, schema                           the caller and their view of the state; validation of inputs
//! syntax, settings, hints                   patterns of names; diffs of settings; errors for readers without a role
//! browser, precondition, cli_command        cookies and cross-site requests; ETags; equivalent commands
//! error, paging                             errors with stable codes; pages of listings
//! ```

mod ambiguity;
mod browser;
mod change;
mod cli_command;
mod context;
mod dispatch;
mod error;
#[cfg(test)]
mod fixtures;
mod hints;
mod input;
mod openapi;
mod paging;
mod precondition;
mod request;
pub mod resources;
mod response;
mod route;
mod router;
mod schema;
mod settings;
mod syntax;

pub use browser::{session_cookie, set_session_cookie};
pub use change::{Change, Secret, Write};
pub use cli_command::CliCommand;
pub use context::{AsOf, Backend, Context};
pub use dispatch::serve;
pub use error::{Code, Error};
pub use paging::{Listing, Page, page_size};
pub use precondition::Precondition;
pub use request::Request;
pub use response::json_response;
pub use route::{Access, Download, Handler, NoInput, Route};
