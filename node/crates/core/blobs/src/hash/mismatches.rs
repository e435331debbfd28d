//! Tells corrupt storage from bytes that changed on their way, in a bucket's response or in the page cache.

/// After this many wrong reads, the data counts as corrupt even if no two were alike.
const READS_MAX: usize = 5;

/// The hashes of the wrong results that reads of the same data have returned.
#[derive(Default)]
pub(crate) struct Mismatches(Vec<[u8; 32]>);

impl Mismatches {
    /// Records a wrong result. Returns true if the stored data is corrupt, and false if it should be read again.
    pub(crate) fn confirms_corruption(&mut self, hash: [u8; 32]) -> bool {
        let is_repeated = self.0.contains(&hash);
        self.0.push(hash);
        is_repeated || self.0.len() >= READS_MAX
    }
}
