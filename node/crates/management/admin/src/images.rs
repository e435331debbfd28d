//! Lists, tags, deletes and checks images.

pub mod deployments;
pub mod description;
pub mod image;
pub mod inventory;
pub(crate) mod marks;
pub mod retag;
pub mod short_digest;
pub mod tags;
mod transfer;
pub mod trash;
pub mod uploads;
pub mod verify;
