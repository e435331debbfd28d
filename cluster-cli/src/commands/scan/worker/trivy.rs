//! Trivy's command lines. It runs offline, and reads only its working directory and the databases.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use scans::Analysis;
use scans::protocol::NAME_BYTES_MAX;
use scans::trivy::Report;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::fs;
use tokio::sync::Mutex;

use super::args::ScanWorker;
use super::error::{Error, blocking};
use super::image;
use super::layer_cache::{self, Template};
use super::sandbox::{Isolation, Sandbox};
use super::scratch::Scratch;
use crate::Failure;

const INSTALL_HINT: &str = "install Trivy, for example with `brew install trivy` or `conda install trivy`, or as \
                            described at https://trivy.dev; then put it on the PATH";

/// As variables, these are ignored by a release or a subcommand that does not have them.
const SETTINGS: [(&str, &str); 10] = [
    ("TRIVY_CACHE_BACKEND", "fs"),
    ("TRIVY_CACHE_DIR", CACHE),
    ("TRIVY_DISABLE_TELEMETRY", "true"),
    ("TRIVY_OFFLINE_SCAN", "true"),
    ("TRIVY_QUIET", "true"),
    ("TRIVY_SKIP_CHECK_UPDATE", "true"),
    ("TRIVY_SKIP_DB_UPDATE", "true"),
    ("TRIVY_SKIP_JAVA_DB_UPDATE", "true"),
    ("TRIVY_SKIP_VERSION_CHECK", "true"),
    ("TRIVY_SKIP_VEX_REPO_UPDATE", "true"),
];

/// Trivy's cache, relative to the working directory.
pub(super) const CACHE: &str = "cache";
const OUTPUT_FILE: &str = "output.json";
const LAYER_CACHE: &str = "cache/fanal";
const LAYER_CACHE_FILE: &str = "cache/fanal/fanal.db";
const PLACEHOLDER: &str = "placeholder";
/// Enough for about 3,000 packages. A larger analysis needs a template of its own, which takes another run of Trivy.
const TEMPLATE_BYTES: usize = 512 << 10;
const SKIP_JAVA_ARCHIVES: &str = "--skip-files=**/*.[jJwWeEpP][aA][rR]";
/// Ends the scanner's name. Raise its number to have all images catalogued again.
const ANALYSIS_VERSION: &str = "(analysis 2)";

pub(super) struct Trivy {
    /// Such as `trivy 0.70.0 (analysis 2)`.
    pub(super) name: String,
    /// Why Trivy runs without namespaces.
    pub(super) isolation_problem: Option<String>,
    pub(super) sandbox: Sandbox,
    program: PathBuf,
    template: Mutex<Option<Arc<Template>>>,
}

/// The absolute path of `program`, which may be a name on the `PATH`.
pub(super) fn find(program: &Path) -> Result<PathBuf, Failure> {
    let directories: Vec<PathBuf> = match program.components().count() {
        1 => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect(),
        _ => vec![PathBuf::new()],
    };
    let found = directories.iter().map(|directory| directory.join(program)).find(|path| path.is_file());
    let missing =
        || Failure::failed(format!("scanning needs Trivy, but `{}` was not found", program.display()), INSTALL_HINT);
    found.and_then(|path| std::path::absolute(path).ok()).ok_or_else(missing)
}

impl Trivy {
    /// Asks Trivy for its version, and finds out whether it is usable and runs in namespaces.
    pub(super) async fn probe(program: PathBuf, options: &ScanWorker, scratch: &Scratch) -> Result<Trivy, Failure> {
        let hidden_file = options.password_file.canonicalize().unwrap_or_else(|_| options.password_file.clone());
        let sandbox = Sandbox {
            timeout_ms: options.timeout_ms,
            memory_bytes: options.memory,
            disk_bytes: options.disk,
            isolation: Some(Isolation { hidden_file, read_only_directory: scratch.databases() }),
        };
        let mut trivy =
            Trivy { name: String::new(), isolation_problem: None, sandbox, program, template: Mutex::default() };
        let mut version = trivy.version(scratch).await;
        if let Err(error) = &version {
            trivy.isolation_problem = Some(format!("`unshare` cannot isolate it here: {error}"));
            trivy.sandbox.isolation = None;
            version = trivy.version(scratch).await;
        }
        let unusable =
            |error| Failure::failed(format!("cannot use {}: {error}", trivy.program.display()), INSTALL_HINT);
        let version = version.map_err(unusable)?;
        trivy.require_read_only_access(scratch).await.map_err(unusable)?;
        let name = scans::document::printable(&format!("trivy {version}"), NAME_BYTES_MAX - ANALYSIS_VERSION.len() - 1);
        trivy.name = format!("{name} {ANALYSIS_VERSION}");
        Ok(trivy)
    }

