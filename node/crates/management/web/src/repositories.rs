//! The pages for repositories, tags and images.

mod browse;
mod changes;
mod description;
pub(crate) mod findings;
mod history;
mod image;
mod markdown;
mod parts;
mod repository;
mod retag;
mod search;
mod tag_list;
mod trashed;

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let pages = [
        Route::page("/console/repositories", browse::page),
        Route::page("/console/repository", repository::page),
        description::route(),
        Route::page("/console/image", image::page),
        image::manifest_route(),
        Route::page("/console/tag/history", history::page),
    ];
    pages.into_iter().chain(changes::routes()).chain([retag::route()]).collect()
}
