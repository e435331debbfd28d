//! Runs blocking work, such as a scan of the state, on tokio's blocking pool.

use std::any::Any;

use futures_util::FutureExt as _;
use tokio::task::{JoinError, JoinHandle};

type AnyValue = Box<dyn Any + Send>;

/// Like tokio's function of this name: the work starts immediately, and continues if the future is dropped. It hides
/// the types from tokio, which would otherwise compile its task machinery for each caller.
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>> + Unpin + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    spawn_boxed(Box::new(move || Box::new(work()))).map(downcast)
}

fn spawn_boxed(work: Box<dyn FnOnce() -> AnyValue + Send>) -> JoinHandle<AnyValue> {
    tokio::task::spawn_blocking(work)
}

fn downcast<T: 'static>(result: Result<AnyValue, JoinError>) -> Result<T, JoinError> {
    Ok(*result?.downcast().expect("the work returns a `T`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn returns_the_result_or_the_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        assert!(spawn_blocking::<(), _>(|| panic!("expected")).await.unwrap_err().is_panic());
    }
}
