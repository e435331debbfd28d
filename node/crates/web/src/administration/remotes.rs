//! The pages for other registries: the pull-through cache, imports, push mirrors and exports.

mod common;
mod exports;
mod import_actions;
mod imports;
mod mirrors;
mod upstreams;

use crate::route::Route;

pub(super) fn routes() -> impl Iterator<Item = Route> {
    [upstreams::routes(), imports::routes(), import_actions::routes(), mirrors::routes(), exports::routes()]
        .into_iter()
        .flatten()
}
