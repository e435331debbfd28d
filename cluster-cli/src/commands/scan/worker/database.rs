//! Downloads Trivy's databases by digest, each into a directory of its own, and checks them before they are activated.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flate2::read::MultiGzDecoder;
use scans::Findings;
use scans::protocol::Database;
use scans::trivy::Report;
use tempfile::TempDir;
use tokio::sync::OnceCell;

use super::canary::Canary;
use super::error::{Error, blocking};
use super::registry::{Registry, document_path, parse_digest};
use super::sources::Sources;
use super::trivy::{CACHE, Trivy};
use super::{bolt, coverage};

const ADVISORIES_FILE: &str = "trivy.db";
const JAVA_FILE: &str = "trivy-java.db";
const METADATA_FILE: &str = "metadata.json";
const METADATA_BYTES_MAX: u64 = 1 << 20;
/// Leaves space for the advice in the reason of a rejection.
const LOSSES_BYTES_MAX: usize = 220;

/// The directories of archives, by digest. Concurrent users of an archive share one download.
type Directories = BTreeMap<String, Arc<OnceCell<Arc<Unpacked>>>>;

struct Unpacked {
    directory: TempDir,
    /// Counted on first use. A Java database has none.
    sources: OnceCell<Sources>,
}

pub(super) struct Databases {
    parent: PathBuf,
    bytes_max: u64,
    directories: Mutex<Directories>,
}

/// Keeps the files of a database while a job uses them.
pub(super) struct DatabaseFiles {
    advisories: Arc<Unpacked>,
    java: Option<Arc<Unpacked>>,
}

impl DatabaseFiles {
    /// Makes the databases appear in the cache of a Trivy that runs in `directory`.
    pub(super) fn link_into(&self, directory: &Path) -> Result<(), Error> {
        let cache = directory.join(CACHE);
        fs::create_dir(&cache)?;
        std::os::unix::fs::symlink(self.advisories.directory.path(), cache.join("db"))?;
        if let Some(java) = &self.java {
            std::os::unix::fs::symlink(java.directory.path(), cache.join("java-db"))?;
        }
        Ok(())
    }

    async fn sources(&self) -> Result<&Sources, Error> {
        let path = self.advisories.directory.path().join(ADVISORIES_FILE);
        let count = move || -> Result<Sources, Error> {
            let mut sources = Sources::default();
            let file = File::open(path)?;
            bolt::walk(&file, &mut |buckets, key, value| sources.observe(buckets, key, value))
                .ok_or_else(|| Error::Failed(format!("{ADVISORIES_FILE} is corrupt")))?;
            Ok(sources)
        };
        self.advisories.sources.get_or_try_init(|| blocking(count)).await
    }

    /// The findings of the report's image, and what the database does not cover in it, if anything.
    pub(super) async fn assess(
        &self,
        trivy: &Trivy,
        directory: &Path,
        mut report: Report,
    ) -> Result<(Findings, String), Error> {
        let sources = self.sources().await?;
        if let Some(analysis) = coverage::without_ubuntu_pro(&report.analysis) {
            report = coverage::choose_ubuntu_report(report, trivy.match_analysis(directory, &analysis).await?, sources);
        }
        let uncovered = coverage::uncovered(&report, sources);
        Ok((report.findings, uncovered))
    }

    async fn losses_since(&self, active: &DatabaseFiles) -> Result<Vec<String>, Error> {
        let mut losses = self.sources().await?.losses_since(active.sources().await?);
        let size = |java: &Unpacked| java.directory.path().join(JAVA_FILE).metadata().map(|file| file.len());
        if let Some((after, before)) = self.java.as_deref().zip(active.java.as_deref())
            && size(after)? < size(before)? / 2
        {
            losses.push("the Java index has less than half its size".to_owned());
        }
        Ok(losses)
    }

