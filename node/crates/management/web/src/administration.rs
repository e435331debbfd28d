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
pub(crate) mod supply_chain;
pub(crate) mod trash;
mod users;
pub(crate) mod webhook_actions;
pub(crate) mod webhooks;

use api::Access;

use crate::Route;

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(parts::ACCOUNT, Access::Account, account::page),
        Route::page(parts::AUDIT, Access::Account, audit::page),
        Route::page(parts::PEOPLE, Access::Account, people::page),
        Route::page(parts::POLICIES, Access::Account, policies::page),
        Route::page(parts::ROBOT, Access::Account, robots::page),
        Route::page(parts::TRASH, Access::Account, trash::page),
        Route::page(parts::USER, Access::Account, users::page),
        Route::page(parts::WEBHOOK, Access::Account, webhooks::page),
        Route::page(parts::WEBHOOKS, Access::Account, webhooks::list),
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
