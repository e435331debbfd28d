//! Validates value ranges, constraints between keys, and the configured directories.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use domain::limits::{BODY_IDLE_MS_MAX, MANIFEST_BYTES_MAX, RESERVE_BYTES_MIN};
use state::FORMAT_LEVEL_MIN;

use super::keys::Config;
use super::reader::{Diagnostic, Reader};
use super::{describe_io_error, removed};

/// Lower bound for client timeouts.
const CLIENT_WAIT_MS_MIN: u64 = 1000;
/// Upper bound for connection and request limits, far above any realistic file descriptor limit.
const CONCURRENCY_MAX: u64 = 1_000_000;

/// Checks value ranges and constraints between keys.
pub(super) fn rules(config: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let mut errors = check_listeners(config, reader);
    errors.extend(check_tls(config, reader));
    errors.extend(check_plain_http(config, reader));
    errors.extend(check_format_level(config, reader));
    errors.extend(check_log_targets(config, reader));
    let mut report = |key: &str, problem: String, remedy: &str| errors.push(reader.diagnostic(key, problem, remedy));
    let http = &config.http;
    let idle_ms = http.body_idle_max.as_ms();
    if !(CLIENT_WAIT_MS_MIN..=BODY_IDLE_MS_MAX).contains(&idle_ms) {
        report("http.body_idle_max", format!("{idle_ms} ms is out of range"), "set 1 s to 5 min");
    }
    if let Some(idle) = http.idle_max.filter(|idle| !(CLIENT_WAIT_MS_MIN..=24 * 3_600_000).contains(&idle.as_ms())) {
        report("http.idle_max", format!("{} ms is out of range", idle.as_ms()), "set 1 s to 24 h");
    }
    if http.write_stall_max.as_ms() < CLIENT_WAIT_MS_MIN {
        let problem = format!("{} ms is too short for a client to read a response", http.write_stall_max.as_ms());
        report("http.write_stall_max", problem, "set at least 1 s");
    }
    if config.response_max().as_millis() < 5_000 {
        let problem = format!("{} ms leaves no time for a commit", config.response_max().as_millis());
        report("writes.response_max", problem, "set at least 5 s");
    }
    let window_ms = config.raft.leader_placement_window.as_ms();
    if !(1000..=24 * 3_600_000).contains(&window_ms) {
        report("raft.leader_placement_window", format!("{window_ms} ms is out of range"), "set 1 s to 24 h");
    }
    let manifest = MANIFEST_BYTES_MAX as u64;
    if http.manifests_bytes_max.0 < manifest {
        let problem = format!("{} bytes is less than the maximum manifest size", http.manifests_bytes_max.0);
        report("http.manifests_bytes_max", problem, "set at least 4MiB");
    }
    let counts = [
        ("http.connections_max", http.connections_max),
        ("http.pulls_max", http.pulls_max),
        ("http.pushes_max", http.pushes_max),
        ("http.waiters_max", http.waiters_max),
        ("upload.open_max", config.upload.open_max),
    ];
    for (key, count) in counts {
        if let Some(count) = count.filter(|count| count.0 > CONCURRENCY_MAX) {
            report(key, format!("{} is more than a node can serve", count.0), "set at most 1000000");
        }
    }
    errors
}

fn check_plain_http(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let http = &config.http;
    let has_tls = http.certificate.is_some() || http.key.is_some() || http.cluster_certificate;
    // Security control: plain-http-opt-in
    if has_tls || http.plain || http.listen.ip().is_loopback() {
        return None;
    }
    let problem = format!("{} is reachable from other machines, but TLS is not configured", http.listen);
    let remedy =
        "set http.certificate and http.key, or set http.plain = true behind a TLS proxy or on a trusted network";
    Some(reader.diagnostic("http.listen", problem, remedy))
}

fn check_format_level(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let level = config.raft.format_level_max.filter(|level| level.0 < u64::from(FORMAT_LEVEL_MIN))?;
    let problem =
        format!("{} is below {FORMAT_LEVEL_MIN}, the lowest level at which this release accepts writes", level.0);
    let remedy = format!("remove the key, or set {FORMAT_LEVEL_MIN}; see docs/operating/upgrades.md");
    Some(reader.diagnostic("raft.format_level_max", problem, &remedy))
}

