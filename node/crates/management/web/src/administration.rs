//! The pages for policies, accounts, grants, rate limits, gates, scanning, webhooks, other registries, the audit log
//! and the trash.

mod account;
pub(crate) mod audit;
pub(crate) mod grants;
pub(crate) mod groups;
pub(crate) mod input;
pub(crate) mod issuers;
pub(crate) mod parts;
pub(crate) mod people;
pub(crate) mod policies;
pub(crate) mod policy_actions;
mod rate_limits;
mod remotes;
pub(crate) mod robot_actions;
pub(crate) mod robots;
mod supply_chain;
pub(crate) mod trash;
mod users;
pub(crate) mod webhook_actions;
pub(crate) mod webhooks;

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(parts::ACCOUNT, account::page),
        Route::page(parts::AUDIT, audit::page),
        Route::page(parts::PEOPLE, people::page),
        Route::page(parts::POLICIES, policies::page),
        Route::page(parts::ROBOT, robots::page),
        Route::page(parts::TRASH, trash::page),
        Route::page(parts::USER, users::page),
        Route::page(parts::WEBHOOK, webhooks::page),
        Route::page(parts::WEBHOOKS, webhooks::list),
    ];
    routes.extend(grants::actions());
    routes.extend(groups::actions());
    routes.extend(issuers::actions());
    routes.extend(policy_actions::actions());
    routes.extend(rate_limits::actions());
    routes.extend(remotes::routes());
    routes.extend(robot_actions::actions());
    routes.extend(supply_chain::routes());
    routes.extend(trash::actions());
    routes.extend(users::actions());
    routes.extend(webhook_actions::actions());
    routes
}
