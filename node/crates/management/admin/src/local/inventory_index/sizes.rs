//! Measures sets of repositories. A blob counts once, and is shared if a visible repository outside the set has it.

use domain::Digest;
use proto::admin::ContentSize;

use super::index::{Index, Repository};
use crate::Visibility;

pub(crate) fn content_size(bytes: u64, shared_bytes: u64) -> ContentSize {
    ContentSize { bytes, shared_bytes, exclusive_bytes: bytes - shared_bytes }
}

pub(crate) struct Sizer<'a> {
    index: &'a Index,
    /// For each blob, the visible repositories that have it. `None` if all repositories are visible.
    visible_counts: Option<Vec<u32>>,
    /// For each blob, the repositories of the current set that have it. All zero between measurements.
    set_counts: Vec<u32>,
    set_slots: Vec<u32>,
}

impl<'a> Sizer<'a> {
    pub(crate) fn new(index: &'a Index, visibility: &Visibility) -> Self {
        let visible_counts = (!visibility.is_all()).then(|| {
            let mut counts = vec![0; index.blobs.slot_count()];
            let entries = index.repositories(visibility, "").flat_map(|(_, repository)| repository.blob_entries.iter());
            entries.for_each(|entry| counts[entry.slot as usize] += 1);
            counts
        });
        Sizer { index, visible_counts, set_counts: Vec::new(), set_slots: Vec::new() }
    }

    fn repository_count(&self, slot: u32) -> u32 {
        self.visible_counts.as_ref().map_or(self.index.blobs.get(slot).repositories, |counts| counts[slot as usize])
    }

    pub(crate) fn is_in_several_repositories(&self, blob: &Digest) -> bool {
        self.index.blobs.slot(blob).is_some_and(|slot| self.repository_count(slot) > 1)
    }

    /// Returns the size of the set, and the sum of its repositories' sizes.
    pub(crate) fn measure(&mut self, set: impl IntoIterator<Item = &'a Repository>) -> (ContentSize, u64) {
        self.set_counts.resize(self.index.blobs.slot_count(), 0);
        let mut bytes = 0;
        for repository in set {
            // Each repository stores its own copy of a manifest.
            bytes += repository.manifests.iter().map(|manifest| manifest.bytes).sum::<u64>();
            for entry in repository.blob_entries.iter() {
                self.set_counts[entry.slot as usize] += 1;
                if self.set_counts[entry.slot as usize] == 1 {
                    self.set_slots.push(entry.slot);
                }
            }
        }
        let (mut shared_bytes, mut sum) = (0, bytes);
        while let Some(slot) = self.set_slots.pop() {
            let (size, in_set) =
                (self.index.blobs.get(slot).bytes, std::mem::take(&mut self.set_counts[slot as usize]));
            bytes += size;
            sum += size * u64::from(in_set);
            shared_bytes += if self.repository_count(slot) > in_set { size } else { 0 };
        }
        (content_size(bytes, shared_bytes), sum)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::atomic::Ordering;

    use domain::RepositoryName;
    use proptest::prelude::*;
    use state::access::covers;
    use state::rows::BlobEntry;
    use state::view::Content;
    use state::{Command, View};

    use super::*;
    use crate::local::inventory_index::index::Selection;
    use crate::replica_scan::tests::fixture_with_blobs;

    const NAMES: &[&str] = &["a", "a-b", "a/b", "a/b/c", "a/c", "a0", "0/a"];
    const PREFIXES: &[&str] = &["", "a", "a-b", "a/b", "a/c", "0"];

    fn whole_index(view: &View) -> Index {
        let mut index = Index::read_names(view).unwrap();
        index.add_blob_entries(Index::read_blob_entries(view).unwrap());
        index
    }

    #[test]
    fn partial_index_has_the_same_sizes_and_reads_only_its_repositories() {
        let name = RepositoryName::parse("team/1").unwrap();
        // Of 30 repositories, this one has blobs 1, 31, 61 and so on. Each blob's size is its number.
        let mut fixture = fixture_with_blobs(300);
        let mut shared = [0; 32];
        shared[1] = 31;
        let to = RepositoryName::parse("other").unwrap();
        fixture.run(Command::MountBlob { from: Some(name.clone()), to, digest: Digest::Sha256(shared) });
        let size = |index: &Index| Sizer::new(index, &Visibility::all()).measure(index.repository(&name)).0;
        let (view, rows_read) = fixture.counting_view();
        let partial = Index::partial(&view, &Selection { listed: Vec::new(), loaded: vec![name.clone()] }).unwrap();
        assert!(rows_read.load(Ordering::Relaxed) < 40, "{rows_read:?} rows");
        assert_eq!(size(&partial), content_size(1_360, 31));
        assert_eq!(size(&whole_index(&view)), size(&partial));
    }

    proptest! {
        #[test]
        fn sizes_depend_only_on_the_current_visible_entries(
            changes in prop::collection::vec((prop::sample::select(NAMES), 0_u8..6, any::<bool>()), 0..80),
            granted in prop::sample::subsequence(PREFIXES, 0..3),
        ) {
            let (mut index, mut entries) = (Index::default(), BTreeSet::new());
            for (name, blob, present) in changes {
                let (repository, digest) = (RepositoryName::parse(name).unwrap(), Digest::Sha256([blob; 32]));
                let entry = BlobEntry { present, references: 1, unreferenced_since_ms: None };
                index.set(&repository, Content::BlobEntry(digest, Some(entry)));
                index.set(&repository, Content::Repository { exists: true });
                index.blobs.set_size(&digest, 1 << blob);
                if present { entries.insert((name, blob)) } else { entries.remove(&(name, blob)) };
            }
            entries.retain(|(name, _)| granted.iter().any(|prefix| covers(prefix, name)));
            let visibility = Visibility::under(&granted.into_iter().map(str::to_owned).collect());
            let mut sizer = Sizer::new(&index, &visibility);
            for prefix in PREFIXES {
                // Each blob's size is a different bit, so a size is also a set of blobs.
                let sizes = |is_inside| {
                    entries.iter().filter(move |entry| covers(prefix, entry.0) == is_inside).map(|entry| 1_u64 << entry.1)
                };
                let [inside, outside] = [true, false].map(|side| sizes(side).fold(0, |set, blob| set | blob));
                let measured = sizer.measure(index.repositories(&visibility, prefix).map(|(_, entry)| entry));
                prop_assert_eq!(measured, (content_size(inside, inside & outside), sizes(true).sum::<u64>()));
            }
        }
    }
}
