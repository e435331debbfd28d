//! Loads and validates the configuration from a TOML file and the environment. All errors are reported together, before
//! any port is opened.

mod backup;
mod bootstrap;
mod check;
mod drill;
mod example;
mod files;
mod import;
pub mod keys;
pub mod reader;
mod redact;
pub mod reload;
mod removed;
pub mod schema;
mod source;
pub mod value;

use std::path::PathBuf;

use blobs::BucketConfig;
use derive_more::Display;
pub(crate) use domain::text::describe_io_error;
use domain::text::escape;
use itertools::Itertools as _;

pub(crate) use check::read_countries;
pub use example::render as render_example;
pub use keys::{Config, Dns};
pub use reader::Diagnostic;
pub use reload::ConfigChanges;
pub(crate) use source::INSTALLED_FILE;
pub use source::Source;
pub use value::{LogFormat, OtlpProtocol, StaleHead};

use files::SealCheck;
use reader::{DIAGNOSTICS_SHOWN_MAX, Reader};

/// Exit code for an invalid configuration (EX_USAGE).
pub const EXIT_CODE: u8 = 64;

/// Why a configuration is read, which decides what is checked beyond its text.
#[derive(Clone, Copy)]
pub(crate) enum LoadMode {
    /// No further checks.
    Parse,
    /// Skips the disk checks, because the operator may be changing a limit in response to disk trouble.
    Reload,
    /// Checks directories and files.
    Start,
    /// Checks directories, files and the seal key. Every unusable file is an error.
    Check(SealCheck),
}

/// A configuration that passed validation.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadedConfig {
    pub config: Config,
    /// Risky settings, and unknown keys where they are allowed.
    pub warnings: Vec<Diagnostic>,
    /// The file has no key, although the environment may set some.
    pub is_file_empty: bool,
}

/// All errors found in a configuration.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
#[display("{}, nothing was started\n{}", self.summary(), format_diagnostics(list))]
pub struct ConfigErrors {
    pub file: String,
    /// Sorted by position in the file.
    pub list: Vec<Diagnostic>,
}

impl ConfigErrors {
    pub(crate) fn empty_file(source: &Source) -> ConfigErrors {
        let file = source.to_string();
        let remedy = "restore its content; to return to the defaults, restart the node";
        let problem = Diagnostic::new(&file, "", "is empty, or has only comments", remedy).escaped();
        ConfigErrors { file, list: vec![problem] }
    }

    /// For example "2 problems in node.toml".
    pub fn summary(&self) -> String {
        let count = self.list.len();
        format!("{count} {} in {}", if count == 1 { "problem" } else { "problems" }, escape(&self.file))
    }
}

/// Formats diagnostics as aligned columns.
pub fn format_diagnostics(list: &[Diagnostic]) -> String {
    let omitted =
        (list.len() > DIAGNOSTICS_SHOWN_MAX).then(|| format!("  and {} more", list.len() - DIAGNOSTICS_SHOWN_MAX));
    // Fields must be short: `format!` panics on a width above 65,535.
    let list: Vec<Diagnostic> = list.iter().take(DIAGNOSTICS_SHOWN_MAX).map(Diagnostic::escaped).collect();
    let width = |column: fn(&Diagnostic) -> &str| list.iter().map(|m| column(m).chars().count()).max().unwrap_or(0);
    let location_width = width(|m| &m.location);
    let key_width = width(|m| &m.key);
    let problem_width = width(|m| &m.problem);
    let line = |m: &Diagnostic| {
        let Diagnostic { location, key, problem, remedy } = m;
        format!("  {location:location_width$}   {key:key_width$}   {problem:problem_width$}   {remedy}")
    };
    list.iter().map(line).chain(omitted).join("\n")
}

impl Config {
    pub(crate) fn load(source: &Source, mode: LoadMode) -> Result<LoadedConfig, ConfigErrors> {
        let name = source.to_string();
        let text =
            source.read_file().map_err(|error| ConfigErrors { file: name.clone(), list: vec![error.escaped()] })?;
        let mut loaded = Config::parse_for(&name, &text, &source::environment(), source.allow_unknown, mode)?;
        if loaded.config.is_drill() {
            loaded.config.enter_drill();
        }
        Ok(loaded)
    }

    /// The configuration that `source` would give with this text in its file.
    pub(crate) fn from_text(source: &Source, text: &str) -> Result<Config, ConfigErrors> {
        let loaded = Config::parse("the new file", text, &source::environment(), source.allow_unknown, false)?;
        Ok(loaded.config)
    }

    /// Parses TOML text and environment variables. `with_disk` also checks that the directories are writable.
    pub fn parse(
        file: &str,
        text: &str,
        environment: &[(String, String)],
        allow_unknown: bool,
        with_disk: bool,
    ) -> Result<LoadedConfig, ConfigErrors> {
        let mode = if with_disk { LoadMode::Start } else { LoadMode::Parse };
        Config::parse_for(file, text, environment, allow_unknown, mode)
    }

