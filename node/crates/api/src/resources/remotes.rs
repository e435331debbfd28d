//! Upstreams, imports, push mirrors and the progress of exports.

mod common;
pub mod exports;
pub mod imports;
pub mod mirrors;
pub mod upstreams;

pub use self::common::Versioned;
use crate::route::{Access, Route};

pub(crate) fn routes() -> Vec<Route> {
    let routes = [upstreams::routes(), imports::routes(), mirrors::routes(), exports::routes()];
    let with_role = |route: Route| {
        let access = if route.method.is_safe() { Access::View } else { Access::Operate };
        route.needs(access)
    };
    routes.into_iter().flatten().map(with_role).collect()
}
