//! Catches panics in redb and sled. Both can panic on a corrupt file instead of returning an error, which must not take
//! down the process or a client's connection.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `work`, and returns the panic message if it panics.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| {
        let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
        text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "panicked".to_owned())
    })
}
