//! Simulated disks. A crash preserves all synced data and a random subset of the unsynced sectors.
//!
//! Only database files are simulated. A node's small files are real files on tmpfs. Each database's path holds a
//! placeholder file with the index of the simulated file, so the node can rename, link and delete it as usual.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kv::database::simulated::Storage;

use crate::rng::SeededRng;
use crate::trace::Trace;

const PAGE: usize = 4096;
/// The unit of atomic writes.
const SECTOR: usize = 512;
const PLACEHOLDER_PREFIX: &str = "a ledger of the simulation: ";

type Page = Arc<[u8; PAGE]>;

/// The bytes of a file. Cheap to clone.
#[derive(Clone, Default)]
struct FileImage {
    length: u64,
    pages: Vec<Page>,
}

impl FileImage {
    fn set_length(&mut self, length: u64) {
        let pages = usize::try_from(length).expect("length fits in usize").div_ceil(PAGE);
        if self.pages.len() != pages {
            let zeros: Page = Arc::new([0; PAGE]);
            self.pages.resize(pages, zeros);
        }
        self.length = length;
    }

    /// Splits a byte range by page. Yields the page index, the offset in the page and the length.
    fn split_by_page(offset: u64, length: usize) -> impl Iterator<Item = (usize, usize, usize)> {
        let offset = usize::try_from(offset).expect("offset fits in usize");
        let mut at = offset;
        std::iter::from_fn(move || {
            let left = offset + length - at;
            let part = (at / PAGE, at % PAGE, left.min(PAGE - at % PAGE));
            at += part.2;
            (left > 0).then_some(part)
        })
    }
}

/// A file's contents, both as the process sees them and as they are on disk.
#[derive(Default)]
struct File {
    drive: usize,
    visible: FileImage,
    durable: FileImage,
    /// For each page, a bitmap of the sectors written since the last sync.
    unsynced: BTreeMap<usize, u8>,
}

impl File {
    /// Persists the file length and each unsynced sector for which `should_persist` returns true.
    fn persist(&mut self, mut should_persist: impl FnMut() -> bool) {
        if self.durable.length != self.visible.length && should_persist() {
            self.durable.set_length(self.visible.length);
        }
        for (page, sectors) in std::mem::take(&mut self.unsynced) {
            if page >= self.durable.pages.len() || page >= self.visible.pages.len() {
                continue;
            }
            for sector in (0..PAGE / SECTOR).filter(|sector| sectors & (1 << sector) != 0) {
                if should_persist() {
                    let bytes = sector * SECTOR..(sector + 1) * SECTOR;
                    let new = &self.visible.pages[page][bytes.clone()];
                    Arc::make_mut(&mut self.durable.pages[page])[bytes].copy_from_slice(new);
                }
            }
        }
    }
}

/// The durable contents of a directory, sorted by name.
#[derive(Clone)]
pub struct DirectoryImage(Vec<(OsString, Item)>);

#[derive(Clone)]
enum Item {
    Folder(DirectoryImage),
    File(Vec<u8>),
    Database(FileImage),
}

/// A drive's failure mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Healthy,
    /// Every sync fails after persisting a random subset of the sectors.
    FailsSyncs,
    PoweredOff,
}

struct Drive {
    folder: PathBuf,
    health: Health,
    /// After a power loss, the drive that holds the surviving data.
    successor: Option<usize>,
    /// Writes and syncs remaining until a scheduled power loss.
    steps_left: Option<u64>,
}

/// Called with the index of a drive that lost power.
pub type PowerLossCallback = Arc<dyn Fn(usize) + Send + Sync>;

/// All drives. Cheap to clone.
#[derive(Clone)]
pub struct Disks {
    state: Arc<Mutex<State>>,
    rng: SeededRng,
    trace: Trace,
    on_power_loss: PowerLossCallback,
}

#[derive(Default)]
struct State {
    drives: Vec<Drive>,
    files: Vec<File>,
}

fn power_loss_error() -> io::Error {
    io::Error::other("the disk has lost power")
}

