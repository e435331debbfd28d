//! Activates an injected bug, so that fault tests can show that they detect it. Only built with the `planted` feature.

use std::process::ExitCode;

use domain::injected::{Bug, inject_globally, is_active};

const VARIABLE: &str = "LONGSHORE_PLANTED";

/// Activates the bug named in the environment. Fails with the usage exit code if the name is missing or unknown.
pub(crate) fn activate_from_env() -> Result<(), ExitCode> {
    let name = std::env::var(VARIABLE).unwrap_or_default();
    if let Some(bug) = Bug::parse(&name) {
        inject_globally(bug);
        return Ok(());
    }
    eprintln!("error: this build injects a bug for testing, but {VARIABLE} does not name a known bug");
    eprintln!("next: use a build without the `planted` feature, or for a test set it to one of:");
    Bug::ALL.iter().for_each(|bug| eprintln!("  {bug}: {}", bug.about()));
    Err(ExitCode::from(2))
}

/// Logs each active bug as an error, so that it cannot be overlooked.
pub(crate) fn log_active() {
    for bug in Bug::ALL.iter().filter(|bug| is_active(**bug)) {
        tracing::error!(
            code = "injected_bug_enabled",
            %bug,
            description = bug.about(),
            "INJECTED BUG ENABLED: this node will lose or corrupt data"
        );
    }
}
