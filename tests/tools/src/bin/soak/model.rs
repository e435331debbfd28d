//! The values that a read of one tag may return. The tag has one writer. Does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use tests::image::Image;
use tokio::time::Instant;

/// A write with an unknown outcome can take effect this long after it was sent. A fault holds it for up to 20 s, a node
/// works on it for 19 s, and its proposal expires after two minutes.
const LATE_WRITE_MAX: Duration = Duration::from_secs(180);
/// Replaced values are kept for the reads that are still running.
const READ_DURATION_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Applied,
    NotApplied,
    Unknown,
}

struct Write {
    /// `None` for a deletion.
    image: Option<Image>,
    began: Instant,
    /// The write cannot take effect after this.
    settled: Instant,
    /// Reads that begin after this cannot return the value.
    replaced: Option<Instant>,
}

impl Write {
    fn digest(&self) -> Option<&str> {
        self.image.as_ref().map(|image| image.manifest.digest.as_str())
    }
}

pub(crate) struct TagModel {
    /// The age from which retention may delete the tag.
    lifetime: Option<Duration>,
    /// How long readers may still get a value that was replaced.
    lag: Duration,
    writes: Vec<Write>,
    /// Every digest that was ever written.
    pub(crate) written: BTreeSet<String>,
}

impl TagModel {
    /// A tag that does not exist yet.
    pub(crate) fn new(lifetime: Option<Duration>, lag: Duration, now: Instant) -> TagModel {
        let absent = Write { image: None, began: now, settled: now, replaced: None };
        TagModel { lifetime, lag, writes: vec![absent], written: BTreeSet::new() }
    }

    /// Call this before a write is sent. `None` deletes the tag.
    pub(crate) fn begin(&mut self, image: Option<&Image>, now: Instant) {
        self.writes.retain(|write| write.replaced.is_none_or(|replaced| now < replaced + READ_DURATION_MAX));
        if let Some(image) = image {
            self.written.insert(image.manifest.digest.clone());
        }
        self.writes.push(Write { image: image.cloned(), began: now, settled: now + LATE_WRITE_MAX, replaced: None });
    }

    /// Records the outcome of the write that began last.
    pub(crate) fn finish(&mut self, outcome: Outcome, now: Instant) {
        let mut last = self.writes.pop().expect("a write has begun");
        match outcome {
            Outcome::NotApplied => return,
            Outcome::Unknown => {}
            Outcome::Applied => {
                last.settled = now;
                for earlier in self.writes.iter_mut().filter(|earlier| earlier.settled <= last.began) {
                    earlier.replaced = earlier.replaced.or(Some(now + self.lag));
                }
            }
        }
        self.writes.push(last);
    }

    /// Newest first.
    fn visible(&self, read_began: Instant) -> impl Iterator<Item = &Write> {
        self.writes.iter().rev().filter(move |write| write.replaced.is_none_or(|replaced| read_began <= replaced))
    }

    /// True if a read that ends now may return this digest. `None` stands for a 404.
    pub(crate) fn allows(&self, digest: Option<&str>, read_began: Instant, now: Instant) -> bool {
        let may_have_expired = |write: &Write| self.lifetime.is_some_and(|lifetime| write.began + lifetime <= now);
        self.visible(read_began).any(|write| write.digest() == digest || (digest.is_none() && may_have_expired(write)))
    }

    /// Describes the values that a read may return.
    pub(crate) fn describe(&self, read_began: Instant) -> String {
        let describe = |write: &Write| {
            let age = read_began.saturating_duration_since(write.began);
            format!("{} (sent {age:.1?} before the read)", write.digest().unwrap_or("404"))
        };
        self.visible(read_began).map(describe).collect::<Vec<_>>().join(" or ")
    }

    /// The image with this digest, if the tag pointed to it recently.
    pub(crate) fn image(&self, digest: &str) -> Option<Image> {
        self.writes.iter().find(|write| write.digest() == Some(digest))?.image.clone()
    }

