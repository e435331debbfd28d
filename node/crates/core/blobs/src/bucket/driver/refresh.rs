//! Refreshes temporary credentials in the background, so that requests do not wait for a credential service.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use object_store::{CredentialProvider, Result};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::{TaskKind, Tasks};

use crate::bucket::errors::detail;

/// `object_store` hides the expiry of a credential, but replaces it at least four minutes earlier.
const REUSE_MAX: Duration = Duration::from_secs(210);
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

struct CredentialCache<T> {
    source: Provider<T>,
    /// The credential that the source returned last, and when.
    last: Mutex<Option<(Arc<T>, Instant)>>,
}

#[derive(derive_more::Debug)]
#[debug("BackgroundRefresh")]
struct BackgroundRefresh<T> {
    cache: Arc<CredentialCache<T>>,
    refreshing: Arc<tokio::sync::Mutex<()>>,
    tasks: Tasks,
}

pub(super) fn in_background<T: Send + Sync + 'static>(source: &Provider<T>) -> Provider<T> {
    let cache = Arc::new(CredentialCache { source: Arc::clone(source), last: Mutex::new(None) });
    Arc::new(BackgroundRefresh { cache, refreshing: Arc::default(), tasks: Tasks::new() })
}

impl<T: Send + Sync + 'static> CredentialCache<T> {
    fn valid(&self) -> Option<Arc<T>> {
        self.last.lock().clone().filter(|(_, time)| time.elapsed() < REUSE_MAX).map(|(credential, _)| credential)
    }

    async fn fetch(&self) -> Result<Arc<T>> {
        let credential = self.source.get_credential().await?;
        *self.last.lock() = Some((Arc::clone(&credential), clock::now()));
        Ok(credential)
    }
}

impl<T: Send + Sync + 'static> BackgroundRefresh<T> {
    /// Spawns a task only if the source does not answer from its own cache.
    fn start_refresh(&self) {
        let Ok(guard) = Arc::clone(&self.refreshing).try_lock_owned() else { return };
        let cache = Arc::clone(&self.cache);
        let mut refresh = Box::pin(async move {
            if let Err(error) = cache.fetch().await {
                tracing::warn!(
                    code = "bucket_credentials_refresh_failed",
                    error = detail(&error),
                    "cannot refresh the bucket's credentials; using the previous ones, and will retry"
                );
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            drop(guard);
        });
        if refresh.as_mut().now_or_never().is_none() {
            drop(self.tasks.spawn(TaskKind::Transfer, "refresh bucket credentials", refresh));
        }
    }
}

impl<T: Send + Sync + 'static> CredentialProvider for BackgroundRefresh<T> {
    type Credential = T;

    fn get_credential<'keys, 'future>(&'keys self) -> BoxFuture<'future, Result<Arc<T>>>
    where
        'keys: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let Some(previous) = self.cache.valid() else { return self.cache.fetch().await };
            self.start_refresh();
            Ok(self.cache.valid().unwrap_or(previous))
        })
    }
}
