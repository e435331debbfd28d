//! Upstreams, imports, push mirrors and the progress of exports.

mod common;
pub mod exports;
pub mod imports;
pub mod mirrors;
pub mod upstreams;

pub use self::common::Versioned;
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let routes = [upstreams::routes(), imports::routes(), mirrors::routes(), exports::routes()];
    routes.into_iter().flatten().collect()
}
