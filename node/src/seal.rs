//! Loads the seal key, which encrypts the node's secrets at rest. It comes from a file, or from a command that queries
//! a secret manager.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use consensus::SealKeys;
use domain::encoding::read_verbatim;
use runtime::clock;

use crate::config::Config;

pub(crate) const HINT: &str =
    "correct peer.seal_key_file or peer.seal_key_command; no other key can decrypt the node's secrets";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const TEXT_BYTES_MAX: u64 = 64 * 1024;

/// Loads the configured seal keys, if any. Blocks.
pub(crate) fn read(config: &Config) -> Result<SealKeys, String> {
    let peer = &config.peer;
    let (setting, text) = match (&peer.seal_key_file, &peer.seal_key_command) {
        (None, None) => return Ok(SealKeys::default()),
        (Some(_), Some(_)) => return Err("peer.seal_key_file and peer.seal_key_command are both set".to_owned()),
        (Some(file), None) => ("peer.seal_key_file", read_file(file)?),
        (None, Some(command)) => {
            ("peer.seal_key_command", run(command).map_err(|error| format!("peer.seal_key_command: {error}"))?)
        }
    };
    SealKeys::parse(&text).map_err(|error| format!("{setting}: {error}"))
}

/// Reads a key file. The error names the file.
pub(crate) fn read_file(path: &Path) -> Result<String, String> {
    let text = File::open(path).and_then(|file| read_verbatim(file, TEXT_BYTES_MAX / 1024));
    text.map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns the command's standard output. It gets no input, and its standard error goes to the node's log stream.
fn run(command: &str) -> Result<String, String> {
    let _pause = spinner::pause();
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| error.to_string())?;
    let output = child.stdout.take().ok_or("cannot capture the command's output")?;
    // Read concurrently. Otherwise a command with much output would block on a full pipe.
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut text = String::new();
        sender.send(output.take(TEXT_BYTES_MAX).read_to_string(&mut text).map(|_| text))
    });
    let started = clock::now();
    let status = loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => break status,
            None if started.elapsed() >= COMMAND_TIMEOUT => {
                child.kill().and_then(|()| child.wait()).map_err(|error| error.to_string())?;
                return Err(format!("timed out after {} s", COMMAND_TIMEOUT.as_secs()));
            }
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    };
    if !status.success() {
        return Err(format!("failed with {status}"));
    }
    // A background process started by the command may keep the pipe open.
    let text = receiver.recv_timeout(COMMAND_TIMEOUT.saturating_sub(started.elapsed()));
    text.map_err(|_| "the command exited but its output was never closed".to_owned())?
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_output_is_used_only_on_success() {
        assert_eq!(run("echo a key").as_deref(), Ok("a key\n"));
        assert!(run("echo a key; exit 3").expect_err("nonzero exit status").contains('3'));
        assert!(run("/no/such/program").is_err());
    }
}
