//! Images on disk, and the real clients that push and pull them. All programs come from the `PATH`.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::content::{Sha256, sha256};
use tests::environment::isolate;

use crate::regions::{MIB, TIMEOUT, scratch_directory, time};
use crate::testbed::WAIT_TIMEOUT;
use crate::tool;

/// A command line without quoting, kept away from the user's credentials and caches.
fn command(directory: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    let homes = ["HOME", "DOCKER_CONFIG", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR"];
    isolate(&mut command).env_remove("REGISTRY_AUTH_FILE").envs(homes.map(|name| (name, directory)));
    command.args(words).current_dir(directory).stdin(Stdio::null());
    command
}

pub(super) async fn run(directory: &Path, line: &str) -> Result<String, String> {
    let running = tokio::process::Command::from(command(directory, line)).kill_on_drop(true).output();
    let output = tokio::time::timeout(TIMEOUT, running).await.map_err(|_| format!("`{line}` did not finish"))?;
    let output = output.map_err(|error| format!("cannot run `{line}`: {error}; add the program to the PATH"))?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    if output.status.success() { Ok(stdout) } else { Err(format!("`{line}` failed: {stderr}{stdout:.300}")) }
}

/// A server that ends when this is dropped.
pub(super) struct Daemon {
    process: Child,
    pub(super) directory: TempDir,
}

impl Daemon {
    /// Writes `config` to a file of that name, and waits until `check` succeeds. `$DIR` stands for a new directory.
    pub(super) async fn start(line: &str, config: &str, check: &str) -> Result<Daemon, String> {
        let directory = scratch_directory()?;
        let path = directory.path();
        let [line, config, check] = [line, config, check].map(|text| text.replace("$DIR", &path.to_string_lossy()));
        fs::write(path.join("config"), config).map_err(|error| error.to_string())?;
        let spawn = || {
            let log = File::create(path.join("log"))?;
            command(path, &line).stdout(log.try_clone()?).stderr(log).spawn()
        };
        let process = spawn().map_err(|error| format!("cannot run `{line}`: {error}; add the program to the PATH"))?;
        let daemon = Daemon { process, directory };
        let log = || fs::read_to_string(daemon.directory.path().join("log")).unwrap_or_default();
        tool::until(WAIT_TIMEOUT, || daemon.run(&check)).await.map_err(|error| format!("{error}\n{}", log()))?;
        Ok(daemon)
    }

    pub(super) async fn run(&self, line: &str) -> Result<String, String> {
        run(self.directory.path(), &line.replace("$DIR", &self.directory.path().to_string_lossy())).await
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // dockerd must stop its own children and undo its mounts.
        kill_process(Pid::from_child(&self.process), Signal::TERM).ok();
        tool::retry(|| self.process.try_wait().ok().flatten().map(drop).ok_or_else(String::new)).ok();
        self.process.kill().and_then(|()| self.process.wait()).ok();
    }
}

/// An OCI image layout with new layers.
pub(super) struct Image {
    directory: TempDir,
    /// The digests of the layers.
    pub(super) layers: Vec<String>,
}

impl Image {
    pub(super) fn new(layer_sizes: &[u64]) -> Result<Image, String> {
        let mut image = Image { directory: scratch_directory()?, layers: Vec::new() };
        image.write(layer_sizes).map_err(|error| format!("cannot write an image: {error}"))?;
        Ok(image)
    }

    fn write(&mut self, layer_sizes: &[u64]) -> io::Result<()> {
        let root = self.directory.path();
        let blob = |digest: &str| root.join("blobs").join(digest.replace(':', "/"));
        let describe = |kind: &str, digest: &str, size: u64| json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size });
        let store = |kind: &str, content: Value| {
            let text = content.to_string();
            let digest = sha256(text.as_bytes());
            fs::write(blob(&digest), &text).map(|()| describe(kind, &digest, text.len() as u64))
        };
        fs::create_dir_all(root.join("blobs/sha256"))?;
        let mut layers = Vec::new();
        for size in layer_sizes {
            let digest = write_layer(&root.join("layer"), *size)?;
            fs::rename(root.join("layer"), blob(&digest))?;
            layers.push(describe("layer.v1.tar+gzip", &digest, *size));
            self.layers.push(digest);
        }
        let rootfs = json!({ "type": "layers", "diff_ids": self.layers });
        let config = store("config.v1+json", json!({ "architecture": "amd64", "os": "linux", "rootfs": rootfs }))?;
        let media_type = tests::image::MANIFEST;
        let manifest = json!({ "schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers });
        let index = json!({ "schemaVersion": 2, "manifests": [store("manifest.v1+json", manifest)?] });
        fs::write(root.join("index.json"), index.to_string())?;
        fs::write(root.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)
    }

    /// Times a command in the layout's directory.
    pub(super) async fn time(&self, line: &str) -> Result<Duration, String> {
        time(run(self.directory.path(), line)).await
    }

    pub(super) async fn crane_push(&self, reference: &str) -> Result<Duration, String> {
        self.time(&format!("crane push --insecure . {reference}")).await
    }

    pub(super) async fn skopeo_push(&self, reference: &str) -> Result<Duration, String> {
        self.time(&format!("skopeo --insecure-policy copy --dest-tls-verify=false oci:. docker://{reference}")).await
    }

    pub(super) async fn containerd_push(&self, reference: &str) -> Result<Duration, String> {
        const CTR: &str = "ctr --address $DIR/socket";
        let line = "containerd --config config --root $DIR/root --state $DIR/state --address $DIR/socket";
        let daemon = Daemon::start(line, "version = 3", &format!("{CTR} version")).await?;
        daemon.run(&format!("tar -cf image.tar -C {} .", self.directory.path().display())).await?;
        daemon.run(&format!("{CTR} images import --local --no-unpack --index-name image image.tar")).await?;
        time(daemon.run(&format!("{CTR} images push --local --plain-http {reference} image"))).await
    }
}

/// Writes bytes that gzip cannot compress, and returns their digest. They begin like a gzip file, so that clients send
/// them unchanged.
fn write_layer(path: &Path, size: u64) -> io::Result<String> {
    let mut block = vec![0x1f, 0x8b, 8];
    File::open("/dev/urandom")?.take(MIB).read_to_end(&mut block)?;
    let mut file = File::create(path)?;
    let mut hash = Sha256::default();
    for offset in (0..size).step_by(block.len()) {
        let piece = &block[..block.len().min((size - offset) as usize)];
        hash.update(piece);
        file.write_all(piece)?;
    }
    file.sync_all().map(|()| hash.finish())
}

pub(super) struct Docker(Daemon);

impl Docker {
    pub(super) async fn start() -> Result<Docker, String> {
        let line = "dockerd --config-file config --data-root $DIR/data --exec-root $DIR/exec --pidfile $DIR/pid \
            -H unix://$DIR/socket --bridge=none --iptables=false --insecure-registry 10.90.0.0/16";
        Daemon::start(line, "{}", "docker -H unix://$DIR/socket info").await.map(Docker)
    }

    pub(super) async fn run(&self, arguments: &str) -> Result<String, String> {
        self.0.run(&format!("docker -H unix://$DIR/socket {arguments}")).await
    }

    /// Pushes a new image with one layer, and removes it from the engine.
    pub(super) async fn push(&self, reference: &str, size: u64) -> Result<Duration, String> {
        write_layer(&self.0.directory.path().join("payload"), size).map_err(|error| error.to_string())?;
        self.0.run("tar -cf layer.tar payload").await?;
        self.run(&format!("import layer.tar {reference}")).await?;
        let took = time(self.run(&format!("push {reference}"))).await?;
        self.run(&format!("rmi {reference}")).await.map(|_| took)
    }
}
