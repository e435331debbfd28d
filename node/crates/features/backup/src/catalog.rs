//! Finds the backups at a destination, with their lists, marks and pins.

use std::collections::{HashMap, HashSet};
use std::io;

use backup_format::layout::{self, COMPLETE_SUFFIX, Checksum, FOLDERS, LISTS, ListName, PARTIAL_SUFFIX, PIN_SUFFIX};
use backup_format::list::BlobList;
use backup_format::name::{BackupName, Series};
use itertools::Itertools as _;

use crate::destination::{Destination, reason};
use crate::storage::{Listing, Object};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBackup {
    /// The path of its metadata in the destination.
    pub file: String,
    pub bytes: u64,
    /// The name that it was written under. `None` if it was renamed, and has no list that tells.
    pub name: Option<BackupName>,
    pub(crate) list: Option<ListName>,
    pub(crate) is_complete: bool,
}

impl StoredBackup {
    /// True once all its blobs have been stored.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// False for a backup of only the metadata.
    pub fn has_blobs(&self) -> bool {
        self.list.is_some()
    }
}

/// What is known of one list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListState {
    /// By the destination's clock. `None` if only its mark or a pin exists.
    pub(crate) written_ms: Option<u64>,
    /// When its last blob was stored, by the same clock.
    pub(crate) completed_ms: Option<u64>,
    pub(crate) pins: Vec<Object>,
    /// Each with its period in milliseconds.
    pub(crate) grace_marks: Vec<(Object, u64)>,
}

impl ListState {
    pub(crate) fn is_complete(&self) -> bool {
        self.completed_ms.is_some()
    }
}

/// The names at a destination. No file has been opened for it.
pub(crate) struct Catalog {
    top: Listing,
    pub(crate) lists: HashMap<ListName, ListState>,
}

impl Catalog {
    /// The backups that have the name of a scheduled one.
    pub(crate) fn scheduled(&self) -> Vec<StoredBackup> {
        let unfinished: HashSet<BackupName> = self.unfinished().collect();
        let lists: HashMap<_, _> = self.lists.iter().map(|(list, state)| (&list.backup, (list, state))).collect();
        let stored = |object: &Object| {
            let name = BackupName::parse(&object.name).filter(|name| !unfinished.contains(name))?;
            let list = lists.get(&name).copied();
            Some(stored_backup(object, Some(name), list))
        };
        self.top.objects.iter().filter_map(stored).collect()
    }

    pub(crate) fn object(&self, file: &str) -> Option<&Object> {
        self.top.objects.iter().find(|object| object.name == file)
    }

    /// The backups that an earlier release is writing, or has abandoned.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = BackupName> {
        self.top.objects.iter().filter_map(|object| BackupName::parse(object.name.strip_suffix(PARTIAL_SUFFIX)?))
    }

    /// Several backups of an idle cluster can have the same metadata.
    pub(crate) fn lists_of(&self, checksum: Checksum) -> impl Iterator<Item = (&ListName, &ListState)> {
        self.lists.iter().filter(move |(list, _)| list.checksum == checksum)
    }

    /// The time of the writer's newest backup by the destination's clock, which has therefore reached at least that.
    pub(crate) fn clock_ms(&self, writer: &Series) -> u64 {
        let named = self.top.objects.iter().filter_map(|object| Some((BackupName::parse(&object.name)?, object)));
        let own = named.filter(|(name, _)| name.series == *writer);
        own.max_by_key(|(name, _)| name.sequence).map_or(0, |(_, object)| object.modified_ms)
    }
}

fn stored_backup(object: &Object, name: Option<BackupName>, list: Option<(&ListName, &ListState)>) -> StoredBackup {
    StoredBackup {
        file: object.name.clone(),
        bytes: object.bytes,
        name,
        list: list.map(|(list, _)| list.clone()),
        is_complete: list.is_some_and(|(_, state)| state.is_complete()),
    }
}

/// True if the name alone makes a file a backup, whatever it contains.
pub(crate) fn is_named_like_backup(file: &str) -> bool {
    file.contains(".backup")
}

impl Destination {
    /// Reads the lists first. Each is written after its metadata, so one whose file is absent has lost it.
    pub(crate) fn catalog(&self) -> io::Result<Catalog> {
        let mut lists: HashMap<ListName, ListState> = HashMap::new();
        for object in self.storage.list(LISTS)?.objects {
            let Some((list, suffix)) = ListName::split(&object.name) else { continue };
            match suffix {
                "" => lists.entry(list).or_default().written_ms = Some(object.modified_ms),
                COMPLETE_SUFFIX => lists.entry(list).or_default().completed_ms = Some(object.modified_ms),
                _ if suffix.ends_with(PIN_SUFFIX) => lists.entry(list).or_default().pins.push(object),
                _ => {
                    if let Some(grace_ms) = layout::parse_grace(suffix) {
                        lists.entry(list).or_default().grace_marks.push((object, grace_ms));
                    }
                }
            }
        }
        Ok(Catalog { top: self.storage.list("")?, lists })
    }

    /// The files that may be renamed backups: those at the top, and those in its folders that are named like one.
    pub(crate) fn other_files(&self, catalog: &Catalog) -> io::Result<Vec<Object>> {
        let is_scheduled = |name: &str| BackupName::parse(name.strip_suffix(PARTIAL_SUFFIX).unwrap_or(name)).is_some();
        let mut files = catalog.top.objects.iter().filter(|object| !is_scheduled(&object.name)).cloned().collect_vec();
        for folder in &catalog.top.folders {
            if FOLDERS.contains(&folder.as_str()) || folder == "lost+found" {
                continue;
            }
            let unreadable = |error| io::Error::other(format!("{folder}: {}", reason(&error)));
            let listing = self.storage.list(folder).map_err(unreadable)?;
            // That is another destination, with blobs of its own.
            if listing.folders.iter().any(|inner| inner == LISTS) {
                continue;
            }
            let backups = listing.objects.into_iter().filter(|object| is_named_like_backup(&object.name));
            files.extend(backups.map(|object| Object { name: format!("{folder}/{}", object.name), ..object }));
        }
        Ok(files)
    }

