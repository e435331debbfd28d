//! A shared pointer that hides its contents from the compiler's proofs of `Send`.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// Like `Arc<T>`, for the state behind a crate's handle.
///
/// For each boxed future that holds an `Arc<T>`, rustc visits every type inside `T` to prove `Send`. With this type, it
/// does so once, in [`OpaqueArc::new`]. Each access costs one indirect call.
pub struct OpaqueArc<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> OpaqueArc<T> {
    pub fn new(value: T) -> Self {
        OpaqueArc(Arc::new(value))
    }
}

impl<T: Send + Sync + 'static> From<Arc<T>> for OpaqueArc<T> {
    fn from(shared: Arc<T>) -> Self {
        OpaqueArc(shared)
    }
}

impl<T> Clone for OpaqueArc<T> {
    fn clone(&self) -> Self {
        OpaqueArc(Arc::clone(&self.0))
    }
}

impl<T> Deref for OpaqueArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