    /// Reads the files without Trivy. Returns the build time and the canary.
    fn inspect(&self) -> Result<(u64, Canary), Error> {
        let built_ms = scans::trivy::built_ms(&fs::read(self.advisories.directory.path().join(METADATA_FILE))?)?;
        let mut canary = Canary::default();
        let file = File::open(self.advisories.directory.path().join(ADVISORIES_FILE))?;
        if bolt::walk(&file, &mut |buckets, _, value| canary.observe(buckets, value)).is_none() {
            return Err(Error::Invalid(format!("{ADVISORIES_FILE} is corrupt")));
        }
        if canary.advisories == 0 {
            return Err(Error::Invalid("the database has no advisories".to_owned()));
        }
        if let Some(java) = &self.java {
            check_java(java.directory.path())?;
        }
        Ok((built_ms, canary))
    }
}

impl Databases {
    pub(super) fn new(parent: PathBuf, bytes_max: u64) -> Databases {
        Databases { parent, bytes_max, directories: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Directories> {
        self.directories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes all other databases, once no job uses them.
    pub(super) fn retain<'a>(&self, databases: impl Iterator<Item = &'a Database>) {
        let layers =
            databases.flat_map(|database| database.java.iter().map(|java| &java.layer).chain([&database.layer]));
        let layers: Vec<&String> = layers.collect();
        self.lock().retain(|layer, _| layers.contains(&layer));
    }

    pub(super) async fn load(&self, registry: &Registry, database: &Database) -> Result<DatabaseFiles, Error> {
        let advisories = self.load_archive(registry, &database.repository, &database.layer, ADVISORIES_FILE).await?;
        let java = match &database.java {
            Some(java) => Some(self.load_archive(registry, &java.repository, &java.layer, JAVA_FILE).await?),
            None => None,
        };
        Ok(DatabaseFiles { advisories, java })
    }

    async fn load_archive(
        &self,
        registry: &Registry,
        repository: &str,
        layer: &str,
        name: &'static str,
    ) -> Result<Arc<Unpacked>, Error> {
        let cell = self.lock().entry(layer.to_owned()).or_default().clone();
        let bytes_max = self.bytes_max;
        let download = || async move {
            let directory = TempDir::new_in(&self.parent)?;
            let archive = directory.path().join("archive");
            let result =
                registry.download(&document_path(repository, layer), parse_digest(layer)?, &archive, bytes_max).await;
            // A failed download says nothing about the database.
            result.map_err(|error| Error::Failed(error.to_string()))?;
            blocking(move || {
                unpack(File::open(&archive)?, directory.path(), name, bytes_max)?;
                fs::remove_file(&archive)?;
                Ok(Arc::new(Unpacked { directory, sources: OnceCell::new() }))
            })
            .await
        };
        let unpacked = cell.get_or_try_init(download).await?.clone();
        match [name, METADATA_FILE].into_iter().find(|file| !unpacked.directory.path().join(file).exists()) {
            Some(missing) => Err(Error::Invalid(format!("the archive has no {missing}"))),
            None => Ok(unpacked),
        }
    }

    /// Returns the build time of a usable database. [`Error::Invalid`] means that it must be rejected.
    /// It must have the advisories of the `baseline`.
    pub(super) async fn check(
        &self,
        registry: &Registry,
        candidate: &Database,
        baseline: Option<&Database>,
        trivy: &Trivy,
        directory: &Path,
    ) -> Result<u64, Error> {
        let files = Arc::new(self.load(registry, candidate).await?);
        files.link_into(directory)?;
        let inspected = files.clone();
        let (built_ms, canary) = blocking(move || inspected.inspect()).await?;
        let report = trivy.match_analysis(directory, &canary.analysis).await?;
        if report.findings.as_slice().is_empty() && canary.analysis.has_packages() {
            return Err(Error::Invalid(
                "Trivy finds nothing in packages that the database calls vulnerable".to_owned(),
            ));
        }
        let Some(baseline) = baseline else { return Ok(built_ms) };
        let accept = format!("run `cluster-cli scan database accept {}`", candidate.digest);
        let active = self.load(registry, baseline).await.map_err(|error| {
            Error::Failed(format!("cannot load the active database: {error}; to skip the comparison, {accept}"))
        })?;
        let losses = files.losses_since(&active).await?;
        if losses.is_empty() {
            return Ok(built_ms);
        }
        let count = crate::output::units::count(losses.len() as u64, "source");
        let losses = scans::document::printable(&losses.join(", "), LOSSES_BYTES_MAX);
        Err(Error::Invalid(format!("it has lost advisories in {count}: {losses}; if that is intended, {accept}")))
    }
}

/// Extracts the file `name` and the metadata from a tar file with gzip compression, and ignores everything else.
fn unpack(archive: impl std::io::Read, directory: &Path, name: &str, bytes_max: u64) -> Result<(), Error> {
    let corrupt = |error: std::io::Error| Error::Invalid(format!("the archive is corrupt: {error}"));
    let mut archive = tar::Archive::new(MultiGzDecoder::new(archive).take(bytes_max));
    let mut buffer = vec![0; 1 << 16];
    for entry in archive.entries().map_err(corrupt)? {
        let mut entry = entry.map_err(corrupt)?;
        let path = entry.path().map_err(corrupt)?.into_owned();
        let wanted = [name, METADATA_FILE].into_iter().find(|wanted| path.ends_with(wanted));
        let Some(wanted) = wanted.filter(|_| entry.header().entry_type().is_file()) else { continue };
        let limit = if wanted == METADATA_FILE { METADATA_BYTES_MAX } else { bytes_max };
        if entry.size() > limit {
            return Err(Error::Invalid(format!("{wanted} is too large; see the worker's --disk limit")));
        }
        let mut file = File::create(directory.join(wanted))?;
        // Not `io::copy`, whose error would not tell a corrupt archive from a full disk.
        loop {
            let length = entry.read(&mut buffer).map_err(corrupt)?;
            if length == 0 {
                break;
            }
            file.write_all(&buffer[..length])?;
        }
    }
    Ok(())
}

/// Trivy ignores errors from its Java database, and then leaves out the archives that it could not identify.
fn check_java(directory: &Path) -> Result<(), Error> {
    let metadata = fs::read(directory.join(METADATA_FILE))?;
    let metadata: serde_json::Value = serde_json::from_slice(&metadata).unwrap_or_default();
    let mut file = File::open(directory.join(JAVA_FILE))?;
    let mut header = [0; 32];
    let is_sqlite = file.read_exact(&mut header).is_ok() && header.starts_with(b"SQLite format 3\0");
    // The header has the page size at offset 16, and the number of pages at 28.
    let page_bytes = u16::from_be_bytes([header[16], header[17]]);
    let pages = u32::from_be_bytes([header[28], header[29], header[30], header[31]]);
    if !is_sqlite || !metadata["Version"].is_u64() || file.metadata()?.len() < u64::from(page_bytes) * u64::from(pages)
    {
        return Err(Error::Invalid("the Java database is corrupt".to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(files: &[(&str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, name, content.as_bytes()).expect("a valid entry");
        }
        scans::compress(&builder.into_inner().expect("a complete archive"))
    }

    #[test]
    fn only_the_database_and_its_metadata_are_unpacked() {
        let directory = TempDir::new().unwrap();
        let archive = archive(&[("./trivy.db", "a"), ("db/metadata.json", "b"), (".trivyignore", "c")]);
        unpack(archive.as_slice(), directory.path(), ADVISORIES_FILE, 1 << 20).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        assert_eq!(fs::read(directory.path().join(ADVISORIES_FILE)).unwrap(), b"a");
    }

    #[test]
    fn corrupt_or_oversized_archive_is_invalid() {
        let directory = TempDir::new().unwrap();
        let large = archive(&[(ADVISORIES_FILE, &"a".repeat(5000))]);
        for archive in [b"this is not a gzip file".as_slice(), &large] {
            assert!(matches!(unpack(archive, directory.path(), ADVISORIES_FILE, 4000), Err(Error::Invalid(_))));
        }
    }
}
