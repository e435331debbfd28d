//! Builds the binaries under test once, in the same cargo profile as the tests.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Paths of the binaries under test.
#[derive(Clone, Debug)]
pub struct Binaries {
    /// `longshore-node`
    pub node: PathBuf,
    /// `cluster-cli`
    pub cli: PathBuf,
}

static BINARIES: OnceLock<Binaries> = OnceLock::new();

/// Builds the binaries once per test process, with the cargo that runs the tests.
pub fn binaries() -> &'static Binaries {
    BINARIES.get_or_init(build)
}

/// Uses existing binaries instead of building them.
pub fn use_programs_in(directory: &Path) {
    let binaries = Binaries { node: directory.join("longshore-node"), cli: directory.join("cluster-cli") };
    BINARIES.set(binaries).expect("no binary has been used yet");
}

/// A `cluster-cli` command with a private home directory, so that it never touches the developer's keys.
pub fn cli() -> Command {
    static HOME: OnceLock<PathBuf> = OnceLock::new();
    let home = HOME.get_or_init(|| {
        let homes = BuildDirs::current().target.join("homes");
        // Remove the home directories of test processes that have exited.
        for old in std::fs::read_dir(&homes).into_iter().flatten().flatten() {
            if !Path::new("/proc").join(old.file_name()).exists() {
                std::fs::remove_dir_all(old.path()).ok();
            }
        }
        homes.join(std::process::id().to_string())
    });
    let mut command = Command::new(&binaries().cli);
    crate::environment::isolate(&mut command).env("LONGSHORE_HOME", home);
    command
}

/// The root of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is inside the workspace")
}

/// Builds a node with injectable bugs, of which `LONGSHORE_PLANTED` selects one. A separate target directory keeps it
/// from being confused with the real node.
pub fn node_with_injected_bugs() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| {
        let BuildDirs { profile, target, is_built } = BuildDirs::current();
        let (target, name) = (target.join("planted"), profile.file_name().expect("a profile has a name"));
        let node = target.join(name).join("longshore-node");
        if !(is_built && node.exists()) {
            cargo_build(&["--package", "node", "--features", "planted"], &target, &profile);
        }
        node
    })
}

/// Cargo's target directory.
pub fn target_directory() -> PathBuf {
    BuildDirs::current().target
}

/// Builds the programs as `cargo dist` does, and returns their directory.
pub fn build_dist() -> PathBuf {
    let target = target_directory();
    let profile = target.join("dist");
    cargo_build(&["--locked", "--package", "node", "--package", "cluster-cli"], &target, &profile);
    profile
}

/// The cargo output directories of the current executable.
struct BuildDirs {
    profile: PathBuf,
    target: PathBuf,
    /// True if this process was started without cargo. The binaries next to it are then assumed to be up to date.
    is_built: bool,
}

impl BuildDirs {
    fn current() -> BuildDirs {
        // Test executables are in <target>/<profile>/build/<package>/<hash>/out, and others in <target>/<profile>.
        let executable = std::env::current_exe().expect("the executable has a path");
        let folder = executable.parent().expect("the executable has a parent directory");
        let is_test = folder.ends_with("out");
        let profile =
            if is_test { folder.ancestors().nth(4).expect("a test is inside a profile directory") } else { folder };
        let target = profile.parent().expect("the profile is inside the target directory");
        let is_built = !is_test && std::env::var_os("CARGO").is_none();
        BuildDirs { profile: profile.to_owned(), target: target.to_owned(), is_built }
    }
}

fn build() -> Binaries {
    let BuildDirs { profile, target, is_built } = BuildDirs::current();
    let built = Binaries { node: profile.join("longshore-node"), cli: profile.join("cluster-cli") };
    if !(is_built && built.node.exists() && built.cli.exists()) {
        let programs = ["--bin=longshore-node", "--bin=cluster-cli", "--bin=docker-credential-longshore"];
        cargo_build(&programs, &target, &profile);
    }
    built
}

fn cargo_build(arguments: &[&str], target: &Path, profile: &Path) {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(repository()).arg("build").args(arguments).arg("--target-dir").arg(target);
    // `.ci/time-tests` sets this variable, which would also rerun build scripts.
    remove_package_variables(&mut command).env_remove("RUSTC_BOOTSTRAP");
    // The directory is named after the profile, except that `dev` uses `debug`.
    if !profile.ends_with("debug") {
        command.arg("--profile").arg(profile.file_name().expect("a profile has a name"));
    }
    let status = command.status().expect("cargo runs");
    assert!(status.success(), "failed to build the binaries under test");
}

/// Keeps a nested cargo from inheriting this package's variables, which would rerun the build scripts every time.
pub fn remove_package_variables(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_CRATE_", "CARGO_BIN_"].iter().any(|prefix| text.starts_with(prefix))
        {
            command.env_remove(&name);
        }
    }
    command
}
