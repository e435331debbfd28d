//! A client that moves one tag to new images, and clients that read the tag wherever `/readyz` passes.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::try_join_all;
use http::Method;
use tests::client::HttpRequest;
use tests::image::Image;
use tokio::time::{sleep, timeout};

use super::table::ORIGIN;
use crate::regions::Regions;

pub(super) const REPOSITORY: &str = "app";
const TAG: &str = "latest";
pub(super) const PULLS: &str = "/readyz";
pub(super) const PUSHES: &str = "/readyz?for=push";
/// Load balancers allow about this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const READ_INTERVAL: Duration = Duration::from_millis(50);
const PUSH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Clients<'a> {
    regions: &'a Regions,
    /// Every image that was sent to the tag, in order.
    attempted: RefCell<Vec<Image>>,
    /// The position of the newest one whose push was acknowledged.
    acknowledged: Cell<usize>,
}

impl<'a> Clients<'a> {
    pub(super) fn new(regions: &'a Regions) -> Self {
        Clients { regions, attempted: RefCell::default(), acknowledged: Cell::new(0) }
    }

    pub(super) async fn passes(&self, member: usize, probe: &str) -> bool {
        let registry = self.regions.registry(member);
        let response = timeout(PROBE_TIMEOUT, registry.send(HttpRequest::new(Method::GET, probe))).await;
        matches!(response, Ok(Ok(response)) if response.status.is_success())
    }

    /// Pushes a new image to the tag, without retries.
    pub(super) async fn move_tag(&self) -> Result<Image, String> {
        let position = self.attempted.borrow().len();
        let image = Image::new(position as u64, &[5000]);
        self.attempted.borrow_mut().push(image.clone());
        let pushed = self.regions.registry(ORIGIN).push_image(REPOSITORY, TAG, &image).await;
        pushed.map_err(|error| format!("{error:?}"))?;
        self.acknowledged.set(position);
        Ok(image)
    }

    /// Returns only if a ready node answers from the past.
    pub(super) async fn keep_checking(&self) -> Result<(), String> {
        let write = async {
            loop {
                // Other checks decide whether pushes work.
                drop(self.move_tag().await);
                sleep(PUSH_INTERVAL).await;
            }
        };
        let reads = try_join_all((0..self.regions.testbed.members.len()).map(|member| self.keep_reading(member)));
        tokio::select! {
            () = write => Ok(()),
            result = reads => result.map(drop),
        }
    }

    async fn keep_reading(&self, member: usize) -> Result<(), String> {
        loop {
            sleep(READ_INTERVAL).await;
            let oldest_allowed = self.acknowledged.get();
            if !self.passes(member, PULLS).await {
                continue;
            }
            let Ok(response) = self.regions.registry(member).manifest(REPOSITORY, TAG).await else { continue };
            let is_served = |image: &Image| image.manifest.body == response.body;
            let is_current = self.attempted.borrow()[oldest_allowed..].iter().any(is_served);
            // A node may have become unready during the request.
            if !is_current && self.passes(member, PULLS).await {
                let name = self.regions.member(member).name;
                let served = self.attempted.borrow().iter().position(is_served);
                return Err(format!("{name} is ready, but serves image {served:?} after {oldest_allowed} was pushed"));
            }
        }
    }
}
