//! Runs a real CNCF distribution server.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use serde_json::json;
use tempfile::TempDir;
use test_support::ports::Ports;
use tokio::net::TcpStream;

use super::WAIT_TIMEOUT;
use super::message::Received;
use crate::client::{Client, HttpRequest, HttpResponse, Payload};
use crate::environment::isolate;
use crate::wait;

const FORWARDED_HEADERS: [&str; 5] = ["accept", "content-range", "content-type", "if-none-match", "range"];

/// Killed on drop.
pub(super) struct Distribution {
    process: Child,
    client: Client,
    directory: TempDir,
    pub(super) is_version_2: bool,
    _ports: Ports,
}

impl Distribution {
    pub(super) async fn start(program: &Path) -> Distribution {
        let (ports, directory) = (Ports::reserve(1), TempDir::new().expect("a temporary directory"));
        let (address, file) = (ports.address(0), directory.path().join("config.yml"));
        let config = json!({
            "version": "0.1",
            "log": {"level": "error", "accesslog": {"disabled": true}},
            "storage": {"filesystem": {"rootdirectory": directory.path().join("storage")}, "delete": {"enabled": true}},
            "http": {"addr": address, "relativeurls": true},
        });
        fs::write(&file, config.to_string()).expect("the test directory is writable");
        let version = Command::new(program).arg("--version").output();
        let version = version.expect("LONGSHORE_TEST_DISTRIBUTION names a program").stdout;
        let is_version_2 = !String::from_utf8_lossy(&version).contains("/v3");
        let process = isolate(&mut Command::new(program))
            .arg("serve")
            .arg(file)
            .env("OTEL_TRACES_EXPORTER", "none")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(directory.path().join("log")).expect("the test directory is writable"))
            .spawn()
            .expect("distribution starts");
        let client = Client::new(address.to_string());
        let server = Distribution { process, client, directory, is_version_2, _ports: ports };
        let log = || fs::read_to_string(server.directory.path().join("log")).unwrap_or_default();
        let connect = || async { TcpStream::connect(address).await.map_err(|error| format!("{error}; {}", log())) };
        wait::until("distribution to listen", WAIT_TIMEOUT, connect).await;
        server
    }

    pub(super) fn storage_directory(&self) -> PathBuf {
        self.directory.path().join("storage")
    }

    pub(super) async fn respond(&self, received: &Received, body: Bytes) -> HttpResponse {
        let payload = if body.is_empty() { Payload::Empty } else { Payload::Literal(body) };
        let mut request = HttpRequest::new(received.method.clone(), received.target()).payload(payload);
        for (name, value) in received.headers.iter().filter(|(name, _)| FORWARDED_HEADERS.contains(&name.as_str())) {
            request = request.header(name.as_str(), value.to_str().unwrap_or_default());
        }
        let response = self.client.send(request).await;
        let mut response = response.unwrap_or_else(|error| HttpResponse::new(502, format!("{error:?}").into()));
        response.headers.remove("transfer-encoding");
        response
    }
}

impl Drop for Distribution {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
