//! Obtains an account's name and secret: from a saved login, a command, or the configuration of docker and podman.

use std::path::Path;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::failure::describe_io_error;
use crate::keys::{SecretSource, env_path};

pub(crate) const OWN_HELPER: &str = "longshore";
/// A credential helper may renew a login, or ask for the passphrase of a keychain.
const PROGRAM_TIMEOUT: Duration = Duration::from_mins(2);
/// What a credential helper prints if it has no login for a host.
const NOT_FOUND: &str = "credentials not found";
/// The name under which a credential helper stores an identity token.
const TOKEN_USERNAME: &str = "<token>";

const CONFIG_KIB_MAX: u64 = 16 * 1024;

/// A name and its secret. `None` is an anonymous client. Docker's identity token is one of the registry's refresh
/// tokens, which it accepts as a secret with an empty name.
pub(super) type Credentials = Option<(String, String)>;

pub(super) async fn obtain(source: &SecretSource, host: &str) -> Result<Credentials, String> {
    match source {
        SecretSource::Anonymous => Ok(None),
        SecretSource::Docker => from_docker(host).await,
        SecretSource::SingleSignOn => Ok(Some(from_helper(OWN_HELPER, host).await?.ok_or("your login has ended")?)),
        SecretSource::Saved { username, secret } => Ok(Some((username.clone(), secret.clone()))),
        SecretSource::Command { username, command } => {
            let printed = run(Command::new("/bin/sh").arg("-c").arg(command), "").await;
            let printed = printed.map_err(|reason| format!("--password-command failed: {reason}"))?;
            let secret = domain::text::first_line(&printed);
            let warning = domain::text::secret_warning(secret);
            crate::output::warn(&warning.map(|problem| format!("the output of --password-command {problem}")));
            Ok(Some((username.clone(), secret.to_owned())))
        }
    }
}

/// A Docker credential helper, beside this program or on the `PATH`.
pub(crate) fn helper(name: &str) -> Command {
    let program = format!("docker-credential-{name}");
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(&program));
    Command::new(beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from(program)))
}

/// Returns the standard output. An error never quotes it, because it may be a secret.
pub(crate) async fn run(command: &mut Command, input: &str) -> Result<String, String> {
    let _pause = spinner::pause();
    let running = async {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            let _exited_early = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(PROGRAM_TIMEOUT, running).await.map_err(|_| "it did not end in 2 minutes")?;
    let output = output.map_err(|error| describe_io_error(&error))?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() || printed.starts_with(NOT_FOUND) { Ok(printed) } else { Err(output.status.to_string()) }
}

async fn from_helper(name: &str, host: &str) -> Result<Credentials, String> {
    let printed = run(helper(name).arg("get"), host).await;
    let printed = printed.map_err(|reason| format!("docker-credential-{name} failed: {reason}"))?;
    Ok(parse_helper_output(&printed))
}

fn parse_helper_output(printed: &str) -> Credentials {
    let (name, secret) = pair(&serde_json::from_str::<Value>(printed).ok()?, "Username", "Secret")?;
    Some((if name == TOKEN_USERNAME { String::new() } else { name }, secret))
}

/// Reads an entry of `auths`. Beside an identity token, `auth` has no password.
fn from_entry(entry: &Value) -> Credentials {
    if let Some(token) = entry["identitytoken"].as_str().filter(|token| !token.is_empty()) {
        return Some((String::new(), token.to_owned()));
    }
    entry["auth"].as_str().and_then(credentials::decode_basic_auth).or_else(|| pair(entry, "username", "password"))
}

fn pair(entry: &Value, name: &str, secret: &str) -> Credentials {
    let text = |key: &str| entry[key].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    text(name).zip(text(secret))
}

async fn from_docker(host: &str) -> Result<Credentials, String> {
    let under = |variable: &str, path: &str| env_path(variable).map(|directory| directory.join(path));
    let without_session = || Some(format!("/run/containers/{}/auth.json", rustix::process::getuid().as_raw()).into());
    let files = [
        env_path("REGISTRY_AUTH_FILE"),
        under("DOCKER_CONFIG", "config.json").or_else(|| under("HOME", ".docker/config.json")),
        under("XDG_RUNTIME_DIR", "containers/auth.json").or_else(without_session),
        under("XDG_CONFIG_HOME", "containers/auth.json").or_else(|| under("HOME", ".config/containers/auth.json")),
    ];
    for file in files.into_iter().flatten() {
        let config = read_config(&file)?;
        let saved = entry_for(&config["auths"], host);
        // With a `credsStore`, docker still lists each host in `auths`.
        let store = saved.map(|(key, _)| (key, &config["credsStore"]));
        let mut found = None;
        if let Some((key, Value::String(name))) = entry_for(&config["credHelpers"], host).or(store)
            && !name.is_empty()
        {
            found = from_helper(name, key).await?;
        }
        if let Some(found) = found.or_else(|| from_entry(saved?.1)) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// As for Docker, a missing or empty file has no logins. Neither has one that belongs to another user.
fn read_config(file: &Path) -> Result<Value, String> {
    let Ok(opened) = std::fs::File::open(file) else { return Ok(Value::Null) };
    let invalid = |error: &dyn std::fmt::Display| format!("cannot read {}: {error}", file.display());
    let text = domain::encoding::read_text(opened, CONFIG_KIB_MAX).map_err(|error| invalid(&error))?;
    // Docker reads only the first value, too.
    let first = serde_json::Deserializer::from_str(&text).into_iter().next();
    first.unwrap_or(Ok(Value::Null)).map_err(|error| invalid(&error))
}

/// A key is a host or a URL.
fn entry_for<'a>(entries: &'a Value, host: &str) -> Option<(&'a String, &'a Value)> {
    entries.as_object()?.iter().find(|(key, _)| {
        let address = key.rsplit_once("://").map_or(key.as_str(), |(_, rest)| rest);
        address.split('/').next().is_some_and(|name| name.trim_end_matches(":443").eq_ignore_ascii_case(host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_login_counts_only_for_its_own_host_and_port() {
        let matches = |key: &str| entry_for(&serde_json::json!({ key: {} }), "r.example.com").is_some();
        assert!(["r.example.com", "R.example.com:443", "https://r.example.com/v2/"].into_iter().all(matches));
        assert!(!["r.example.com:5000", "r.example.com.test", "a.test/r.example.com"].into_iter().any(matches));
    }

    #[test]
    fn identity_token_of_a_helper_has_no_name() {
        let found = parse_helper_output(r#"{"Username":"<token>","Secret":"lsf1-x"}"#);
        assert_eq!(found, Some((String::new(), "lsf1-x".to_owned())));
    }
}
