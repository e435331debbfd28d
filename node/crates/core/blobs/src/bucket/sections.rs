//! Finds the other stores in a shared bucket.

use std::io;
use std::time::Duration;

use domain::{ClusterId, Incarnation, MemberId, NodeId};
use futures_util::TryStreamExt as _;
use object_store::ObjectStore as _;

use super::ownership::read_marker;
use super::{Bucket, to_io_error, watermark};
use crate::disk::{StoreMarker, Watermark};
use crate::model::{BucketSection, SectionContents};

/// A node reads its watermark every two seconds, and confirms its claim with the leader before it answers.
const ANSWER_POLLS: usize = 8;
const ANSWER_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Bucket {
    fn other_sections(&self) -> io::Result<Vec<(Bucket, StoreMarker)>> {
        self.require_ownership()?;
        let parent = self.keys.for_section(BucketSection::Top).sections_prefix();
        let listed = self.wait(self.objects.list_with_delimiter(Some(&parent))).map_err(to_io_error)?;
        let members = listed.common_prefixes.iter().filter_map(|path| path.filename()?.parse().ok().map(MemberId));
        let mut others = Vec::new();
        for section in members.map(BucketSection::Member).chain([BucketSection::Top]) {
            let section = self.for_section(section);
            if section.keys.root() != self.keys.root() {
                others.extend(read_marker(&section)?.map(|marker| (section, marker)));
            }
        }
        Ok(others)
    }

    /// Enters an unknown host in each watermark of `cluster`. A running node answers by writing its own again.
    pub(crate) fn find_user(&self, cluster: ClusterId) -> io::Result<Option<NodeId>> {
        if read_marker(self)?.is_none_or(|marker| marker.cluster != cluster) {
            return Ok(None);
        }
        let host = u64::from_le_bytes(runtime::random::bytes());
        let others = self.other_sections()?.into_iter().map(|(section, _)| section);
        let mut challenged = Vec::new();
        for section in others.chain([self.clone()]) {
            // No process has written a watermark without a node.
            if let Some(found) = watermark::read(&section)?.filter(|found| found.node != NodeId::default()) {
                watermark::write(&section, Watermark { host, ..found })?;
                challenged.push((section, found));
            }
        }
        for _ in (0..ANSWER_POLLS).filter(|_| !challenged.is_empty()) {
            std::thread::sleep(ANSWER_POLL_INTERVAL);
            for (section, before) in &challenged {
                if let Some(answer) = watermark::read(section)?.filter(|found| found.host != host && found != before) {
                    return Ok(Some(answer.node));
                }
            }
        }
        Ok(None)
    }

    /// See [`crate::Handle::supersede_other_sections`].
    pub(crate) fn supersede_other_sections(&self, incarnation: Incarnation) -> io::Result<()> {
        for (section, _) in self.other_sections()? {
            if watermark::read(&section)?.is_none_or(|found| found.incarnation < incarnation) {
                watermark::write(&section, Watermark { incarnation, ..Watermark::default() })?;
            }
        }
        Ok(())
    }

    /// See [`crate::Handle::occupied_sections`].
    pub(crate) fn occupied_sections(&self) -> io::Result<Vec<SectionContents>> {
        let mut occupied = Vec::new();
        for (section, marker) in self.other_sections()? {
            let mut directories = Vec::new();
            for directory in ["data", "large"].map(|name| section.keys.key(name)) {
                let first = self.wait(self.objects.list(Some(&directory)).try_next()).map_err(to_io_error)?;
                directories.extend(first.map(|_| format!("{directory}/")));
            }
            // A section's marker goes last, so that an interrupted deletion is still reported. The top-level marker
            // identifies the bucket, and stays.
            directories.extend(marker.bucket.map(|_| format!("{}/", section.keys.root())));
            if let Some(creator) = marker.member.filter(|_| !directories.is_empty()) {
                occupied.push(SectionContents { store: marker.store, creator, directories });
            }
        }
        Ok(occupied)
    }
}
