//! The pages for gates, signers, overrides and scanning.

mod frame;
pub(crate) mod gates;
mod overrides;
mod scanning;
mod signers;

use crate::Route;

pub(super) fn routes() -> Vec<Route> {
    [gates::routes(), signers::routes(), overrides::routes(), scanning::routes()].into_iter().flatten().collect()
}
