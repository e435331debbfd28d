//! Runs a local MinIO server for regions that store their blobs in a bucket.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;
use rustix::process::{Pid, Signal, kill_process};
use test_support::ports::Ports;
use test_support::skip::{Requirement, skip};

use crate::certificate;
use crate::client::{Client, HttpRequest, Payload};
use crate::config::quoted;
use crate::environment::isolate;

pub mod proxy;
pub mod unreliable;

/// Path of the MinIO binary, if it is not in `PATH`.
const MINIO_VARIABLE: &str = "LONGSHORE_TEST_MINIO";
const USER: &str = "longshore";
const SECRET: &str = "longshore-secret";
/// Limits the wait for startup to about one minute.
const STARTUP_POLLS_MAX: usize = 3000;
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Path of a file that lists external object stores for all tests to use. See `tests/stores/run`.
const STORES_VARIABLE: &str = "LONGSHORE_TEST_STORES";

/// Bucket settings for the region whose first node is `index`, or nothing if no external stores are configured. `name`
/// must be unique to the cluster.
pub(crate) fn external_store_settings(index: usize, name: &str) -> Vec<(&'static str, String)> {
    let Some(file) = std::env::var_os(STORES_VARIABLE) else { return Vec::new() };
    let text = fs::read_to_string(&file).expect("LONGSHORE_TEST_STORES names a file");
    let stores: Vec<&str> = text.lines().collect();
    let fields: Vec<&str> = stores[index % stores.len()].split(' ').collect();
    let [bucket, endpoint, keys] = fields[..] else {
        panic!("each line must hold a bucket, an endpoint and a credentials file")
    };
    vec![
        ("storage.bucket", quoted(format!("{bucket}/{name}/{index}"))),
        ("storage.bucket_endpoint", quoted(endpoint)),
        ("storage.bucket_credentials", quoted(keys)),
    ]
}

/// A MinIO server, killed on drop.
#[derive(Debug)]
pub struct MinioServer {
    program: PathBuf,
    address: SocketAddr,
    directory: PathBuf,
    process: Option<Child>,
    /// Keeps the port while the server is down. `None` if the caller chose the address.
    reservation: Option<Ports>,
    /// Injects the faults of the [`unreliable`] profile. Connections with TLS bypass it.
    profile: Option<proxy::Proxy>,
}

/// Finds MinIO: in `LONGSHORE_TEST_MINIO`, where `.ci/install-tools` puts it, or in `PATH`.
pub fn find_minio() -> Option<PathBuf> {
    let named = std::env::var_os(MINIO_VARIABLE).map(PathBuf::from);
    let installed = std::iter::once(crate::binaries::target_directory().join("tools/bin"));
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let folders = installed.chain(std::env::split_paths(&paths));
    named.or_else(|| folders.map(|folder| folder.join("minio")).find(|file| file.is_file()))
}

impl MinioServer {
    /// Like [`Server::start`], on a reserved loopback port. Without MinIO, reports the test as skipped and returns
    /// `None`.
    pub fn start_or_skip(directory: &Path, buckets: &[&str]) -> Option<MinioServer> {
        let Some(program) = find_minio() else {
            skip(Requirement::Minio, &format!("MinIO was not found: run .ci/install-tools, or set {MINIO_VARIABLE}"));
            return None;
        };
        let ports = Ports::reserve(1);
        let mut server = MinioServer::start(program, ports.address(0), directory, buckets);
        server.reservation = Some(ports);
        if unreliable::is_enabled() {
            let proxy = unreliable::proxy(server.address, crate::scale::seed("unreliable bucket"));
            proxy.set_faults(&unreliable::FAULTS);
            server.profile = Some(proxy);
        }
        Some(server)
    }

    /// Starts a server that stores its data in `directory` and has the given buckets.
    pub fn start(program: PathBuf, address: SocketAddr, directory: &Path, buckets: &[&str]) -> MinioServer {
        for bucket in buckets {
            fs::create_dir_all(directory.join("objects").join(bucket)).expect("the test directory is writable");
        }
        let keys = format!("aws_access_key_id = {USER}\naws_secret_access_key = {SECRET}\n");
        fs::write(directory.join("keys"), keys).expect("the test directory is writable");
        let mut server = MinioServer {
            program,
            address,
            directory: directory.to_path_buf(),
            process: None,
            reservation: None,
            profile: None,
        };
        server.restart();
        server
    }

