//! Looks through the file names of an image for software that Trivy did not list. Trivy's report alone cannot tell a
//! scratch image from a distribution that Trivy does not know.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use itertools::Itertools as _;
use scans::trivy::Report;

use super::coverage::{package_manager, text};
use super::error::{Error, blocking};

/// A path that ends with a slash stands for the files under it. Trivy reads these only at the root of the image.
const SYSTEM_DATABASES: [(&str, &[&str]); 3] = [
    ("apk", &["/usr/lib/apk/db/installed", "/lib/apk/db/installed"]),
    ("dpkg", &["/var/lib/dpkg/status", "/var/lib/dpkg/status.d/"]),
    ("rpm", &["/var/lib/rpm/", "/var/lib/rpmmanifest/", "/usr/lib/sysimage/rpm/", "/usr/share/rpm/rpmdb.sqlite"]),
];
/// Where the package managers that Trivy cannot match record their packages.
const OTHER_DATABASES: [&str; 18] = [
    "/.linuxbrew/Cellar/",
    "/.opam-switch/packages/",
    "/.spack-db/",
    "/conda-meta/",
    "/gnu/store/",
    "/lib/opkg/status",
    "/nix/store/",
    "/usr/local/lib/R/site-library/",
    "/usr/local/lib/luarocks/",
    "/usr/share/clear/bundles/",
    "/var/db/pkg/",
    "/var/db/xbps/",
    "/var/lib/eopkg/package/",
    "/var/lib/flatpak/runtime/",
    "/var/lib/pacman/local/",
    "/var/lib/pkgtools/packages/",
    "/var/lib/snapd/snaps/",
    "/var/log/packages/",
];
const PATH_BYTES_MAX: usize = 4096;
const MARKERS_MAX: usize = 20_000;
/// The tar reader keeps the extended headers of an entry in memory.
const HEADER_BYTES_MAX: u64 = 4 << 20;

/// What a file says about the image.
#[derive(Clone, Copy, Debug)]
enum Marker {
    OperatingSystem,
    /// Trivy matches these packages if the distribution uses this package manager.
    Database(&'static str),
    UnreadDatabase,
}

/// By absolute path.
type Markers = BTreeMap<String, Marker>;

/// Why the report does not account for the image, whatever the database. `layers` starts with the lowest one.
pub(super) async fn gap(layers: Vec<PathBuf>, report: &Report, timeout_ms: u64) -> Result<Option<String>, Error> {
    let owner = Arc::new(());
    let job = Arc::downgrade(&owner);
    let listing = blocking(move || {
        Ok(layers.iter().try_fold(Markers::new(), |lower, path| add_layer(lower, open_layer(path)?, &job)))
    });
    let late = |_| Error::Failed("listing the image's files exceeded the worker's --timeout".to_owned());
    Ok(match tokio::time::timeout(Duration::from_millis(timeout_ms), listing).await.map_err(late)?? {
        Ok(markers) => describe_gap(&markers, report),
        Err(error) => Some(format!("the files of a layer cannot be listed: {error}")),
    })
}

/// Trivy could have replaced the file with a link to the worker's secret.
fn open_layer(path: &Path) -> io::Result<Box<dyn Read>> {
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other("the scanner has replaced it"));
    }
    archive::compressed::reader(File::open(path)?)
}

fn describe_gap(markers: &Markers, report: &Report) -> Option<String> {
    let family = text(&report.analysis.os, "Family");
    match family {
        "" => {}
        "none" => return Some("the image has system packages of a distribution that Trivy does not know".to_owned()),
        _ if !report.has_matched_os => return Some(format!("Trivy does not support the distribution {family}")),
        _ if report.analysis.os_packages.is_empty() => {
            return Some(format!("the image is based on {family}, but has no readable package database"));
        }
        _ => {}
    }
    markers.iter().find_map(|(path, marker)| match marker {
        Marker::OperatingSystem if !family.is_empty() => None,
        Marker::OperatingSystem => Some(format!("the image has {path}, but no distribution that Trivy knows")),
        Marker::Database(manager) if package_manager(family) == Some(*manager) => None,
        Marker::Database(_) | Marker::UnreadDatabase => Some(format!("Trivy cannot match the packages in {path}")),
    })
}

