//! The pages for other registries: the pull-through cache, imports, mirrors, exports and edge sites.

mod common;
mod exports;
mod import_actions;
mod imports;
mod mirrors;
mod sites;
mod upstreams;

use crate::Route;

pub(super) fn routes() -> impl Iterator<Item = Route> {
    let areas = [
        upstreams::routes(),
        imports::routes(),
        import_actions::routes(),
        mirrors::routes(),
        exports::routes(),
        sites::routes(),
    ];
    areas.into_iter().flatten()
}
