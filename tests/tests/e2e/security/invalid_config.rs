//! A node with an invalid configuration names every mistake, and does not start.

use std::path::Path;

use tests::environment::node_command;

/// Starts a node with an invalid config and returns its standard error.
fn config_error(text: &str, data: &Path) -> String {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("node.toml");
    let text = format!("[storage]\ndata = {:?}\n{text}", data.display().to_string());
    std::fs::write(&file, text).expect("a temporary directory is writable");
    let output = node_command().arg("--config").arg(&file).output().expect("the node runs");
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(64), "{message}");
    assert!(!message.contains("panicked"), "{message}");
    message
}

#[test]
fn all_config_errors_are_reported_before_startup() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let data = directory.path().join("data");
    let message = config_error("[raft]\nprofle = \"lan\"\n[http]\nlisten = \"nonsense\"\n[raaft]\nx = 1\n", &data);
    for part in ["3 problems", "node.toml:4", "raft.profle", "did you mean raft.profile", "http.listen", "raaft"] {
        assert!(message.contains(part), "{part} is not named in:\n{message}");
    }
    // This listener holds the port, so a node that accepted the file could not listen on all interfaces.
    let occupant = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
    let port = occupant.local_addr().expect("the listener is bound").port();
    let message = config_error(&format!("[peer]\nlisten = \"0.0.0.0:{port}\"\n[log]\ncolour = true\n"), &data);
    for part in ["peer.address", "host:port", "log.colour"] {
        assert!(message.contains(part), "{part} is not named in:\n{message}");
    }
    let message = config_error("this is not TOML", &data);
    assert!(message.contains("node.toml:3"), "{message}");
    assert!(!data.exists(), "a refused configuration left files behind");
}
