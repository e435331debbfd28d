//! Trivy's command lines. It runs offline, and reads only its working directory and the databases.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use scans::PackageSet;
use scans::protocol::NAME_BYTES_MAX;
use scans::trivy::Report;
use serde_json::Value;

use super::args::ScanWorker;
use super::error::{Error, blocking};
use super::sandbox::{Isolation, Sandbox};
use super::scratch::Scratch;
use crate::Failure;

const INSTALL_HINT: &str = "install Trivy, for example with `brew install trivy` or `conda install trivy`, or as \
                            described at https://trivy.dev; then put it on the PATH";

/// As variables, these are ignored by a release or a subcommand that does not have them.
const SETTINGS: [(&str, &str); 10] = [
    ("TRIVY_CACHE_BACKEND", "memory"),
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
const PACKAGES_FILE: &str = "packages.json";
const JAVA_ARCHIVES: [&str; 4] = ["**/*.jar", "**/*.war", "**/*.ear", "**/*.par"];

pub(super) struct Trivy {
    /// Such as `trivy 0.70.0`.
    pub(super) name: String,
    /// Why Trivy runs without namespaces.
    pub(super) isolation_problem: Option<String>,
    pub(super) sandbox: Sandbox,
    program: PathBuf,
}

/// The SBOM of an image.
pub(super) struct Catalog {
    pub(super) sbom: Vec<u8>,
    pub(super) has_skipped_java: bool,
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
    /// Asks Trivy for its version, and finds out whether it runs in namespaces.
    pub(super) async fn probe(program: PathBuf, options: &ScanWorker, scratch: &Scratch) -> Result<Trivy, Failure> {
        let hidden_file = options.password_file.canonicalize().unwrap_or_else(|_| options.password_file.clone());
        let sandbox = Sandbox {
            timeout_ms: options.timeout_ms,
            memory_bytes: options.memory,
            disk_bytes: options.disk,
            isolation: Some(Isolation { hidden_file, read_only_directory: scratch.databases() }),
        };
        let mut trivy = Trivy { name: String::new(), isolation_problem: None, sandbox, program };
        let mut version = trivy.version(scratch).await;
        if let Err(error) = &version {
            trivy.isolation_problem = Some(format!("`unshare` cannot isolate it here: {error}"));
            trivy.sandbox.isolation = None;
            version = trivy.version(scratch).await;
        }
        let unusable =
            |error| Failure::failed(format!("cannot use {}: {error}", trivy.program.display()), INSTALL_HINT);
        let version = version.map_err(unusable)?;
        trivy.name = scans::document::printable(&format!("trivy {version}"), NAME_BYTES_MAX);
        Ok(trivy)
    }

    async fn version(&self, scratch: &Scratch) -> Result<String, Error> {
        let directory = scratch.job()?;
        let mut command = self.command(directory.path(), &["--version", "--format", "json"]);
        command.stdout(File::create(directory.path().join(OUTPUT_FILE))?);
        self.sandbox.run(command, directory.path()).await?;
        let output: Value = serde_json::from_slice(&take_output(directory.path()).await?).unwrap_or_default();
        output["Version"].as_str().map(str::to_owned).ok_or_else(|| Error::Failed("it is not Trivy".to_owned()))
    }

    /// Lists the packages of the OCI layout in the subdirectory `layout`.
    pub(super) async fn catalog(&self, directory: &Path, layout: &str, has_java: bool) -> Result<Catalog, Error> {
        let mut arguments = vec!["image", "--input", layout, "--format", "cyclonedx"];
        match self.run(directory, &arguments).await {
            // Without the Java database, one archive fails the whole scan.
            Err(Error::Invalid(message)) if !has_java && message.contains("Java DB") => {
                arguments.extend(JAVA_ARCHIVES.into_iter().flat_map(|glob| ["--skip-files", glob]));
                Ok(Catalog { sbom: self.run(directory, &arguments).await?, has_skipped_java: true })
            }
            result => Ok(Catalog { sbom: result?, has_skipped_java: false }),
        }
    }

    pub(super) async fn match_packages(&self, directory: &Path, packages: &PackageSet) -> Result<Report, Error> {
        // An earlier run could have left a link under this name.
        File::create_new(directory.join(PACKAGES_FILE))?.write_all(&packages.to_sbom())?;
        let arguments = ["sbom", "--scanners", "vuln", "--format", "json", "--list-all-pkgs=false", PACKAGES_FILE];
        let output = self.run(directory, &arguments).await?;
        Ok(Report::parse(&output)?)
    }

    async fn run(&self, directory: &Path, arguments: &[&str]) -> Result<Vec<u8>, Error> {
        let mut command = self.command(directory, arguments);
        command.args(["--output", OUTPUT_FILE]);
        self.sandbox.run(command, directory).await?;
        take_output(directory).await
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

/// Reads and removes the output file. A link is refused, because it could name the worker's secret.
async fn take_output(directory: &Path) -> Result<Vec<u8>, Error> {
    let path = directory.join(OUTPUT_FILE);
    blocking(move || {
        if !path.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
            return Err(Error::Failed("the scanner wrote no output".to_owned()));
        }
        let mut output = Vec::new();
        // One byte more lets the parser notice that the limit is exceeded.
        File::open(&path)?.take(scans::document::BYTES_MAX as u64 + 1).read_to_end(&mut output)?;
        std::fs::remove_file(&path)?;
        Ok(output)
    })
    .await
}