/// The log filter accepts any target, so it would ignore a removed one.
fn check_log_targets(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let (target, replacement) = removed::find_log_target(&config.log.level.0)?;
    let problem = format!("the target {target} is no longer supported");
    Some(reader.diagnostic("log.level", problem, &format!("use {replacement} instead")))
}

/// Go clients keep the `Authorization` header when they are redirected to the same host name or to a subdomain of it.
pub(super) fn redirect_warning(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let host = |url: &str| Some(url.parse::<http::Uri>().ok()?.host()?.to_ascii_lowercase());
    let (registry, store) =
        (host(&config.http.public_url.as_ref()?.0)?, host(&config.storage.bucket_endpoint.as_ref()?.0)?);
    let is_within = store == registry || store.ends_with(&format!(".{registry}"));
    (is_within && !config.storage.bucket_redirect.0.is_empty()).then(|| {
        let problem = format!("redirected clients may send their registry token to {store}");
        let remedy = format!("give the store a host name that is neither {registry} nor a subdomain of it");
        reader.diagnostic("storage.bucket_redirect", problem, &remedy)
    })
}

/// Checks that at most one certificate source is configured, and that it is complete.
fn check_tls(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let http = &config.http;
    let (key, problem, remedy) = match (&http.certificate, &http.key) {
        (None, None) if http.cluster_certificate => return None,
        _ if http.cluster_certificate => (
            "http.cluster_certificate",
            "conflicts with http.certificate and http.key",
            "use either the cluster-managed certificate or certificate files",
        ),
        (Some(_), None) => ("http.key", "is required when http.certificate is set", "set it to the private key file"),
        (None, Some(_)) => ("http.certificate", "is required when http.key is set", "set it to the certificate file"),
        _ => return None,
    };
    Some(reader.diagnostic(key, problem, remedy))
}

fn check_listeners(config: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    let mut report = |key: &str, problem: String, remedy: &str| errors.push(reader.diagnostic(key, problem, remedy));
    if config.peer.address.is_none() && config.peer.listen.ip().is_unspecified() {
        let problem = "is not set, and other nodes cannot dial the wildcard address of peer.listen".to_owned();
        report("peer.address", problem, "set it to the host:port by which the other nodes reach this one");
    }
    if config.http.public_url.is_none() && config.http.listen.ip().is_unspecified() {
        let problem = "is not set, and clients cannot use the wildcard address of http.listen".to_owned();
        report("http.public_url", problem, "set it to the URL by which clients reach this region");
    }
    let mut listens = vec![("http", config.http.listen), ("peer", config.peer.listen)];
    listens.extend(config.metrics.listen.map(|listen| ("metrics", listen)));
    listens.extend(config.dns.listen.map(|listen| ("dns", listen)));
    for (index, (section, address)) in listens.iter().enumerate().filter(|(_, (_, address))| address.port() != 0) {
        if let Some((other, _)) = listens[..index].iter().find(|(_, other)| other == address) {
            let problem = format!("{address} is already used by {other}.listen");
            report(&format!("{section}.listen"), problem, "give each listener its own port");
        }
    }
    if config.storage.blobs.as_ref() == Some(&config.storage.data) {
        let problem = format!("{:?} is the same as storage.data", config.storage.data.display().to_string());
        report("storage.blobs", problem, "use a separate directory, such as a subdirectory of storage.data");
    }
    if config.peer.listen.port() == 0 && config.peer.address.is_none() {
        report("peer.listen", "port 0 cannot be dialled by other nodes".to_owned(), "set a fixed port");
    }
    errors
}

/// Reads the GeoIP database configured in `dns.countries`. Blocks.
pub(crate) fn read_countries(path: &Path) -> Result<dns::PrefixMap, String> {
    let file = fs::read(path).map_err(|error| format!("{}: {}", path.display(), describe_io_error(&error)))?;
    dns::parse_geoip(&file).map_err(|error| format!("{}: {error}", path.display()))
}