/// True for a release file, a shell or a C library.
fn is_system_file(path: &str) -> bool {
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    match directory.strip_prefix("/usr").unwrap_or(directory) {
        "/etc" => name.ends_with("-release") || name == "debian_version",
        "/bin" => ["bash", "busybox", "sh"].contains(&name),
        "/lib" | "/lib64" => name == "os-release" || name.starts_with("ld-linux") || name.starts_with("ld-musl"),
        other => other == "/Files/Windows/System32" && name == "ntdll.dll",
    }
}

/// If the file belongs to the database, returns its path up to one level below the database.
fn locate<'a>(path: &'a str, database: &str) -> Option<&'a str> {
    if !database.ends_with('/') {
        return path.ends_with(database).then_some(path);
    }
    let (_, rest) = path.split_once(database)?;
    Some(&path[..path.len() - rest.trim_start_matches(|char: char| char != '/').len()])
}

fn classify(path: &str, size: u64) -> Option<(&str, Marker)> {
    if is_system_file(path) {
        return Some((path, Marker::OperatingSystem));
    }
    // A package manager that has installed nothing leaves empty files, or only its version.
    if size == 0 || path.ends_with("/ALPM_DB_VERSION") {
        return None;
    }
    for (manager, databases) in SYSTEM_DATABASES {
        for database in databases {
            if let Some(found) = locate(path, database) {
                let marker =
                    if path.starts_with(database) { Marker::Database(manager) } else { Marker::UnreadDatabase };
                return Some((found, marker));
            }
        }
    }
    OTHER_DATABASES.iter().find_map(|database| locate(path, database)).map(|found| (found, Marker::UnreadDatabase))
}

/// Stops reading when its budget is spent, or its job has ended.
struct LimitedReader<'a, R> {
    inner: R,
    budget: &'a Cell<u64>,
    job: &'a Weak<()>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        let left = self.budget.get().checked_sub(length as u64).filter(|_| self.job.strong_count() > 0);
        self.budget.set(left.ok_or_else(|| io::Error::other("a tar header is too large"))?);
        Ok(length)
    }
}

/// Applies an uncompressed layer, with its whiteouts, to the markers of the layers below.
fn add_layer(mut lower: Markers, layer: impl Read, job: &Weak<()>) -> io::Result<Markers> {
    let mut added = Markers::new();
    let budget = Cell::new(HEADER_BYTES_MAX);
    // Some builders omit the padding after the last file.
    let inner = layer.chain(io::repeat(0).take(1024));
    let mut archive = tar::Archive::new(LimitedReader { inner, budget: &budget, job });
    for entry in archive.entries()? {
        let entry = entry?;
        let kind = entry.header().entry_type();
        let size = if kind.is_gnu_sparse() { entry.header().entry_size()? } else { entry.size() };
        budget.set(size.saturating_add(HEADER_BYTES_MAX));
        let raw = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let path = format!("/{}", raw.split('/').filter(|part| !matches!(*part, "" | ".")).join("/"));
        if let Some((directory, name)) = path.split_once("/.wh.") {
            let removed = if name == ".wh..opq" { directory.to_owned() } else { format!("{directory}/{name}") };
            lower.retain(|path, _| !Path::new(path).starts_with(&removed));
        } else if !kind.is_dir() && path.len() <= PATH_BYTES_MAX {
            lower.remove(&path);
            added.extend(classify(&path, size).map(|(path, marker)| (path.to_owned(), marker)));
        }
        if lower.len() + added.len() > MARKERS_MAX {
            return Err(io::Error::other("it has too many package databases"));
        }
    }
    lower.append(&mut added);
    Ok(lower)
}

