//! Builds, installs, finds and runs the programs that the benchmarks need.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tests::binaries::{remove_package_variables, repository, target_directory};
use tests::bucket::find_minio;
use tokio::process::Command;

use crate::options::Options;

pub(crate) const DISTRIBUTION: GoProgram =
    GoProgram { directory: "github.com/distribution/distribution/v3/cmd", name: "registry", version: "v3.1.5" };
pub(crate) const CRANE: GoProgram =
    GoProgram { directory: "github.com/google/go-containerregistry/cmd", name: "crane", version: "v0.22.1" };

const INSTALL_TIMEOUT: Duration = Duration::from_secs(1200);
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// A pinned program from a Go module.
pub(crate) struct GoProgram {
    directory: &'static str,
    name: &'static str,
    version: &'static str,
}

impl GoProgram {
    /// Installs the program under cargo's target directory, unless it is there already.
    pub(crate) async fn install(&self, options: &Options) -> Result<Tool, String> {
        let GoProgram { directory, name, version } = self;
        let destination = target_directory().join(format!("tools/{name}-{version}"));
        let path = destination.join(name);
        if !path.is_file() {
            if options.no_install {
                return Err("it is not installed yet; run without --no-install".to_owned());
            }
            let mut go = Command::new(locate("go").ok_or("installing it needs Go; add `go` to the PATH")?);
            eprintln!("installing {name} {version} in {}", destination.display());
            go.arg("install").arg(format!("{directory}/{name}@{version}"));
            run(go.env("GOBIN", destination).env("CGO_ENABLED", "0"), INSTALL_TIMEOUT).await?;
        }
        Ok(Tool { path, version: (*version).to_owned() })
    }
}

pub(crate) struct Tool {
    pub(crate) path: PathBuf,
    pub(crate) version: String,
}

/// Finds a program that the user has installed.
pub(crate) async fn find(name: &str) -> Result<Tool, String> {
    let path = locate(name).ok_or_else(|| format!("it is not installed; add `{name}` to the PATH"))?;
    let output = run(Command::new(&path).arg("-v"), COMMAND_TIMEOUT).await.map(|(out, err)| out + &err);
    let version = output.as_deref().ok().and_then(parse_version).unwrap_or("of unknown version").to_owned();
    Ok(Tool { path, version })
}

pub(crate) fn minio() -> Result<Tool, String> {
    let path = find_minio().ok_or("it is not installed; run .ci/install-tools, or set LONGSHORE_TEST_MINIO")?;
    Ok(Tool { version: format!("from {}", path.display()), path })
}

/// Prefers `v1.2.3` to `1.2.3`, because a program may also print the version of a specification.
fn parse_version(text: &str) -> Option<&str> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '.');
    let is_version =
        |word: &&str| word.split('.').count() == 3 && word.split('.').all(|part| part.parse::<u32>().is_ok());
    words.clone().filter_map(|word| word.strip_prefix('v')).chain(words).find(is_version)
}

/// Prints a tool's version, or why its measurements are skipped.
pub(crate) fn announce(name: &str, tool: Result<Tool, String>) -> Option<PathBuf> {
    match &tool {
        Ok(tool) => println!("- {name} {}", tool.version),
        Err(reason) => println!("- **Skipped {name}:** {}", reason.replace('\n', " ")),
    }
    tool.ok().map(|tool| tool.path)
}

fn locate(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Debian installs nginx outside the PATH of ordinary users.
    let directories = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    directories.map(|directory| directory.join(name)).find(|file| file.is_file())
}

/// Runs `cargo dist`, and returns the directory of the programs.
pub(crate) async fn build_longshore() -> Result<PathBuf, String> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    remove_package_variables(cargo.as_std_mut());
    cargo.current_dir(repository()).args(["dist", "--target-dir"]).arg(target_directory()).kill_on_drop(true);
    let reason = match cargo.status().await {
        Ok(status) if status.success() => return Ok(target_directory().join("dist")),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!("`cargo dist` failed ({reason}); fix the build, or pass built programs with --programs"))
}

/// Runs a command that must succeed, and returns its stdout and stderr.
pub(crate) async fn run(command: &mut Command, timeout: Duration) -> Result<(String, String), String> {
    let name = command.as_std().get_program().to_string_lossy().into_owned();
    let output = tokio::time::timeout(timeout, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output.map_err(|_| format!("{name} did not finish within {timeout:?}"))?;
    let output = output.map_err(|error| format!("cannot run {name}: {error}"))?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).trim().to_owned());
    if output.status.success() {
        Ok((stdout, stderr))
    } else {
        Err(format!("{name} failed ({}): {stderr}", output.status))
    }
}

/// The CPU time of all threads of a process, also after it has exited. `/proc` has it only in steps of 10 ms.
pub(crate) fn cpu_time(pid: u32) -> std::io::Result<Duration> {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed()))?;
    Ok(clock.now()?.into())
}

/// A directory that is deleted on drop.
pub(crate) fn scratch_directory() -> Result<tempfile::TempDir, String> {
    let created = tempfile::Builder::new().prefix("longshore-benchmark-").tempdir();
    created.map_err(|error| format!("cannot create a temporary directory: {error}; set TMPDIR to a writable one"))
}
