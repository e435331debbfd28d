//! The files, ports and service manager of the machine that is being set up.

mod backup;

use std::fs::{self, Permissions};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, fchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use atomic_file::StagedFile;
use boxed::boxed;
use domain::text::{describe_io_error, shell_word};
use nix::unistd::{Uid, User};
use rustix::fs::{Access, access};
use tokio::process::Command;

use crate::address;
use crate::args::{CONFIG_PATH, SetupArgs};
use crate::config::{CREDENTIALS_FILE, NodeConfig, PACKAGED, Service, reconcile};
use crate::report::{Error, ErrorKind, note};

const LOW_PORTS: &str = include_str!("../../../../../config/systemd/low-ports.conf");
const LOW_PORTS_PATH: &str = "/etc/systemd/system/longshore.service.d/low-ports.conf";
/// Longer than the unit may take to stop and start.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(4);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_MAX: usize = 300;
const SUDO_HINT: &str = "run this command with sudo";

pub struct Machine {
    pub path: PathBuf,
    /// The contents of that file.
    pub existing: Option<String>,
    program: PathBuf,
    /// The account of the installed service. Otherwise the node runs as the caller.
    user: Option<User>,
}

impl Machine {
    pub fn inspect(args: &SetupArgs) -> Result<Machine, Error> {
        let path = args.config.as_deref().unwrap_or(Path::new(CONFIG_PATH));
        let unreadable = |error| Error::io("read", path, &error, "");
        let existing = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            text => Some(text.map_err(unreadable)?),
        };
        let is_installed = path == Path::new(CONFIG_PATH) && Uid::effective().is_root();
        Ok(Machine {
            path: std::path::absolute(path).map_err(unreadable)?,
            existing,
            program: std::env::current_exe().unwrap_or_default().with_file_name("longshore-node"),
            user: User::from_name("longshore").ok().flatten().filter(|_| is_installed),
        })
    }

    pub fn current(&self) -> Option<NodeConfig> {
        NodeConfig::parse(self.existing.as_ref()?).ok()
    }

    /// False for the data that a purge has left behind, whose configuration has to be written again.
    pub fn has_joined(&self) -> bool {
        let is_in_use = |config: &NodeConfig| self.existing.as_deref() != Some(PACKAGED) || is_running(config);
        self.current().filter(is_in_use).is_some_and(|config| config.data().join("identity").exists())
    }

    pub fn plan(&self, args: &SetupArgs, service: &Service, region: &str) -> Result<NodeConfig, Error> {
        let local = address::choose(&address::interfaces()?, args.address, args.public_address)?;
        if args.public_address.is_none() && dns_check::is_private(local) {
            let message = format!("{local} is a private address, so only its own network can reach this machine");
            if service.is_public {
                let hint = "add --public-address IP, with the address at which the Internet reaches it";
                return Err(Error::usage(message, hint));
            }
            note(&format!("warning: {message}; behind NAT, add --public-address"));
        }
        if !service.covers_region {
            let host = format!("{region}.{}", service.name);
            note(&format!("warning: the certificate does not cover {host}, so the region has no URL of its own"));
        }
        Ok(NodeConfig::plan(&self.path, args, service, region, local))
    }

    /// The text that the file should have, and the configuration in it.
    pub fn reconcile(&self, planned: &NodeConfig) -> Result<(String, NodeConfig), Error> {
        let path = self.path.display();
        let text = reconcile(self.existing.as_deref(), planned, self.has_joined()).map_err(|differences| {
            let reason =
                if self.has_joined() { "its node is in a cluster" } else { "it has settings that would be lost" };
            let hint = if self.has_joined() && differences.iter().any(|line| line.contains("http.public_url")) {
                "give the same options as before; to change the registry's name, start the node, and begin with \
                 `cluster-cli dns set NAME` (see docs/operating/dns.md)"
            } else {
                "give the same options as before, or change these keys in the file yourself"
            };
            let message = format!("{path} is not overwritten, because {reason}");
            Error::new(ErrorKind::Refused, message, hint).with_details(differences)
        })?;
        let config = NodeConfig::parse(&text).map_err(|error| Error::failed(format!("{path}: {error}"), ""))?;
        Ok((text, config))
    }

    /// Changes nothing on the machine. Except in a dry run, it writes test objects to the bucket.
    #[boxed]
    pub async fn check(&self, config: &NodeConfig, credentials: Option<&[u8]>, args: &SetupArgs) -> Result<(), Error> {
        [self.path.as_path(), config.data()].into_iter().try_for_each(check_writable)?;
        self.check_ports(config)?;
        let failed = |error| Error::io("write to", &std::env::temp_dir(), &error, "");
        let scratch = tempfile::tempdir().map_err(failed)?;
        self.hand_to_node(scratch.path()).map_err(failed)?;
        let [file, copy] = ["node.toml", CREDENTIALS_FILE].map(|name| scratch.path().join(name));
        self.write_file(&file, config.render().as_bytes(), 0o640)?;
        self.write_file(&copy, credentials.unwrap_or_default(), 0o640)?;
        // Only the service gets the credentials in `node.env`.
        let has_credentials = credentials.is_some() || !self.path.with_file_name("node.env").exists();
        let tests_bucket =
            config.text("storage.bucket").is_some() && has_credentials && !args.dry_run && !self.has_joined();
        let mut variables = if args.backup.is_some() { self.check_backup(config, scratch.path())? } else { Vec::new() };
        if credentials.is_some() {
            variables.push(("LONGSHORE_STORAGE_BUCKET_CREDENTIALS", copy.clone()));
            if config.text("backup.bucket_credentials") == config.text("storage.bucket_credentials") {
                variables.push(("LONGSHORE_BACKUP_BUCKET_CREDENTIALS", copy));
            }
        }
        for subject in ["config"].into_iter().chain(tests_bucket.then_some("store")) {
            let mut command = Command::new(&self.program);
            command.args([subject, "check", "--config", "node.toml"]).current_dir(scratch.path());
            command.envs(
                (subject == "store" || !config.data().exists()).then_some(("LONGSHORE_STORAGE_DATA", scratch.path())),
            );
            command.envs(variables.clone());
            if let Some(user) = &self.user {
                command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
            }
            run(&mut command, &format!("longshore-node {subject} check"), "nothing was changed").await?;
        }
        Ok(())
    }

    fn check_ports(&self, config: &NodeConfig) -> Result<(), Error> {
        let running = self.current().filter(is_running).unwrap_or_default();
        for section in ["http", "peer", "dns"] {
            let Some(address) = config.listener(section).filter(|it| Some(*it) != running.listener(section)) else {
                continue;
            };
            let udp = if section == "dns" { UdpSocket::bind(address).err() } else { None };
            if let Some(error) = TcpListener::bind(address).err().or(udp) {
                let hint = match error.kind() {
                    io::ErrorKind::PermissionDenied => SUDO_HINT.to_owned(),
                    _ => format!("nothing was changed; find the program with `ss -lntup sport = {}`", address.port()),
                };
                let message = format!("cannot use {address} for {section}.listen: {}", describe_io_error(&error));
                return Err(Error::failed(message, hint));
            }
        }
        Ok(())
    }

    pub fn write(&self, text: &str, config: &NodeConfig, credentials: Option<&[u8]>) -> Result<(), Error> {
        if let Some(credentials) = credentials.filter(|_| !self.has_joined()) {
            self.write_file(&self.path.with_file_name(CREDENTIALS_FILE), credentials, 0o640)?;
        }
        if self.existing.as_deref() != Some(text) {
            self.write_file(&self.path, text.as_bytes(), 0o644)?;
            note(&format!("wrote {}", self.path.display()));
        }
        self.create_directory(config.data())
    }

    /// A new directory belongs to the node. An existing one stays as it is.
    pub fn create_directory(&self, path: &Path) -> Result<(), Error> {
        let create = || {
            path.parent().map(fs::create_dir_all).transpose()?;
            fs::DirBuilder::new().mode(0o700).create(path)?;
            self.hand_to_node(path)
        };
        if path.exists() { Ok(()) } else { create().map_err(|error| Error::io("create", path, &error, SUDO_HINT)) }
    }

    pub fn is_service(&self) -> bool {
        self.user.is_some() && Path::new("/run/systemd/system").exists()
    }

    fn hand_to_node(&self, path: &Path) -> io::Result<()> {
        self.user.iter().try_for_each(|user| chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw())))
    }

    /// The file gets the node's group.
    pub fn write_file(&self, path: &Path, content: &[u8], mode: u32) -> Result<(), Error> {
        let write = || {
            if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
                fs::create_dir_all(directory)?;
                fs::set_permissions(directory, Permissions::from_mode(0o755))?;
            }
            let staged = StagedFile::create(path)?;
            fchown(staged.as_file(), None, self.user.as_ref().map(|user| user.gid.as_raw()))?;
            staged.as_file().set_permissions(Permissions::from_mode(if self.user.is_some() { mode } else { 0o600 }))?;
            staged.commit(content)
        };
        write().map_err(|error| Error::io("write", path, &error, SUDO_HINT))
    }

    #[boxed]
    pub async fn start(&self, config: &NodeConfig, has_changed: bool) -> Result<(), Error> {
        if !self.is_service() {
            return if is_running(config) && !has_changed { Ok(()) } else { Err(self.manual_start()) };
        }
        if !Path::new(LOW_PORTS_PATH).exists() {
            self.write_file(Path::new(LOW_PORTS_PATH), LOW_PORTS.as_bytes(), 0o644)?;
        }
        let hint = "read the log with `journalctl -u longshore`, then run the same command again";
        // An unjoined node may be running with an earlier file.
        let start = if self.has_joined() && !has_changed { "start longshore" } else { "restart longshore" };
        for arguments in ["daemon-reload", "enable longshore", start] {
            run(Command::new("systemctl").args(arguments.split(' ')), &format!("systemctl {arguments}"), hint).await?;
        }
        for _ in 0..POLLS_MAX {
            if is_running(config) {
                note("the service longshore is running");
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Error::failed("the node has not opened its admin socket", hint))
    }

    /// Starts the node where systemd does not.
    pub fn start_command(&self) -> String {
        let as_user = self.user.as_ref().map_or("", |_| {
            "setpriv --reuid longshore --regid longshore --init-groups \
             --inh-caps +net_bind_service --ambient-caps +net_bind_service "
        });
        let [program, path] = [&self.program, &self.path].map(|path| shell_word(&path.to_string_lossy()));
        format!("{as_user}{program} --config {path}")
    }

    fn manual_start(&self) -> Error {
        let message = "systemd does not manage this node, so start it yourself:";
        Error::new(ErrorKind::Unavailable, message, "leave it running, and repeat this cluster-cli command")
            .with_details(vec![self.start_command()])
    }
}

/// The path need not exist yet.
fn check_writable(path: &Path) -> Result<(), Error> {
    let directory = path.ancestors().find(|it| it.is_dir()).unwrap_or(Path::new("."));
    access(directory, Access::WRITE_OK).map_err(|error| Error::io("write to", directory, &error.into(), SUDO_HINT))
}

fn is_running(config: &NodeConfig) -> bool {
    UnixStream::connect(config.socket()).is_ok()
}

async fn run(command: &mut Command, name: &str, hint: &str) -> Result<(), Error> {
    let output = tokio::time::timeout(COMMAND_TIMEOUT, command.kill_on_drop(true).output()).await;
    let printed = match output.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        Err(error) => describe_io_error(&error),
    };
    Err(Error::failed(format!("`{name}` failed"), hint).with_details(printed.lines().map(str::to_owned).collect()))
}