    fn parse_for(
        file: &str,
        text: &str,
        environment: &[(String, String)],
        allow_unknown: bool,
        mode: LoadMode,
    ) -> Result<LoadedConfig, ConfigErrors> {
        let mut reader = Reader::new(keys::SECTIONS, file, text, environment);
        let config = Config::read(&mut reader);
        let mut errors = std::mem::take(&mut reader.errors);
        let mut warnings = Vec::new();
        let with_disk = matches!(mode, LoadMode::Start | LoadMode::Check(_));
        if let Some(config) = &config {
            warnings.extend(check::redirect_warning(config, &reader));
            errors.extend(check::rules(config, &reader));
            warnings.extend(backup::unused_warning(config, &reader));
            errors.extend(backup::rules(config, &reader));
            errors.extend(import::rules(config, &reader));
            errors.extend(bootstrap::rules(config, &reader));
            match mode {
                LoadMode::Parse | LoadMode::Reload => {}
                LoadMode::Start => warnings.extend(files::check_optional(config, &reader)),
                LoadMode::Check(seal) => {
                    errors.extend(files::check_optional(config, &reader));
                    errors.extend(backup::check_files(config, &reader));
                    errors.extend(import::check_files(config, &reader));
                    errors.extend(files::check_seal(config, &reader, seal));
                }
            }
        }
        if with_disk {
            // Runs even if other values are invalid, so that all errors are reported together.
            errors.extend(check::disks(config.as_ref(), &reader));
        }
        let list = if allow_unknown { &mut warnings } else { &mut errors };
        list.extend(reader.unknown);
        errors.sort_by_cached_key(|diagnostic| location_sort_key(&diagnostic.location));
        match config {
            Some(config) if errors.is_empty() => {
                let is_file_empty = Reader::new(keys::SECTIONS, file, text, &[]).is_empty();
                Ok(LoadedConfig { config, warnings, is_file_empty })
            }
            _ => Err(ConfigErrors { file: file.to_owned(), list: errors.iter().map(Diagnostic::escaped).collect() }),
        }
    }

    /// URL by which clients reach this node.
    pub fn public_url(&self) -> String {
        let scheme = if self.http.certificate.is_some() || self.http.cluster_certificate { "https" } else { "http" };
        self.http.public_url.as_ref().map_or_else(|| format!("{scheme}://{}", self.http.listen), |url| url.0.clone())
    }

    /// `host:port` by which other nodes reach this one.
    pub fn peer_address(&self) -> String {
        self.peer.address.as_ref().map_or_else(|| self.peer.listen.to_string(), |address| address.0.clone())
    }

    /// `bootstrap.siblings` and `bootstrap.peers` without this node, so that all nodes can share the lists.
    pub(crate) fn bootstrap_peers(&self) -> Vec<&str> {
        let own = self.peer_address();
        let all = self.bootstrap.siblings.0.iter().chain(&self.bootstrap.peers.0);
        all.map(|peer| peer.0.as_str()).filter(|peer| *peer != own).unique().collect()
    }

    /// The file that exists until an unattended `init` has created the first account.
    pub(crate) fn setup_marker(&self) -> PathBuf {
        self.storage.data.join("setup")
    }

    /// `writes.response_max`, or its default.
    pub fn response_max(&self) -> std::time::Duration {
        self.writes.response_max.map_or(registry::Config::default().response_max, |span| span.0)
    }

    pub fn blobs_directory(&self) -> PathBuf {
        self.storage.blobs.clone().unwrap_or_else(|| self.storage.data.join("blobs"))
    }

    /// Space to keep free on the blob disk.
    pub(crate) fn reserve(&self) -> blobs::Reserve {
        self.storage.reserve_bytes.map_or(blobs::Reserve::Default, |reserve| blobs::Reserve::Bytes(reserve.0))
    }

    /// The object store settings, if blobs are stored in a bucket.
    pub fn bucket(&self) -> Option<BucketConfig> {
        let storage = &self.storage;
        Some(BucketConfig {
            section: "storage",
            url: storage.bucket.clone()?,
            endpoint: storage.bucket_endpoint.as_ref().map(|url| url.0.clone()),
            region: storage.bucket_region.clone(),
            credentials: storage.bucket_credentials.clone(),
            ca_file: storage.bucket_ca_file.clone(),
            profile: storage.bucket_profile.clone(),
            account: storage.bucket_account.clone(),
            virtual_hosted: storage.bucket_virtual_hosted,
            shared: storage.bucket_shared,
            is_restore_source: false,
        })
    }
}

fn location_sort_key(location: &str) -> (String, u64) {
    let (file, line) = location.rsplit_once(':').unwrap_or((location, ""));
    (file.to_owned(), line.parse().unwrap_or(0))
}

#[cfg(test)]
pub(crate) mod tests;