    /// Restarts the server and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.kill();
        let log = File::options().append(true).create(true).open(self.directory.join("log"));
        let log = log.expect("the test directory is writable");
        let child = isolate(&mut Command::new(&self.program))
            .arg("server")
            .arg(self.directory.join("objects"))
            .arg("--certs-dir")
            .arg(self.directory.join("certificates"))
            .args(["--address", &self.address.to_string(), "--quiet"])
            .env("MINIO_ROOT_USER", USER)
            .env("MINIO_ROOT_PASSWORD", SECRET)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the file handle can be cloned"))
            .stderr(log)
            .spawn();
        self.process = Some(child.expect("the server starts"));
        let is_listening = |_| {
            std::thread::sleep(STARTUP_POLL_INTERVAL);
            TcpStream::connect(self.address).is_ok()
        };
        assert!((0..STARTUP_POLLS_MAX).any(is_listening), "MinIO did not start; see its log");
    }

    /// Restarts the server with TLS. Returns the node settings needed in addition to [`MinioServer::settings`].
    pub fn enable_tls(&mut self) -> Vec<(&'static str, String)> {
        let (folder, pair) = (self.directory.join("certificates"), certificate::shared());
        fs::create_dir_all(&folder).expect("the test directory is writable");
        for (name, text) in [("public.crt", &pair.certificate), ("private.key", &pair.key)] {
            fs::write(folder.join(name), text).expect("the test directory is writable");
        }
        self.restart();
        vec![
            ("storage.bucket_endpoint", quoted(format!("https://{}", self.address))),
            ("storage.bucket_ca_file", quoted(folder.join("public.crt").display())),
        ]
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().ok();
            process.wait().expect("a killed child can be waited for");
        }
    }

    /// Sends SIGSTOP or SIGCONT. A paused server accepts connections but never responds.
    pub fn set_paused(&self, is_paused: bool) {
        let process = self.process.as_ref().expect("the server is running");
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        kill_process(Pid::from_child(process), signal).expect("the server can be signalled");
    }

    pub fn address(&self) -> SocketAddr {
        self.profile.as_ref().map_or(self.address, proxy::Proxy::address)
    }

    /// Writes the object `BUCKET/KEY` with a presigned URL of signature version 2, the simplest that MinIO accepts.
    pub async fn put(&self, path: &str, content: &[u8]) {
        let (key, expires) = (hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes()), "9999999999");
        let signature = BASE64_STANDARD.encode(hmac::sign(&key, format!("PUT\n\n\n{expires}\n/{path}").as_bytes()));
        let query = [("AWSAccessKeyId", USER), ("Expires", expires), ("Signature", &signature)];
        let url = format!("/{path}?{}", serde_urlencoded::to_string(query).expect("pairs of strings"));
        let request = HttpRequest::new(http::Method::PUT, url).payload(Payload::Literal(content.to_vec().into()));
        // MinIO listens before it is ready.
        crate::wait::until("MinIO to accept an object", Duration::from_mins(1), || async {
            let response = Client::new(self.address.to_string()).send(request.clone()).await;
            let response = response.map_err(|error| format!("{error:?}"))?;
            if response.status.is_success() { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }

    /// Node settings that store blobs in `bucket` under `prefix`.
    pub fn settings(&self, bucket: &str, prefix: &str) -> Vec<(&'static str, String)> {
        self.settings_via(self.address(), bucket, prefix)
    }

    /// Like [`MinioServer::settings`], for a node that connects through `address`, such as a proxy.
    pub fn settings_via(&self, address: SocketAddr, bucket: &str, prefix: &str) -> Vec<(&'static str, String)> {
        vec![
            ("storage.bucket", quoted(format!("s3://{bucket}/{prefix}"))),
            ("storage.bucket_endpoint", quoted(format!("http://{address}"))),
            ("storage.bucket_credentials", quoted(self.directory.join("keys").display())),
        ]
    }

    /// The server as an alias of MinIO's client `mc`.
    pub fn url_with_credentials(&self) -> String {
        format!("http://{USER}:{SECRET}@{}", self.address)
    }

    /// The parameters of Distribution's `s3` storage driver for `bucket`.
    pub fn distribution_driver(&self, bucket: &str) -> serde_json::Value {
        serde_json::json!({
            "regionendpoint": format!("http://{}", self.address), "secure": false, "forcepathstyle": true,
            "region": "us-east-1", "bucket": bucket, "accesskey": USER, "secretkey": SECRET,
        })
    }

    /// Paths of the objects whose key contains `part`. MinIO stores each object as a directory.
    pub fn objects(&self, part: &str) -> Vec<PathBuf> {
        let (mut found, mut pending) = (Vec::new(), vec![self.directory.join("objects")]);
        while let Some(folder) = pending.pop() {
            if folder.join("xl.meta").exists() {
                if folder.to_string_lossy().contains(part) {
                    found.push(folder);
                }
                continue;
            }
            let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
            // MinIO's internal files start with a dot.
            let is_internal =
                |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
            pending.extend(entries.filter(|path| path.is_dir() && !is_internal(path)));
        }
        found
    }

    /// Multipart uploads that were neither completed nor aborted.
    pub fn uploads(&self) -> Vec<PathBuf> {
        let multipart_dir = self.directory.join("objects/.minio.sys/multipart");
        let entries = fs::read_dir(multipart_dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let has_any = |path: &PathBuf| fs::read_dir(path).is_ok_and(|mut uploads| uploads.next().is_some());
        entries.filter(|path| path.is_dir() && has_any(path)).collect()
    }

    /// Data objects of large blobs that no marker refers to. An interrupted upload leaves these behind.
    pub fn orphans(&self) -> Vec<PathBuf> {
        let known: Vec<String> = self.objects("/data/").iter().map(|path| file_name(path)).collect();
        let is_known = |copy: String| known.iter().any(|known| known.contains(&format!("-{copy}.")));
        self.objects("/large/").into_iter().filter(|path| !is_known(file_name(path))).collect()
    }

    /// Markers of large blobs whose data object is missing.
    pub fn dangling_markers(&self) -> Vec<PathBuf> {
        // Listed first, because a concurrent upload writes its pointer after its data.
        let pointers = self.objects("/data/");
        let known: Vec<String> = self.objects("/large/").iter().map(|path| file_name(path)).collect();
        let is_dangling = |path: &PathBuf| {
            let name = file_name(path);
            let copy = name.split_once('-').and_then(|(_, copy)| copy.split_once('.'));
            copy.is_some_and(|(copy, size)| size != "groups" && !known.iter().any(|known| known == copy))
        };
        pointers.into_iter().filter(is_dangling).filter(|path| path.join("xl.meta").exists()).collect()
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl Drop for MinioServer {
    fn drop(&mut self) {
        self.kill();
    }
}
