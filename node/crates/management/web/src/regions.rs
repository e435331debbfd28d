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

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/console", front_page::page),
        Route::page("/console/regions", front_page::page),
        Route::page("/console/region", detail::page),
        Route::page(add::PATH, add::page),
    ];
    routes.extend(maintenance::routes());
    routes
}
