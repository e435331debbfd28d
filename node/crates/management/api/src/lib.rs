//! Layer 9: the management API at `/api/v1`. It is the HTTP front end of `admin`, and has no rules of its own.
//!
//! [`serve`] finds a request's route, enforces its access rule, validates its input and calls its function in
//! `admin::resources`. The OpenAPI document is generated from the same routes.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! dispatch                                  answers an HTTP request
//! rpc                                       the protobuf methods of `cluster-cli`
//! ambiguity                                 paths of changes that name several things
//! router, openapi, input, response          path matching; the OpenAPI document; decoding; encoding
//! routes                                    the route table
//! route, request                            an entry of the route table; an HTTP request
//! browser, error, schema, unique_keys       cookies and cross-site requests; error codes; validation of inputs
//! ```

mod ambiguity;
mod browser;
mod dispatch;
mod error;
mod input;
mod openapi;
mod request;
mod response;
mod route;
mod router;
mod routes;
mod rpc;
mod schema;
mod unique_keys;

pub use admin::error::{Error, ErrorKind};
pub use admin::operation::Operation;
pub use admin::resources;
pub use admin::resources::paging::{Listing, NoInput, Page};
pub use admin::runner::{Access, AsOf, Backend, Change, CliCommand, Consent, Context, Detail, Precondition, Secret};
pub use admin::types::values::Resource;
pub use browser::{session_cookie, set_session_cookie};
pub use dispatch::serve;
pub use error::status;
pub use request::Request;
pub use response::{error_response, json_response};
pub use rpc::{LargeBody, is_rpc_query};
