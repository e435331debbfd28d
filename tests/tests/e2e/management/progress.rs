//! A command that takes long shows on a terminal that it is working.

use std::path::{Path, PathBuf};
use std::process::Command;

use tests::binaries;

use super::consent::Terminal;
use super::management_api::fixture::Fixture;

/// A command that opens the pipe waits until it has a writer.
fn make_pipe(directory: &Path) -> PathBuf {
    let pipe = directory.join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    pipe
}

#[tokio::test]
#[ignore = "runs by area"]
async fn silent_command_shows_that_it_is_working() {
    let fixture = Fixture::start(1).await;
    let pipe = make_pipe(fixture.cluster.directory());
    let mut terminal = Terminal::run(&fixture, &format!("user import {}", pipe.display()));
    terminal.await_question("working (").await;
    std::fs::write(&pipe, "# no accounts\n").expect("the command reads the pipe");
    assert_eq!(terminal.exit_code().await, Some(2));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn silent_maintenance_command_shows_that_it_is_working() {
    let directory = tempfile::tempdir().expect("a directory");
    let pipe = make_pipe(directory.path());
    let node = binaries::binaries().node.display();
    let mut terminal = Terminal::start(&format!("{node} config check --config {}", pipe.display()));
    terminal.await_question("working (").await;
    std::fs::write(&pipe, "unknown = 1\n").expect("the command reads the pipe");
    assert_ne!(terminal.exit_code().await, Some(0));
}