impl Disks {
    pub fn new(rng: SeededRng, trace: Trace, on_power_loss: PowerLossCallback) -> Self {
        Disks { state: Arc::default(), rng, trace, on_power_loss }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a drive mounted at `folder`. Returns its index.
    pub fn mount(&self, folder: PathBuf) -> usize {
        let mut state = self.state();
        state.drives.push(Drive { folder, health: Health::Healthy, successor: None, steps_left: None });
        state.drives.len() - 1
    }

    /// Adds a drive in a sibling directory of `drive`. Returns its index and path.
    pub fn mount_beside(&self, drive: usize) -> (usize, PathBuf) {
        let folder = {
            let state = self.state();
            state.drives[drive].folder.with_file_name(state.drives.len().to_string())
        };
        (self.mount(folder.clone()), folder)
    }

    /// Has no effect on a drive that has lost power.
    pub fn set_health(&self, drive: usize, health: Health) {
        let current = &mut self.state().drives[drive].health;
        if *current != Health::PoweredOff {
            *current = health;
        }
    }

    /// Clears sync faults and cancels a scheduled power loss.
    pub fn heal(&self, drive: usize) {
        let mut state = self.state();
        let Drive { health, steps_left, .. } = &mut state.drives[drive];
        *steps_left = None;
        if *health != Health::PoweredOff {
            *health = Health::Healthy;
        }
    }

    /// Schedules a power loss after `steps` more writes and syncs.
    pub fn fail_after(&self, drive: usize, steps: u64) {
        self.state().drives[drive].steps_left = Some(steps);
    }

    /// Opens or creates a simulated database file.
    pub fn open(&self, path: &Path) -> io::Result<Arc<dyn Storage>> {
        let placeholder = fs::read_to_string(path).ok();
        let mut state = self.state();
        let drive = state.drives.iter().rposition(|drive| path.starts_with(&drive.folder));
        let drive = drive.ok_or_else(|| io::Error::other(format!("{} is not on a simulated drive", path.display())))?;
        if state.drives[drive].health == Health::PoweredOff {
            return Err(power_loss_error());
        }
        let file = match placeholder.as_deref().and_then(parse_placeholder) {
            Some(file) => file,
            None => {
                state.files.push(File { drive, ..File::default() });
                let file = state.files.len() - 1;
                fs::write(path, format!("{PLACEHOLDER_PREFIX}{file}"))?;
                file
            }
        };
        Ok(Arc::new(OpenFile { disks: self.clone(), file }))
    }

    /// Returns the index and path of the drive that holds the data that survived a power loss on `drive`.
    pub fn successor(&self, drive: usize) -> (usize, PathBuf) {
        let state = self.state();
        let successor = state.drives[drive].successor.unwrap_or(drive);
        (successor, state.drives[successor].folder.clone())
    }

    /// Captures what `folder` would contain after a power loss that discards all unsynced data.
    pub fn durable_image(&self, folder: &Path) -> io::Result<DirectoryImage> {
        let mut names = Vec::new();
        if folder.is_dir() {
            for entry in fs::read_dir(folder)? {
                names.push(entry?.file_name());
            }
        }
        // `read_dir` order is not deterministic.
        names.sort();
        let capture = |name: OsString| {
            let path = folder.join(&name);
            if path.is_dir() {
                return Ok((name, Item::Folder(self.durable_image(&path)?)));
            }
            let bytes = fs::read(&path)?;
            let database = std::str::from_utf8(&bytes).ok().and_then(parse_placeholder);
            Ok((
                name,
                database.map_or(Item::File(bytes), |file| Item::Database(self.state().files[file].durable.clone())),
            ))
        };
        names.into_iter().map(capture).collect::<io::Result<_>>().map(DirectoryImage)
    }

    /// Writes a captured image into `folder` on `drive`.
    pub fn restore(&self, directory: &DirectoryImage, folder: &Path, drive: usize) -> io::Result<()> {
        fs::create_dir_all(folder)?;
        for (name, item) in &directory.0 {
            let path = folder.join(name);
            match item {
                Item::Folder(directory) => self.restore(directory, &path, drive)?,
                Item::File(bytes) => fs::write(path, bytes)?,
                Item::Database(image) => {
                    let mut state = self.state();
                    let (visible, durable) = (image.clone(), image.clone());
                    state.files.push(File { drive, visible, durable, unsynced: BTreeMap::new() });
                    fs::write(path, format!("{PLACEHOLDER_PREFIX}{}", state.files.len() - 1))?;
                }
            }
        }
        Ok(())
    }

    /// Fails all further writes, so that the databases of a finished run close without committing.
    pub fn discard(&self) {
        self.state().drives.iter_mut().for_each(|drive| drive.health = Health::PoweredOff);
    }

    /// The number of power losses across all drives.
    pub fn crashes(&self) -> u64 {
        self.state().drives.iter().filter(|drive| drive.health == Health::PoweredOff).count() as u64
    }

    /// Counts one I/O operation. Returns the file's drive, its health, and whether the power fails during this
    /// operation.
    fn step(&self, file: usize) -> io::Result<(usize, Health, bool)> {
        let mut state = self.state();
        let drive = state.files[file].drive;
        let Drive { health, steps_left, .. } = &mut state.drives[drive];
        if *health == Health::PoweredOff {
            return Err(power_loss_error());
        }
        let loses_power = *steps_left == Some(0);
        *steps_left = steps_left.map(|steps_left| steps_left.saturating_sub(1));
        Ok((drive, *health, loses_power))
    }

    /// Cuts the power now. Each unsynced sector survives with probability `persisted_percent`, and all later writes
    /// fail. The surviving files are copied to a new drive for the next start.
    pub fn cut_power(&self, drive: usize, persisted_percent: u64) {
        let from = {
            let mut state = self.state();
            if state.drives[drive].health == Health::PoweredOff {
                return;
            }
            state.drives[drive].health = Health::PoweredOff;
            for file in state.files.iter_mut().filter(|file| file.drive == drive) {
                file.persist(|| self.rng.percent(persisted_percent));
            }
            state.drives[drive].folder.clone()
        };
        let (successor, to) = self.mount_beside(drive);
        self.state().drives[drive].successor = Some(successor);
        self.durable_image(&from)
            .and_then(|image| self.restore(&image, &to, successor))
            .expect("failed to copy the surviving files");
        (self.on_power_loss)(drive);
    }

    fn lose_power(&self, drive: usize) {
        self.cut_power(drive, *self.rng.pick(&[0, 10, 50, 90, 100]));
    }
}

fn parse_placeholder(placeholder: &str) -> Option<usize> {
    placeholder.strip_prefix(PLACEHOLDER_PREFIX)?.parse().ok()
}

struct OpenFile {
    disks: Disks,
    file: usize,
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "simulated file {}", self.file)
    }
}

