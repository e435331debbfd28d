//! A command that takes long shows on a terminal that it is working.

use std::process::Command;

use super::consent::Terminal;
use super::management_api::fixture::Fixture;

#[tokio::test]
#[ignore = "runs by area"]
async fn silent_command_shows_that_it_is_working() {
    let fixture = Fixture::start(1).await;
    let pipe = fixture.cluster.directory().join("htpasswd");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    // The command waits until the pipe has a writer.
    let mut terminal = Terminal::run(&fixture, &format!("user import {}", pipe.display()));
    terminal.await_question("working (").await;
    std::fs::write(&pipe, "# no accounts\n").expect("the command reads the pipe");
    assert_eq!(terminal.exit_code().await, Some(2));
}
