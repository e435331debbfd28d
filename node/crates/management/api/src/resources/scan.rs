//! Vulnerability scanning: the routes of workers and of operators, and the results.

pub mod database;
pub mod exceptions;
pub mod find;
pub mod jobs;
pub mod report;
pub mod status;
pub mod verdicts;

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let areas =
        [database::routes(), exceptions::routes(), find::routes(), jobs::routes(), report::routes(), status::routes()];
    areas.into_iter().flatten().collect()
}