#[cfg(test)]
mod tests {
    use super::super::coverage::tests::report;
    use super::*;

    /// `paths` are separated by spaces.
    fn layer(paths: &str) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for path in paths.split(' ') {
            let mut header = tar::Header::new_gnu();
            header.set_size(1);
            builder.append_data(&mut header, path, b"x".as_slice()).expect("a valid entry");
        }
        builder.into_inner().expect("a complete archive")
    }

    fn list(lower: Markers, layer: &[u8]) -> io::Result<Markers> {
        let owner = Arc::new(());
        add_layer(lower, layer, &Arc::downgrade(&owner))
    }

    fn gap_of(family: &str, layers: &[&str]) -> Option<String> {
        let markers = layers.iter().try_fold(Markers::new(), |lower, paths| list(lower, &layer(paths)));
        describe_gap(&markers.expect("valid layers"), &report(family, "1"))
    }

    proptest::proptest! {
        #[test]
        fn marker_is_an_ancestor_of_its_file_and_goes_with_a_whiteout(
            path in "top(/(é|a|bin/sh|nix/store|conda-meta|var/lib/rpm|var/lib/dpkg/status|[.]wh[.]a?)){1,12}",
            length in 0..2048_usize,
        ) {
            let bytes = layer(&path);
            let markers = list(Markers::new(), &bytes).expect("a valid layer");
            let file = Path::new("/").join(&path);
            assert!(markers.keys().all(|marker| file.starts_with(marker)));
            assert!(list(markers, &layer(".wh.top")).expect("a valid layer").is_empty());
            assert!(list(Markers::new(), &bytes[..length]).unwrap_or_default().len() <= 1);
        }
    }

    #[test]
    fn scratch_and_distroless_images_have_no_gap() {
        assert_eq!(gap_of("", &["app etc/passwd etc/ssl/certs/ca-certificates.crt usr/share/zoneinfo/UTC"]), None);
        assert_eq!(gap_of("debian", &["etc/os-release var/lib/dpkg/status.d/base lib64/ld-linux-x86-64.so.2"]), None);
        assert_eq!(gap_of("wolfi", &["etc/os-release usr/lib/apk/db/installed"]), None);
    }

    #[test]
    fn unknown_system_or_unmatched_database_is_a_gap() {
        for (family, path) in [
            ("", "usr/lib/os-release"),
            ("", "bin/busybox"),
            ("", "var/lib/rpm/rpmdb.sqlite"),
            ("debian", "lib/apk/db/installed"),
            ("debian", "opt/root/var/lib/dpkg/status"),
            ("debian", "opt/conda/conda-meta/demo-1-0.json"),
        ] {
            assert!(gap_of(family, &[path]).is_some_and(|gap| gap.contains(path)), "{path}");
        }
    }

    #[test]
    fn whiteout_removes_only_the_files_of_lower_layers() {
        let file = "./nix/store/demo/bin/demo";
        for whiteout in [".wh.nix", ".wh..wh..opq", "nix/.wh..wh..opq", "nix/store/.wh.demo"] {
            assert_eq!(gap_of("alpine", &[file, whiteout]), None, "{whiteout}");
            assert!(gap_of("alpine", &[&format!("{file} {whiteout}")]).is_some(), "{whiteout}");
        }
        assert!(gap_of("alpine", &[file, "nix/store/.wh.dem"]).is_some());
    }

    #[test]
    fn layer_without_padding_is_listed() {
        assert_eq!(list(Markers::new(), &layer("bin/sh")[..513]).unwrap().len(), 1);
    }

    #[test]
    fn listing_stops_at_a_huge_header_and_when_its_job_ends() {
        assert!(list(Markers::new(), &layer(&"a".repeat(5 << 20))).is_err());
        assert!(add_layer(Markers::new(), layer("app").as_slice(), &Weak::new()).is_err());
    }
}