    /// The image of the last write, unless another write may still replace it.
    pub(crate) fn certain_image(&self) -> Option<Image> {
        let mut current = self.writes.iter().filter(|write| write.replaced.is_none());
        let first = current.next()?;
        if current.next().is_some() { None } else { first.image.clone() }
    }
}

#[cfg(test)]
mod unit_tests {
    use super::{Duration, Image, Instant, Outcome, TagModel};

    /// Times are in seconds, and images are named by their seeds.
    struct Fixture {
        model: TagModel,
        start: Instant,
    }

    impl Fixture {
        fn new(lifetime: Option<u64>, lag: u64) -> Fixture {
            let start = Instant::now();
            Fixture { model: TagModel::new(lifetime.map(Duration::from_secs), Duration::from_secs(lag), start), start }
        }

        fn at(&self, second: u64) -> Instant {
            self.start + Duration::from_secs(second)
        }

        /// A write takes one second.
        fn write(&mut self, seed: Option<u64>, second: u64, outcome: Outcome) {
            let began = self.at(second);
            self.model.begin(seed.map(|seed| Image::new(seed, &[])).as_ref(), began);
            self.model.finish(outcome, began + Duration::from_secs(1));
        }

        fn allowed(&self, began: u64, ended: u64) -> Vec<Option<u64>> {
            let is_allowed = |seed: &Option<u64>| {
                let digest = seed.map(|seed| Image::new(seed, &[]).manifest.digest);
                self.model.allows(digest.as_deref(), self.at(began), self.at(ended))
            };
            [None, Some(1), Some(2), Some(3)].into_iter().filter(is_allowed).collect()
        }
    }

    #[test]
    fn only_a_concurrent_read_may_miss_an_acknowledged_write() {
        let mut tag = Fixture::new(None, 0);
        tag.write(Some(1), 0, Outcome::Applied);
        tag.write(Some(2), 10, Outcome::Applied);
        assert_eq!(tag.allowed(10, 12), [Some(1), Some(2)]);
        assert_eq!(tag.allowed(12, 13), [Some(2)]);
        tag.write(None, 20, Outcome::Applied);
        assert_eq!(tag.allowed(22, 23), [None]);
    }

    #[test]
    fn refused_write_has_no_effect() {
        let mut tag = Fixture::new(None, 0);
        tag.write(Some(1), 0, Outcome::Applied);
        tag.write(Some(2), 10, Outcome::NotApplied);
        assert_eq!(tag.allowed(12, 13), [Some(1)]);
        assert!(tag.model.certain_image().is_some());
    }

    #[test]
    fn write_with_unknown_outcome_can_overtake_later_writes_until_it_expires() {
        let mut tag = Fixture::new(None, 0);
        tag.write(Some(1), 0, Outcome::Unknown);
        assert_eq!(tag.allowed(5, 6), [None, Some(1)]);
        tag.write(Some(2), 10, Outcome::Applied);
        assert_eq!(tag.allowed(500, 501), [Some(1), Some(2)]);
        assert!(tag.model.certain_image().is_none());
        tag.write(Some(3), 600, Outcome::Applied);
        assert_eq!(tag.allowed(602, 603), [Some(3)]);
    }

    #[test]
    fn retention_may_delete_a_tag_only_after_its_lifetime() {
        let mut tag = Fixture::new(Some(20), 0);
        tag.write(Some(1), 0, Outcome::Applied);
        assert_eq!(tag.allowed(18, 19), [Some(1)]);
        assert_eq!(tag.allowed(19, 20), [None, Some(1)]);
        tag.write(Some(2), 30, Outcome::Applied);
        assert_eq!(tag.allowed(32, 33), [Some(2)]);
    }

    #[test]
    fn cache_may_return_a_replaced_value_only_within_its_lag() {
        let mut tag = Fixture::new(None, 30);
        tag.write(Some(1), 0, Outcome::Applied);
        tag.write(Some(2), 100, Outcome::Applied);
        assert_eq!(tag.allowed(130, 131), [Some(1), Some(2)]);
        assert_eq!(tag.allowed(132, 133), [Some(2)]);
    }
}
