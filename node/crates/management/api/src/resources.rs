//! The resource functions. Each one authorizes its caller, because the console calls them without a route.

mod accounts;
pub mod audit;
pub mod ci_issuers;
pub mod contents;
pub mod deletions;
pub mod descriptions;
pub mod events;
pub mod export;
pub mod gates;
pub mod grants;
pub mod groups;
pub mod identity;
pub mod inventory;
pub mod namespaces;
pub mod policies;
pub mod rate_limits;
pub mod refusals;
pub mod regions;
pub mod remotes;
pub mod retag;
pub mod robots;
pub mod scan;
pub mod signers;
pub mod sites;
pub mod status;
pub mod trash;
pub mod users;
pub mod webhooks;
pub mod whoami;

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let areas = [
        audit::routes(),
        ci_issuers::routes(),
        contents::routes(),
        deletions::routes(),
        descriptions::routes(),
        events::routes(),
        export::routes(),
        gates::routes(),
        grants::routes(),
        groups::routes(),
        identity::routes(),
        inventory::routes(),
        namespaces::routes(),
        policies::routes(),
        rate_limits::routes(),
        refusals::routes(),
        regions::routes(),
        remotes::routes(),
        retag::routes(),
        robots::routes(),
        scan::routes(),
        signers::routes(),
        sites::routes(),
        status::routes(),
        trash::routes(),
        users::routes(),
        webhooks::routes(),
        whoami::routes(),
    ];
    areas.into_iter().flatten().collect()
}
