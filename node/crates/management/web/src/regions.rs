//! The pages about regions.

mod add;
mod detail;
mod figures;
mod findings;
mod front_page;
mod labels;
mod leases;
mod maintenance;
mod map;
mod members;
mod name;

use api::Access;

use crate::Route;

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/console", Access::Anyone, front_page::page),
        Route::page("/console/regions", Access::Anyone, front_page::page),
        Route::page("/console/region", Access::Anyone, detail::page),
        Route::page(name::PATH, Access::Anyone, name::page),
        Route::page(add::PATH, Access::Anyone, add::page),
    ];
    routes.extend(maintenance::routes());
    routes
}