impl Storage for OpenFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.disks.state().files[self.file].visible.length)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let state = self.disks.state();
        let visible = &state.files[self.file].visible;
        if offset + buffer.len() as u64 > visible.length {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "read beyond the end"));
        }
        let mut rest = buffer;
        for (page, at, length) in FileImage::split_by_page(offset, rest.len()) {
            let (part, left) = rest.split_at_mut(length);
            part.copy_from_slice(&visible.pages[page][at..at + length]);
            rest = left;
        }
        Ok(())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let (drive, _, loses_power) = self.disks.step(self.file)?;
        self.disks.trace.step("length", self.file as u64, &length.to_le_bytes());
        self.disks.state().files[self.file].visible.set_length(length);
        if loses_power {
            self.disks.lose_power(drive);
            return Err(power_loss_error());
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let (drive, health, loses_power) = self.disks.step(self.file)?;
        self.disks.trace.step("sync", self.file as u64, &[]);
        if loses_power {
            self.disks.lose_power(drive);
            return Err(power_loss_error());
        }
        let mut state = self.disks.state();
        match health {
            Health::Healthy | Health::PoweredOff => state.files[self.file].persist(|| true),
            Health::FailsSyncs => {
                state.files[self.file].persist(|| self.disks.rng.percent(50));
                return Err(io::Error::other("input/output error"));
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (drive, _, loses_power) = self.disks.step(self.file)?;
        self.disks.trace.step("write", (self.file as u64) << 40 | offset, bytes);
        {
            let mut state = self.disks.state();
            let File { visible, unsynced, .. } = &mut state.files[self.file];
            if offset + bytes.len() as u64 > visible.length {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "write beyond the end"));
            }
            let mut rest = bytes;
            for (page, at, length) in FileImage::split_by_page(offset, bytes.len()) {
                let (part, left) = rest.split_at(length);
                Arc::make_mut(&mut visible.pages[page])[at..at + length].copy_from_slice(part);
                for sector in at / SECTOR..=(at + length - 1) / SECTOR {
                    *unsynced.entry(page).or_default() |= 1 << sector;
                }
                rest = left;
            }
        }
        if loses_power {
            self.disks.lose_power(drive);
            return Err(power_loss_error());
        }
        Ok(())
    }
}