    /// A release before 0.68 opens its database for writing, so it would reject every database. Some builds have no
    /// version, but such a release also initializes an empty file.
    async fn require_read_only_access(&self, scratch: &Scratch) -> Result<(), Error> {
        let directory = scratch.job()?;
        let database = directory.path().join(CACHE).join("db");
        fs::create_dir_all(&database).await?;
        fs::write(database.join("metadata.json"), r#"{"Version": 2}"#).await?;
        let file = File::create(database.join("trivy.db"))?;
        let _no_such_image = self.report(directory.path(), PLACEHOLDER, &[]).await;
        if file.metadata()?.len() > 0 {
            return Err(Error::Failed("it writes to its database; scanning needs Trivy 0.68 or later".to_owned()));
        }
        Ok(())
    }

    async fn version(&self, scratch: &Scratch) -> Result<String, Error> {
        let directory = scratch.job()?;
        let mut command = self.command(directory.path(), &["--version", "--format", "json"]);
        command.stdout(File::create(directory.path().join(OUTPUT_FILE))?);
        self.sandbox.run(command, directory.path()).await?;
        let output = read_output(directory.path(), OUTPUT_FILE, 1 << 20).await?;
        let output: Value = serde_json::from_slice(&output).unwrap_or_default();
        let version = output["Version"].as_str().ok_or_else(|| Error::Failed("it is not Trivy".to_owned()))?;
        if version.contains(|char: char| char.is_ascii_digit()) {
            return Ok(version.to_owned());
        }
        // Some distributors' builds are all called `dev`.
        let program = File::open(&self.program)?;
        let hash = blocking(move || Ok(blake3::Hasher::new().update_reader(program)?.finalize().to_string())).await?;
        Ok(format!("{version}-{hash:.12}"))
    }

    /// Scans the OCI layout in the subdirectory `layout`, and returns its SBOM too. `java_database` is the digest of
    /// the one in the cache, or empty.
    pub(super) async fn catalog(
        &self,
        directory: &Path,
        layout: &str,
        java_database: &str,
    ) -> Result<(Box<RawValue>, Report), Error> {
        // Trivy does not report an archive that it cannot identify, but any archive fails a run without the database.
        let java_link = directory.join(CACHE).join("java-db");
        let hidden_link = java_link.with_extension("hidden");
        if !java_database.is_empty() {
            fs::rename(&java_link, &hidden_link).await?;
        }
        let mut options = Vec::new();
        let mut result = self.run(directory, layout, "cyclonedx", &options).await;
        let has_java = matches!(&result, Err(Error::Invalid(message)) if message.contains("Java DB"));
        if has_java {
            // The failure may have cut the analysis of another layer short.
            fs::remove_dir_all(directory.join(LAYER_CACHE)).await?;
            if java_database.is_empty() {
                options.push(SKIP_JAVA_ARCHIVES);
            } else {
                fs::rename(&hidden_link, &java_link).await?;
            }
            result = self.run(directory, layout, "cyclonedx", &options).await;
        }
        result?;
        let sbom = read_output(directory, OUTPUT_FILE, scans::document::BYTES_MAX).await?;
        let sbom = serde_json::from_slice(&sbom).map_err(|error| Error::Invalid(error.to_string()))?;
        // This run finds every layer in the cache.
        let mut report = self.report(directory, layout, &options).await?;
        let cache = open_output(directory, LAYER_CACHE_FILE)?;
        let diff_ids = report.diff_ids.clone();
        report.analysis.repository = blocking(move || layer_cache::repository(&cache, &diff_ids)).await?;
        report.analysis.java_database = has_java.then(|| java_database.to_owned());
        Ok((sbom, report))
    }

    /// Reports what `trivy image` finds in an image with this analysis.
    pub(super) async fn match_analysis(&self, directory: &Path, analysis: &Analysis) -> Result<Report, Error> {
        let members = analysis.to_cache_members();
        let shared = self.template.lock().await.clone();
        // The shared template fails if it is too small, or if Trivy has been replaced.
        if let Some(template) = shared
            && let Ok(report) = self.match_cached(directory, &template, &members).await
        {
            return Ok(Report { analysis: analysis.clone(), ..report });
        }
        let history_bytes = members.len().max(TEMPLATE_BYTES);
        reset_placeholder(directory, Some(history_bytes)).await?;
        self.report(directory, PLACEHOLDER, &[]).await?;
        let cache = read_output(directory, LAYER_CACHE_FILE, history_bytes + scans::document::BYTES_MAX).await?;
        let template = Arc::new(Template::parse(&cache, history_bytes)?);
        if history_bytes == TEMPLATE_BYTES {
            *self.template.lock().await = Some(template.clone());
        }
        let report = self.match_cached(directory, &template, &members).await?;
        Ok(Report { analysis: analysis.clone(), ..report })
    }

    async fn match_cached(&self, directory: &Path, template: &Template, members: &str) -> Result<Report, Error> {
        let cache = template.fill(members)?;
        reset_placeholder(directory, None).await?;
        fs::write(directory.join(LAYER_CACHE_FILE), cache).await?;
        self.report(directory, PLACEHOLDER, &["--list-all-pkgs=false"]).await
    }

    async fn report(&self, directory: &Path, layout: &str, options: &[&str]) -> Result<Report, Error> {
        let options = [["--scanners=vuln", "--list-all-pkgs"].as_slice(), options].concat();
        self.run(directory, layout, "json", &options).await?;
        // Trivy builds its report in memory.
        let output = open_output(directory, OUTPUT_FILE)?.take(self.sandbox.memory_bytes);
        blocking(move || Ok(Report::read(output)?)).await
    }

    async fn run(&self, directory: &Path, layout: &str, format: &str, options: &[&str]) -> Result<(), Error> {
        let mut command = self.command(directory, &["image", "--input", layout, "--format", format]);
        command.args(options).args(["--output", OUTPUT_FILE]);
        self.sandbox.run(command, directory).await
    }

    fn command(&self, directory: &Path, arguments: &[&str]) -> tokio::process::Command {
        let mut command = self.sandbox.command(&self.program, directory);
        command.args(arguments).envs(SETTINGS);
        // Trivy's own timeout matters only if the worker is killed.
        command.env("TRIVY_TIMEOUT", format!("{}s", self.sandbox.timeout_ms / 1000 + 60));
        // Go collects garbage more often as it approaches this.
        command.env("GOMEMLIMIT", (self.sandbox.memory_bytes / 4 * 3).to_string());
        command
    }
}

/// Empties the layer cache, and writes the placeholder image. An earlier run could have left links in both.
async fn reset_placeholder(directory: &Path, history_bytes: Option<usize>) -> Result<(), Error> {
    for path in [directory.join(LAYER_CACHE), directory.join(PLACEHOLDER)] {
        // If the directory remains, creating it fails.
        let _ignored = fs::remove_dir_all(&path).await;
        fs::create_dir(&path).await?;
    }
    image::write_placeholder(&directory.join(PLACEHOLDER), history_bytes).await
}

/// Opens and unlinks a file that Trivy wrote. A link is refused, because it could name the worker's secret.
fn open_output(directory: &Path, name: &str) -> Result<File, Error> {
    let path = directory.join(name);
    if !path.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
        return Err(Error::Failed(format!("the scanner wrote no {name}")));
    }
    let file = File::open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

async fn read_output(directory: &Path, name: &str, bytes_max: usize) -> Result<Vec<u8>, Error> {
    let file = open_output(directory, name)?;
    blocking(move || {
        let mut output = Vec::new();
        file.take(bytes_max as u64 + 1).read_to_end(&mut output)?;
        if output.len() > bytes_max { Err(scans::Error::TooLarge.into()) } else { Ok(output) }
    })
    .await
}
