//! Starts and stops the servers that are compared, each with a new store.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use http::Method;
use rustix::fs::syncfs;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use test_support::ports::Ports;
use tests::client::{Client, HttpRequest};
use tests::cluster::{self, Cluster, HttpTransport, WAIT_TIMEOUT};
use tests::{certificate, environment, wait};

use crate::load::Target;

/// Files in the directory of a server other than Longshore.
const CERTIFICATE: &str = "registry.crt";
const KEY: &str = "registry.key";
const PASSWORDS: &str = "htpasswd";
/// nginx's login.
const USER: &str = "bench";
const PASSWORD: &str = "password";

/// How clients reach a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    /// Plain HTTP without login.
    Plain,
    /// TLS, with the login that [`Product::login`] describes.
    Tls,
}

/// A kind of server, with its options or the path of its program.
pub(crate) enum Product {
    Longshore(cluster::Options),
    Distribution(PathBuf),
    /// With the parameters of its storage driver.
    DistributionWithS3(PathBuf, Value),
    Zot(PathBuf),
    /// With `"commit": true`, without which zot acknowledges a push before it is on the disk.
    ZotWithCommit(PathBuf),
    Nginx(PathBuf),
}

impl Product {
    /// The login that the server requires with [`Security::Tls`].
    pub(crate) fn login(&self) -> &'static str {
        match self {
            Product::Longshore(_) => "a bearer token on every request",
            Product::Distribution(_)
            | Product::DistributionWithS3(..)
            | Product::Zot(_)
            | Product::ZotWithCommit(_) => {
                "no login, because htpasswd runs a slow hash for every request, and tokens need a separate server"
            }
            Product::Nginx(_) => "Basic authentication on every request, against an unhashed password",
        }
    }
}

pub(crate) enum Server {
    Longshore(Box<Cluster>),
    Other(OtherServer),
}

impl Server {
    /// Starts a server with plain HTTP. `directory` must not exist yet.
    pub(crate) async fn start(product: &Product, directory: &Path) -> io::Result<Server> {
        Server::start_with(product, Security::Plain, directory).await
    }

    pub(crate) async fn start_with(product: &Product, security: Security, directory: &Path) -> io::Result<Server> {
        fs::create_dir(directory)?;
        let ports = Ports::reserve(1);
        let (address, data, file) = (ports.address(0), directory.join("data"), directory.join("config.json"));
        // The directory of the certificate, its key and the passwords.
        let secrets = (security == Security::Tls).then_some(directory);
        let (program, arguments, config) = match product {
            Product::Longshore(options) => {
                let options = match security {
                    Security::Plain => options.clone(),
                    Security::Tls => {
                        cluster::Options { transport: HttpTransport::Https, login: true, ..options.clone() }
                    }
                };
                return Ok(Server::Longshore(Box::new(Cluster::start(1, options).await)));
            }
            Product::Distribution(program) => {
                let driver = json!({ "filesystem": { "rootdirectory": data } });
                (program, &["serve"][..], distribution_config(address, driver, secrets))
            }
            Product::DistributionWithS3(program, parameters) => {
                (program, &["serve"][..], distribution_config(address, json!({ "s3": parameters }), secrets))
            }
            Product::Zot(program) | Product::ZotWithCommit(program) => {
                let storage = json!({ "rootDirectory": data, "gc": false, "commit": matches!(product, Product::ZotWithCommit(_)) });
                (program, &["serve"][..], zot_config(address, &storage, secrets))
            }
            Product::Nginx(program) => (program, &["-p", ".", "-c"][..], nginx_config(address, secrets)),
        };
        secrets.map(write_secrets).transpose()?;
        let url = match (security, product) {
            (Security::Plain, _) => format!("http://{address}"),
            (Security::Tls, Product::Nginx(_)) => format!("https://{USER}:{PASSWORD}@{address}"),
            (Security::Tls, _) => format!("https://{address}"),
        };
        let certificate = secrets.map(|secrets| secrets.join(CERTIFICATE));
        fs::create_dir(&data)?;
        fs::write(&file, config)?;
        let (mut command, log) = (Command::new(std::path::absolute(program)?), directory.join("server.log"));
        // Distribution exports traces by default.
        environment::isolate(&mut command).env("OTEL_TRACES_EXPORTER", "none").current_dir(directory);
        let output = File::create(&log)?;
        command.args(arguments).arg(file).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let mut server = OtherServer { child: command.spawn()?, ports, data, url, certificate };
        if let Err(reason) = server.await_ready().await {
            return Err(io::Error::other(format!("{reason}; its log says: {}", fs::read_to_string(log)?.trim())));
        }
        Ok(Server::Other(server))
    }

    pub(crate) fn target(&self) -> Target {
        match self {
            Server::Longshore(cluster) => Target::from(&cluster.regions[0]),
            Server::Other(server) => {
                Target { url: server.url.clone(), pids: server.pids(), certificate: server.certificate.clone() }
            }
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        match self {
            Server::Longshore(cluster) => cluster.regions[0].http,
            Server::Other(server) => server.ports.address(0),
        }
    }

    /// Syncs the file system, so that the next measurement pays for no earlier writes.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let directory = match self {
            Server::Longshore(cluster) => cluster.regions[0].data(),
            Server::Other(server) => server.data.clone(),
        };
        Ok(syncfs(File::open(directory)?)?)
    }

    /// Stops the server and frees most of its disk space. Its files stay in `directory`, because ext4 is slow to create
    /// files soon after many were deleted, which would distort the next round.
    pub(crate) fn stop(self, directory: &Path) -> io::Result<()> {
        match self {
            Server::Longshore(mut cluster) => {
                cluster.kill(0);
                fs::rename(cluster.regions[0].data(), directory.join("data"))?;
            }
            Server::Other(server) => drop(server),
        }
        for_each_large_file(directory, &|path| File::create(path).map(drop))
    }
}

