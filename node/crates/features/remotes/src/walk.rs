//! Bounds a concurrent walk over the manifests of one image, and visits each of them once.
//!
//! The caller fetches a manifest, [visits](Walk::visit) all its children together, and then stores it. A manifest holds
//! its slot meanwhile. That cannot deadlock: each depth has a slot of its own, and a visit waits only for deeper ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use domain::Digest;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Levels of indexes above a manifest.
    pub depth: usize,
    /// Child manifests, and whatever else the caller [counts](Walk::count).
    pub manifests: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    #[error("its indexes are nested more than {0} levels deep")]
    Depth(usize),
    #[error("it has more than {0} child manifests and referrers")]
    Manifests(usize),
}

/// The result of a visit, for which the manifest's other parents wait.
type SharedResult<T> = Arc<OnceCell<Result<T, LimitExceeded>>>;

/// `T` is the result of a visit.
pub struct Walk<T> {
    limits: Limits,
    /// One slot for each depth, so that a large image cannot stop the others.
    own_slots: Vec<Semaphore>,
    shared_slots: Arc<Semaphore>,
    /// The key includes the depth, because waiting for a visit at a lesser depth could deadlock.
    results: Mutex<HashMap<(Digest, usize), SharedResult<T>>>,
    visits: AtomicUsize,
}

impl<T: Clone> Walk<T> {
    /// All walks of a job share `shared_slots`. Without a free one, a walk visits one manifest at a time.
    pub fn new(limits: Limits, shared_slots: Arc<Semaphore>) -> Walk<T> {
        let own_slots = (0..=limits.depth).map(|_| Semaphore::new(1)).collect();
        Walk { limits, own_slots, shared_slots, results: Mutex::default(), visits: AtomicUsize::new(0) }
    }

    /// Runs `work` for a child, unless another parent does. The children of the root have the depth 1.
    pub async fn visit<F: Future<Output = T>>(&self, child: Digest, depth: usize, work: F) -> Result<T, LimitExceeded> {
        if depth > self.limits.depth {
            return Err(LimitExceeded::Depth(self.limits.depth));
        }
        let result = self.results.lock().entry((child, depth)).or_default().clone();
        let first_visit = async {
            self.count()?;
            Ok(self.run_in_slot(depth, work).await)
        };
        result.get_or_init(|| first_visit).await.clone()
    }

    /// Runs `work` for a further root of the image, such as a referrer.
    pub async fn visit_root<F: Future>(&self, work: F) -> F::Output {
        self.run_in_slot(0, work).await
    }

    async fn run_in_slot<F: Future>(&self, depth: usize, work: F) -> F::Output {
        let _slot = tokio::select! {
            biased;
            slot = self.own_slots[depth].acquire() => slot,
            slot = self.shared_slots.acquire() => slot,
        };
        work.await
    }

    /// Counts one manifest towards the limit.
    pub fn count(&self) -> Result<(), LimitExceeded> {
        self.visits.fetch_add(1, Ordering::Relaxed);
        if self.is_exhausted() { Err(LimitExceeded::Manifests(self.limits.manifests)) } else { Ok(()) }
    }

    pub fn is_exhausted(&self) -> bool {
        self.visits.load(Ordering::Relaxed) > self.limits.manifests
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use runtime::pipeline;

    use super::*;

    type Outcome = Result<(), LimitExceeded>;

    /// `children[n]` belong to manifest `n`, and 0 is the root.
    struct Image {
        children: Vec<Vec<u8>>,
        walk: Walk<Outcome>,
        stored: Mutex<Vec<u8>>,
        fetching: AtomicUsize,
        fetching_max: AtomicUsize,
    }

    impl Image {
        fn new(children: &[&[u8]], limits: Limits, shared_slots: usize) -> Image {
            Image {
                children: children.iter().map(|children| children.to_vec()).collect(),
                walk: Walk::new(limits, Arc::new(Semaphore::new(shared_slots))),
                stored: Mutex::default(),
                fetching: AtomicUsize::new(0),
                fetching_max: AtomicUsize::new(0),
            }
        }

        fn copy(&self, number: u8, depth: usize) -> BoxFuture<'_, Outcome> {
            Box::pin(async move {
                self.fetching_max.fetch_max(self.fetching.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                self.fetching.fetch_sub(1, Ordering::Relaxed);
                let mut visits = Vec::new();
                for &child in self.children.get(usize::from(number)).into_iter().flatten() {
                    visits.push(self.copy_child(child, depth + 1));
                }
                pipeline::try_run_all(visits).await?;
                self.stored.lock().push(number);
                Ok(())
            })
        }

        async fn copy_child(&self, number: u8, depth: usize) -> Outcome {
            self.walk.visit(Digest::Sha256([number; 32]), depth, self.copy(number, depth)).await?
        }
    }

    const GENEROUS: Limits = Limits { depth: 8, manifests: 100 };
    const DIAMOND: &[&[u8]] = &[&[1, 2], &[3], &[3]];

    #[tokio::test]
    async fn children_are_stored_first_and_only_once() {
        for shared_slots in [0, 1, 8] {
            let image = Image::new(DIAMOND, GENEROUS, shared_slots);
            image.copy(0, 0).await.unwrap();
            assert!(matches!(image.stored.lock()[..], [3, 1, 2, 0] | [3, 2, 1, 0]), "{:?}", image.stored);
        }
    }

    #[tokio::test]
    async fn children_use_every_slot_and_no_more() {
        let children = Vec::from_iter(1..=20);
        for shared_slots in [0, 5] {
            let image = Image::new(&[&children], GENEROUS, shared_slots);
            image.copy(0, 0).await.unwrap();
            assert_eq!(image.fetching_max.into_inner(), shared_slots + 1);
        }
    }

    #[tokio::test]
    async fn manifest_at_two_depths_does_not_wait_for_its_own_parent() {
        let image = Image::new(&[&[1, 2], &[2]], GENEROUS, 0);
        image.copy(0, 0).await.unwrap();
        assert_eq!(image.stored.into_inner(), [2, 1, 2, 0]);
    }

    #[tokio::test]
    async fn limits_are_exact() {
        let copy = async |depth, manifests| Image::new(DIAMOND, Limits { depth, manifests }, 8).copy(0, 0).await;
        assert_eq!(copy(2, 3).await, Ok(()));
        assert_eq!(copy(1, 3).await, Err(LimitExceeded::Depth(1)));
        assert_eq!(copy(2, 2).await, Err(LimitExceeded::Manifests(2)));
    }
}
