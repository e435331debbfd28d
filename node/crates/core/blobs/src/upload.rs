//! Client uploads: sessions that receive data over several requests, and commit it as a replica.

mod append;
mod batch;
mod empty_sessions;
mod finalize;

mod record;
mod sessions;
mod small;
mod table;
mod uploads;

pub(crate) use append::{AppendRequest, append};
pub(crate) use finalize::{append_and_complete, complete};

#[cfg(test)]
pub(crate) use sessions::ensure_committed;
pub(crate) use sessions::{
    active, announce_algorithm, announce_size, cancel, create, expire, finalized_copy_ids, finish, list, mark_moved,
    measure, read, recover, status, tenant,
};
pub(crate) use uploads::Uploads;
