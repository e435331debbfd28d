//! Locates `longshore-node`: at `--node-binary`, or next to this executable.

use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::Failure;

/// Returns the path of the node binary. Under `cargo run`, builds it first unless a path was given.
pub(crate) async fn find(explicit_path: Option<PathBuf>) -> Result<PathBuf, Failure> {
    if let Some(path) = explicit_path {
        return require_file(path, "pass the path of `longshore-node` with --node-binary");
    }
    let current_exe = std::env::current_exe().map_err(|error| {
        Failure::failed(format!("cannot determine the path of cluster-cli: {error}"), "add --node-binary FILE")
    })?;
    // An installed program inherits CARGO when another project's tests or build scripts run it.
    let is_cargo_run = std::env::var_os("CARGO_PKG_NAME").is_some_and(|name| name == env!("CARGO_PKG_NAME"));
    if let Some(cargo) = std::env::var_os("CARGO").filter(|_| is_cargo_run) {
        build(Path::new(&cargo), &current_exe).await?;
    }
    require_file(
        current_exe.with_file_name("longshore-node"),
        "build it with `cargo build --bin longshore-node`, or add --node-binary FILE",
    )
}

fn require_file(path: PathBuf, hint: &str) -> Result<PathBuf, Failure> {
    if path.is_file() { Ok(path) } else { Err(Failure::failed(format!("file not found: {}", path.display()), hint)) }
}

async fn build(cargo: &Path, current_exe: &Path) -> Result<(), Failure> {
    let mut command = Command::new(cargo);
    // `--package node` would select different features than `cargo run` did, and recompile the shared dependencies.
    command.args(["build", "--workspace", "--bin", "longshore-node"]).args(profile_args(current_exe));
    if let Some(package) = std::env::var_os("CARGO_MANIFEST_DIR") {
        command.arg("--manifest-path").arg(Path::new(&package).join("Cargo.toml"));
    }
    // Hide cargo's per-package variables from the nested build. Build scripts watch them, so their crates and all
    // dependents would be recompiled at every start.
    for (name, _) in std::env::vars_os() {
        if is_package_variable(&name.to_string_lossy()) {
            command.env_remove(&name);
        }
    }
    match command.status().await {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::failed("cannot build longshore-node", "see the compiler output above")),
        Err(error) => Err(Failure::io("run", cargo, &error, "add --node-binary FILE")),
    }
}

/// True for variables that describe the package cargo is running, as opposed to global build settings.
fn is_package_variable(name: &str) -> bool {
    ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_CRATE_", "CARGO_BIN_"].iter().any(|prefix| name.starts_with(prefix))
}

/// Cargo arguments that select this executable's build profile, inferred from its directory name.
fn profile_args(current_exe: &Path) -> Vec<String> {
    match current_exe.parent().and_then(Path::file_name).and_then(|name| name.to_str()) {
        None | Some("debug") => vec![],
        Some("release") => vec!["--release".to_owned()],
        Some(other) => vec!["--profile".to_owned(), other.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_build_drops_only_package_variables() {
        assert!(is_package_variable("CARGO_PKG_NAME") && is_package_variable("CARGO_MANIFEST_LINKS"));
        assert!(!is_package_variable("CARGO_TARGET_DIR") && !is_package_variable("CARGO_HOME"));
    }

    #[test]
    fn node_is_built_with_the_cli_profile() {
        let none: [&str; 0] = [];
        assert_eq!(profile_args(Path::new("/t/debug/cluster-cli")), none);
        assert_eq!(profile_args(Path::new("/t/release/cluster-cli")), ["--release"]);
        assert_eq!(profile_args(Path::new("/t/bench/cluster-cli")), ["--profile", "bench"]);
    }
}