fn for_each_large_file(directory: &Path, action: &impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            for_each_large_file(&entry.path(), action)?;
        } else if metadata.len() >= 1 << 20 {
            action(&entry.path())?;
        }
    }
    Ok(())
}

/// A server other than Longshore. It is killed on drop.
pub(crate) struct OtherServer {
    child: Child,
    ports: Ports,
    data: PathBuf,
    /// Includes the login, if there is one.
    url: String,
    certificate: Option<PathBuf>,
}

impl OtherServer {
    async fn await_ready(&mut self) -> Result<(), String> {
        let client = &Client::new(self.url.trim_start_matches("http://"));
        let poll = || {
            let exit = self.child.try_wait().ok().flatten();
            async move {
                if let Some(status) = exit {
                    return Ok(Err(format!("it stopped with {status}")));
                }
                match client.send(HttpRequest::new(Method::GET, "/v2/")).await {
                    Ok(response) if response.status.is_success() => Ok(Ok(())),
                    other => Err(format!("GET /v2/ returned {other:?}")),
                }
            }
        };
        wait::try_until(WAIT_TIMEOUT, poll).await?
    }

    /// The process, followed by its workers.
    fn pids(&self) -> Vec<u32> {
        let parent = format!("\nPPid:\t{}\n", self.child.id());
        let is_worker =
            |pid: &u32| fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains(&parent));
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let workers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_worker);
        std::iter::once(self.child.id()).chain(workers).collect()
    }
}

impl Drop for OtherServer {
    fn drop(&mut self) {
        // The id of a process that was waited for may have been reused.
        if matches!(self.child.try_wait(), Ok(None)) {
            for pid in self.pids().into_iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
                kill_process(pid, Signal::KILL).ok();
            }
            self.child.wait().ok();
        }
    }
}

fn write_secrets(directory: &Path) -> io::Result<()> {
    let pair = certificate::shared();
    fs::write(directory.join(CERTIFICATE), &pair.certificate)?;
    fs::write(directory.join(KEY), &pair.key)?;
    fs::write(directory.join(PASSWORDS), format!("{USER}:{{PLAIN}}{PASSWORD}\n"))
}

fn distribution_config(address: SocketAddr, mut storage: Value, secrets: Option<&Path>) -> String {
    storage["cache"] = json!({ "blobdescriptor": "inmemory" });
    let mut config = json!({
        "version": "0.1",
        "log": { "level": "error", "accesslog": { "disabled": true } },
        "storage": storage,
        "http": { "addr": address },
    });
    if let Some(secrets) = secrets {
        config["http"]["tls"] = json!({ "certificate": secrets.join(CERTIFICATE), "key": secrets.join(KEY) });
    }
    config.to_string()
}

/// The keys are those of `pkg/api/config/config.go` in zot's source.
fn zot_config(address: SocketAddr, storage: &Value, secrets: Option<&Path>) -> String {
    let mut config = json!({
        "log": { "level": "error" },
        "storage": storage,
        "http": { "address": address.ip(), "port": address.port().to_string() },
    });
    if let Some(secrets) = secrets {
        config["http"]["tls"] = json!({ "cert": secrets.join(CERTIFICATE), "key": secrets.join(KEY) });
    }
    config.to_string()
}

/// Serves static files. WebDAV lets the client store them with the requests of an ordinary push.
fn nginx_config(address: SocketAddr, secrets: Option<&Path>) -> String {
    // Under root, the workers would otherwise run as a user who cannot enter the temporary directory.
    let user = if geteuid().is_root() { "user root;" } else { "" };
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
    let listen = match secrets {
        None => format!("listen {address} reuseport;"),
        Some(secrets) => {
            let [certificate, key, passwords] = [CERTIFICATE, KEY, PASSWORDS].map(|name| secrets.join(name));
            format!(
                "listen {address} reuseport ssl;
                ssl_protocols TLSv1.3; ssl_certificate {certificate:?}; ssl_certificate_key {key:?};
                auth_basic registry; auth_basic_user_file {passwords:?};"
            )
        }
    };
    format!(
        "{user} daemon off; worker_processes auto; pid nginx.pid; error_log stderr;
        events {{}}
        http {{
            {}
            access_log off; sendfile on; tcp_nopush on; keepalive_requests 10000000; client_max_body_size 0;
            server {{
                {listen}
                root data; dav_methods PUT; create_full_put_path on;
                location = /v2/ {{ return 200; }}
                location ~ /uploads/$ {{ add_header Location ${{uri}}new always; return 202; }}
                location ~ /uploads/new$ {{ rewrite ^(.*)/uploads/new$ $1/$arg_digest break; }}
            }}
        }}",
        temporary.join(" ")
    )
}