/// Checks that the directories exist or can be created, that they are writable, and that required files are usable.
pub(super) fn disks(config: Option<&Config>, reader: &Reader) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    let (data, blobs) = match config {
        Some(config) => (Some(config.storage.data.clone()), config.storage.blobs.clone()),
        None => (reader.explicit_value("storage.data"), reader.explicit_value("storage.blobs")),
    };
    for (key, path) in [("storage.data", data), ("storage.blobs", blobs)] {
        let Some(path) = path else { continue };
        if let Some((problem, remedy)) = directory_problem(&path) {
            errors.push(reader.diagnostic(key, problem, remedy));
        }
    }
    let Some(config) = config else { return errors };
    if let Some(reserve) = config.storage.reserve_bytes.filter(|reserve| reserve.0 < RESERVE_BYTES_MIN)
        && device(&config.storage.data) == device(&config.blobs_directory())
    {
        let problem =
            format!("{} bytes is too little for the Raft log and state, which share a disk with the blobs", reserve.0);
        errors.push(reader.diagnostic("storage.reserve_bytes", problem, "set at least 64MiB"));
    }
    if let (Some(chain), Some(key)) = (&config.http.certificate, &config.http.key)
        && let Err(error) = tls::CertificatePair::read(chain, key)
    {
        let remedy = "provide readable PEM files with a certificate chain and the key of its leaf";
        errors.push(reader.diagnostic("http.certificate", error.to_string(), remedy));
    }
    if let Some(Err(reason)) = config.dns.countries.as_deref().map(read_countries) {
        let remedy = "provide a GeoIP country database; see docs/operating/dns.md";
        errors.push(reader.diagnostic("dns.countries", reason, remedy));
    }
    if let Some(Err(reason)) = config.bucket().map(|bucket| bucket.check()) {
        let remedy = "correct the storage.bucket keys or the files they refer to; see docs/operating/object-stores.md";
        errors.push(reader.diagnostic("storage.bucket", reason, remedy));
    }
    errors
}

/// The device that holds `path`, or will hold it once it is created.
fn device(path: &Path) -> Option<u64> {
    fs::metadata(existing_ancestor(path)).ok().map(|metadata| metadata.dev())
}

/// The longest prefix of `path` that exists.
fn existing_ancestor(path: &Path) -> &Path {
    let existing = path.ancestors().find(|ancestor| !ancestor.as_os_str().is_empty() && ancestor.exists());
    existing.unwrap_or_else(|| Path::new("."))
}

/// Returns why the directory is unusable, and the remedy.
pub(super) fn directory_problem(path: &Path) -> Option<(String, &'static str)> {
    let uid = rustix::process::geteuid().as_raw();
    let directory = existing_ancestor(path);
    let [quoted, parent] = [path, directory].map(|path| format!("{:?}", path.display().to_string()));
    if !directory.is_dir() {
        return Some((format!("{quoted} cannot be created: {parent} is not a directory"), "set another path"));
    }
    let error = probe_writable(directory).err()?;
    // A node on a full disk still serves pulls, and must run to delete its garbage.
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    if is_full && directory == path {
        return None;
    }
    Some(if is_full {
        let problem = format!("{quoted} cannot be created: the disk of {parent} has no blocks or inodes left");
        (problem, "delete other files from that disk, or enlarge it")
    } else if error.kind() != io::ErrorKind::PermissionDenied {
        let reason = describe_io_error(&error);
        (format!("{quoted} cannot be used: cannot create files in {parent}: {reason}"), "set another path")
    } else if directory == path {
        (format!("{quoted} is not writable by uid {uid}"), "chown it, or set another path")
    } else {
        let problem = format!("{quoted} does not exist and cannot be created: {parent} is not writable by uid {uid}");
        (problem, "create it and chown it, or set another path")
    })
}

/// Creates and removes a file. Permission bits alone do not show whether that works, for example in `/proc`.
fn probe_writable(directory: &Path) -> io::Result<()> {
    let path = directory.join(format!(".longshore-probe-{}", std::process::id()));
    drop(fs::File::create(&path)?);
    fs::remove_file(&path)
}