    /// All backups, oldest first. Those without a name come before the others.
    pub fn backups(&self) -> io::Result<Vec<StoredBackup>> {
        let catalog = self.catalog()?;
        let mut backups = catalog.scheduled();
        let in_use: HashSet<ListName> = backups.iter().filter_map(|backup| backup.list.clone()).collect();
        // A foreign file or folder that cannot be read must not prevent a restore.
        for object in self.other_files(&catalog).unwrap_or_default() {
            let Object { name: file, bytes, .. } = &object;
            if !is_named_like_backup(file) && !self.starts_like_backup(file, *bytes).unwrap_or(false) {
                continue;
            }
            let checksum = self.read_checksum(file, *bytes).ok();
            let lists = checksum.into_iter().flat_map(|(checksum, _)| catalog.lists_of(checksum));
            let list =
                lists.max_by_key(|(list, state)| (!in_use.contains(*list), state.is_complete(), state.written_ms));
            backups.push(stored_backup(&object, list.map(|(list, _)| list.backup.clone()), list));
        }
        Ok(oldest_first(backups))
    }

    /// Copies the metadata. Fails with `InvalidData`, after all of it has been written, if it is truncated or corrupt.
    pub fn copy_to(&self, backup: &StoredBackup, output: &mut dyn io::Write) -> io::Result<()> {
        self.read_snapshot(&backup.file, backup.bytes, output).map(drop)
    }

    /// `None` for a backup of only the metadata.
    pub fn blob_list(&self, backup: &StoredBackup) -> io::Result<Option<BlobList>> {
        backup.list.as_ref().map(|list| self.read_list(list)).transpose()
    }
}

/// Orders by incarnation first, because a lost machine may have returned and taken more backups. Clocks only decide
/// between the backups of different members.
fn oldest_first(mut backups: Vec<StoredBackup>) -> Vec<StoredBackup> {
    backups
        .sort_by_key(|backup| std::cmp::Reverse(backup.name.as_ref().map(|name| (name.sequence, name.unix_seconds))));
    // No backup is later than its successor, whatever the clock said.
    let mut successors: HashMap<Series, u64> = HashMap::new();
    let mut with_key = |backup: StoredBackup| {
        let key = backup.name.as_ref().map(|name| {
            let time = successors.entry(name.series.clone()).or_insert(u64::MAX);
            *time = name.unix_seconds.min(*time);
            (name.series.incarnation, *time, name.sequence)
        });
        ((key, backup.file.clone()), backup)
    };
    let keyed = backups.into_iter().map(&mut with_key).collect_vec();
    keyed.into_iter().sorted_by(|first, second| first.0.cmp(&second.0)).map(|(_, backup)| backup).collect()
}

/// The candidates for a restore among the result of [`Destination::backups`].
pub fn newest_first(backups: &[StoredBackup]) -> Result<Vec<&StoredBackup>, &'static str> {
    if !backups.iter().filter_map(|backup| backup.name.as_ref()).map(|name| name.series.cluster).all_equal() {
        return Err("it holds backups of several clusters");
    }
    let named = backups.iter().rev().filter(|backup| backup.name.is_some()).collect_vec();
    if named.is_empty() { Err("it holds no scheduled backups") } else { Ok(named) }
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, MemberName};

    use super::*;

    fn paris() -> Series {
        Series { cluster: ClusterId([1; 16]), incarnation: 1, member: MemberName::parse("paris").unwrap() }
    }

    fn object(series: Series, sequence: u64, unix_seconds: u64) -> Object {
        Object { name: BackupName { series, sequence, unix_seconds }.to_string(), bytes: 1, modified_ms: 0 }
    }

    fn newest(objects: &[Object]) -> Result<u64, &'static str> {
        let top = Listing { objects: objects.to_vec(), folders: Vec::new() };
        let backups = oldest_first(Catalog { top, lists: HashMap::new() }.scheduled());
        Ok(newest_first(&backups)?[0].name.as_ref().unwrap().sequence)
    }

    #[test]
    fn clock_jumps_do_not_change_the_order_of_backups() {
        assert_eq!(newest(&[object(paris(), 3, 10), object(paris(), 1, 9_000), object(paris(), 2, 500)]), Ok(3));
    }

    #[test]
    fn later_backup_of_a_returning_machine_is_not_the_newest() {
        assert_eq!(newest(&[object(paris(), 1, 0), object(Series { incarnation: 0, ..paris() }, 9, 500)]), Ok(1));
    }

    #[test]
    fn newest_backup_is_not_chosen_among_clusters() {
        let other = Series { cluster: ClusterId([2; 16]), ..paris() };
        assert!(newest(&[object(paris(), 1, 0), object(other, 1, 5)]).is_err());
    }

    #[test]
    fn unverified_object_does_not_count_as_a_backup() {
        let unverified = object(paris(), 2, 5);
        let marker = Object { name: format!("{}{PARTIAL_SUFFIX}", unverified.name), ..unverified.clone() };
        assert_eq!(newest(&[object(paris(), 1, 0), unverified, marker]), Ok(1));
    }
}
