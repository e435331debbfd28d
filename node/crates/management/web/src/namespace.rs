//! The pages on which a team runs its namespace.

mod activity;
mod frame;
mod members;
mod overview;
mod policy;
mod robots;
mod trash;
mod vulnerabilities;
mod webhooks;

use crate::Route;

pub(crate) fn routes() -> Vec<Route> {
    let tabs = [
        activity::routes(),
        members::routes(),
        overview::routes(),
        policy::routes(),
        robots::routes(),
        trash::routes(),
        vulnerabilities::routes(),
        webhooks::routes(),
    ];
    tabs.into_iter().flatten().collect()
}
