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

use api::Access;

use crate::{NamespaceTab, Route};

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(NamespaceTab::ACTIVITY.path, Access::Account, activity::page),
        Route::page(NamespaceTab::MEMBERS.path, Access::Account, members::page),
        Route::page(NamespaceTab::ROBOTS.path, Access::Account, robots::page),
        Route::page(NamespaceTab::TRASH.path, Access::Account, trash::page),
        Route::page(NamespaceTab::VULNERABILITIES.path, Access::Account, vulnerabilities::page),
        Route::page(NamespaceTab::WEBHOOKS.path, Access::Account, webhooks::page),
    ];
    routes.extend(overview::routes());
    routes.extend(policy::routes());
    routes.extend(vulnerabilities::exceptions::routes());
    routes
}
