//! `init`, `join` and `restore` set machines up. `tests/dns/journey` does the same with systemd, ACME and Docker.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use tempfile::TempDir;
use test_support::ports::Ports;
use tests::binaries;
use tests::bucket::MinioServer;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::registry::Registry;
use tests::{certificate, wait};
use tokio::process::{Child, Command};

use crate::access::access_control::basic;

const INIT: &str = "init --region paris --name localhost --chain-file chain --key-file key";

struct Machine {
    node: Option<Child>,
    directory: TempDir,
    ports: Ports,
}

impl Machine {
    fn new() -> Machine {
        let machine = Machine { node: None, directory: TempDir::new().expect("a directory"), ports: Ports::reserve(3) };
        std::fs::write(machine.file("chain"), &certificate::shared().certificate).expect("written");
        std::fs::write(machine.file("key"), &certificate::shared().key).expect("written");
        machine
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns all that the command printed.
    fn run(&self, line: &str, code: i32) -> String {
        let mut command = binaries::cli();
        if line.starts_with("restore ") {
            command = std::process::Command::new(&binaries::binaries().node);
            tests::environment::isolate(&mut command);
        }
        command.args(line.split(' ')).current_dir(&self.directory).env("LONGSHORE_HOME", self.file("home"));
        let output = command.stdin(Stdio::null()).output().expect("the program runs");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
        printed
    }

    fn attempt(&self, line: &str, code: i32) -> String {
        let [http, peer] = [0, 1].map(|index| self.ports.address(index));
        let ports = format!("--set http.listen={http} --set peer.listen={peer} --set metrics.listen=127.0.0.1:0");
        self.run(&format!("{line} --config node.toml --address 127.0.0.1 --set storage.prefixes_max=0s {ports}"), code)
    }

    /// Runs the command, starts the node as it says, and runs it again.
    async fn set_up(&mut self, line: &str) -> String {
        self.start(&self.attempt(line, 3)).await;
        self.attempt(line, 0)
    }

    async fn start(&mut self, printed: &str) {
        let start = printed.lines().find(|line| line.contains("longshore-node --config")).expect(printed);
        let start = start.trim_end_matches("# here");
        let mut shell = std::process::Command::new("/bin/sh");
        tests::environment::isolate(&mut shell).args(["-c", &format!("exec {start} >/dev/null 2>&1")]);
        self.node = Some(Command::from(shell).kill_on_drop(true).spawn().expect("the shell runs"));
        wait::until("the node", WAIT_TIMEOUT, || async {
            std::os::unix::net::UnixStream::connect(self.file("data/admin.sock")).map_err(|error| error.to_string())
        })
        .await;
    }

    /// Waits for a complete backup that starts after this call.
    async fn await_backup(&self) {
        let count = || {
            let files = std::fs::read_dir(self.file("backups/lists")).into_iter().flatten().flatten();
            files.filter(|file| file.path().extension().is_some_and(|it| it == "complete")).count()
        };
        let wanted = count() + 2;
        wait::until("a backup", WAIT_TIMEOUT, || async { (count() >= wanted).then_some(()).ok_or_else(String::new) })
            .await;
    }

    fn registry(&self, printed: &str) -> Registry {
        let password = printed.lines().find_map(|line| Some(line.split_once("only once: ")?.1)).expect("a password");
        Registry::at(format!("https://{}", self.ports.address(0))).with_authorization(basic("admin", password))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn second_machine_inherits_the_name_the_certificate_and_the_login() {
    let [mut paris, mut tokyo] = [Machine::new(), Machine::new()];
    let init = format!("{INIT} --external-dns");
    assert!(paris.set_up(&init).await.contains("\nparis.localhost. 5 IN A 127.0.0.1"));
    // As after an interruption just before the password was printed.
    std::fs::write(paris.file("init-unfinished"), "").unwrap();
    let printed = paris.attempt(&init, 0);
    assert!(paris.attempt(&init, 0).contains("already set up"));

    let token = paris.run("token create --join --region tokyo --quiet", 0);
    let mut join = format!("join {} --region tokyo --token {}", paris.ports.address(1), token.trim());
    let minio = MinioServer::start_or_skip(paris.directory.path(), &["tokyo"]);
    for (key, value) in minio.iter().flat_map(|minio| minio.settings("tokyo", "blobs")) {
        join += &match key.trim_start_matches("storage.") {
            name @ ("bucket" | "bucket_endpoint" | "bucket_credentials") => {
                format!(" --{} {}", name.replace('_', "-"), value.trim_matches(['"', '\'']))
            }
            _ => format!(" --set {key}={value}"),
        };
    }
    assert!(tokyo.attempt(&join.replace("--region tokyo", "--region oslo"), 4).contains("another region"));
    assert!(tokyo.set_up(&join).await.contains("tokyo.localhost. 5 IN A 127.0.0.1"));
    tokyo.attempt(&join, 0);
    assert!(tokyo.attempt(&format!("{join} --set log.level=debug"), 4).contains("log.level"));
    assert!(tokyo.run("status", 0).contains(" of 2 regions up"));
    let image = Image::new(1, &[1000]);
    tokyo.registry(&printed).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.unwrap();
    paris.registry(&printed).pull_image("app", "v1", &image).await.unwrap();
    assert!(minio.is_none_or(|minio| !minio.objects("tokyo").is_empty()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn backup_option_creates_the_key_once_and_starts_the_schedule() {
    let mut machine = Machine::new();
    let init = format!("{INIT} --external-dns --backup backups");
    assert!(machine.attempt(&format!("{init} --dry-run"), 0).contains("key_file"));
    assert!(machine.attempt(&init.replace("backups", "ftp://backups"), 2).contains("s3://"));
    assert_eq!(std::fs::read_dir(&machine.directory).unwrap().count(), 2);
    assert!(machine.attempt(&init, 3).contains("created the backup key"));
    let key = std::fs::read(machine.file("backup.key")).unwrap();
    assert_eq!(std::fs::metadata(machine.file("backup.key")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(machine.set_up(&init).await.contains("keep a copy"));
    assert_eq!(std::fs::read(machine.file("backup.key")).unwrap(), key);
    wait::until("a backup", WAIT_TIMEOUT, || async {
        let mut files = std::fs::read_dir(machine.file("backups")).unwrap().flatten();
        files.find(|file| file.path().extension().is_some_and(|it| it == "backup")).ok_or_else(String::new)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_gives_an_empty_machine_the_name_the_certificate_and_the_backups() {
    let [mut lost, mut new] = [Machine::new(), Machine::new()];
    let schedule = "--set backup.interval=1s --set backup.keep=1000";
    let login = lost.set_up(&format!("{INIT} --external-dns --backup backups {schedule}")).await;
    let image = Image::new(1, &[1000]);
    lost.registry(&login).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.unwrap();
    lost.await_backup().await;
    let [from, key] = ["backups", "backup.key"].map(|name| lost.file(name).display().to_string());
    let restore = format!("restore --from {from} --region paris --key-file {key} {schedule}");
    assert!(new.attempt(&restore, 1).contains("still running"));
    lost.node.take().unwrap().kill().await.unwrap();
    assert!(new.attempt(&restore.replace("paris", "pairs"), 1).contains("choose one of: paris"));
    assert!(new.attempt(&format!("{restore} --set http.lisen=1"), 1).contains("http.lisen"));
    assert_eq!(std::fs::read_dir(&new.directory).unwrap().count(), 2, "a refused restore changes nothing");

    let spare = Machine::new();
    spare.attempt(&format!("{restore} --drill"), 0);
    let config = std::fs::read_to_string(spare.file("node.toml")).unwrap();
    assert!(!config.contains(&from) && !spare.file("backup.key").exists(), "{config}");

    new.start(&new.attempt(&restore, 0)).await;
    new.registry(&login).pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.unwrap();
    assert_eq!(std::fs::read(new.file("backup.key")).unwrap(), std::fs::read(key).unwrap());
    lost.await_backup().await;
}

#[test]
fn failed_check_and_dry_run_change_nothing() {
    let machine = Machine::new();
    let init = format!("{INIT} --set dns.listen={}", machine.ports.address(2));
    assert!(machine.attempt(&format!("{init} --dry-run"), 0).contains("cluster_certificate = true"));
    assert!(machine.attempt(&format!("{init} --set http.lisen=1"), 1).contains("http.lisen"));
    assert!(machine.attempt(&init.replace("localhost", "example.com"), 2).contains("does not cover"));
    let _taken = std::net::TcpListener::bind(machine.ports.address(2)).unwrap();
    assert!(machine.attempt(&init, 1).contains("for dns.listen"));
    assert_eq!(std::fs::read_dir(&machine.directory).unwrap().count(), 2);
    std::fs::write(machine.file("node.toml"), "# mine\n").unwrap();
    assert!(machine.attempt(&init, 4).contains("is not overwritten"));
    assert_eq!(std::fs::read_to_string(machine.file("node.toml")).unwrap(), "# mine\n");
}
