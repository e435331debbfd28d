//! The pages for gates, signers, overrides, scanning and blocks.

mod blocks;
mod frame;
pub(crate) mod gates;
mod overrides;
mod scanning;
mod signers;

use crate::Route;

pub(super) fn routes() -> Vec<Route> {
    let areas = [gates::routes(), signers::routes(), overrides::routes(), scanning::routes(), blocks::routes()];
    areas.into_iter().flatten().collect()
}
