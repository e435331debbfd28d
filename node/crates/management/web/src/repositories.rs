//! The pages for repositories, tags and images.

mod browse;
mod changes;
mod derived;
mod description;
pub(crate) mod findings;
pub(crate) mod found;
mod history;
mod image;
mod markdown;
mod parts;
mod repository;
mod retag;
mod search;
mod tag_list;
mod trashed;

use api::Access;

use crate::Route;

pub(crate) fn routes() -> Vec<Route> {
    let pages = [
        Route::page("/console/repositories", Access::Anyone, browse::page),
        Route::page("/console/repository", Access::Anyone, repository::page),
        description::route(),
        Route::page("/console/image", Access::Anyone, image::page),
        Route::page(image::manifest::PATH, Access::Anyone, image::manifest::page),
        Route::page(derived::PATH, Access::Anyone, derived::page),
        Route::page("/console/tag/history", Access::Anyone, history::page),
    ];
    pages.into_iter().chain(changes::routes()).chain([retag::route()]).collect()
}
