//! Creates what `--backup` needs on the machine: the key, the directory, and the service's access to it.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use domain::digest::encode_hex;
use ring::rand::{SystemRandom, generate};

use super::{Machine, check_writable};
use crate::config::NodeConfig;
use crate::report::{Error, note};

const DROP_IN_PATH: &str = "/etc/systemd/system/longshore.service.d/backup.conf";
/// The unit hides these from the service, or replaces them with temporary ones.
const HIDDEN_DIRECTORIES: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

fn directory(config: &NodeConfig) -> Option<&Path> {
    config.text("backup.directory").map(Path::new)
}

fn key_file(config: &NodeConfig) -> Option<&Path> {
    config.text("backup.key_file").map(Path::new)
}

impl Machine {
    pub fn check_visible(&self, directory: &Path) -> Result<(), Error> {
        if self.is_service() && HIDDEN_DIRECTORIES.iter().any(|hidden| directory.starts_with(hidden)) {
            let message = format!("the service cannot see {}", directory.display());
            return Err(Error::usage(message, "use another directory, such as /var/backups/longshore"));
        }
        Ok(())
    }

    /// Returns the variables that let `config check` use `scratch` in place of what is not created yet.
    pub(super) fn check_backup(
        &self,
        config: &NodeConfig,
        scratch: &Path,
    ) -> Result<Vec<(&'static str, PathBuf)>, Error> {
        let mut variables = Vec::new();
        if let Some(directory) = directory(config) {
            self.check_visible(directory)?;
            if !directory.exists() {
                check_writable(directory)?;
                variables.push(("LONGSHORE_BACKUP_DIRECTORY", scratch.join("backups")));
            }
        }
        if let Some(file) = key_file(config).filter(|file| !file.exists() || file.parent() == self.path.parent()) {
            let temporary = scratch.join("backup.key");
            match fs::read(file) {
                Ok(key) => self.write_file(&temporary, &key, 0o640)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    check_writable(file)?;
                    self.write_key(&temporary)?;
                }
                Err(error) => return Err(Error::io("read", file, &error, "")),
            }
            variables.push(("LONGSHORE_BACKUP_KEY_FILE", temporary));
        }
        Ok(variables)
    }

    /// An existing key is kept, because earlier backups need it.
    pub fn prepare_backup(&self, config: &NodeConfig) -> Result<(), Error> {
        if let Some(directory) = directory(config) {
            // The directory may be inside it.
            self.create_directory(config.data())?;
            self.create_directory(directory)?;
            if self.is_service() {
                let path = directory.display().to_string().replace('%', "%%");
                let drop_in = format!("[Service]\nReadWritePaths=\"-{path}\"\n");
                self.write_file(Path::new(DROP_IN_PATH), drop_in.as_bytes(), 0o644)?;
            }
            let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
            if device(directory) == device(config.data()) {
                note(&format!(
                    "warning: {} is on the same disk as the node's data, and is lost with it",
                    directory.display()
                ));
            }
        }
        let Some(file) = key_file(config) else { return Ok(()) };
        if file.symlink_metadata().is_ok() {
            self.share_with_node(file)?;
            note(&format!("backups use the existing key {}", file.display()));
        } else {
            self.write_key(file)?;
            note(&format!("created the backup key {}", file.display()));
        }
        note("keep a copy away from this machine and from the backups, such as in a password manager");
        note("without it, a restore loses the cluster's keys and stored secrets");
        Ok(())
    }

    /// A key that was copied from another machine belongs to root alone.
    fn share_with_node(&self, file: &Path) -> Result<(), Error> {
        let Some(user) = self.user.as_ref().filter(|_| file.parent() == self.path.parent()) else { return Ok(()) };
        let share = || -> io::Result<()> {
            if fs::metadata(file)?.uid() != user.uid.as_raw() {
                chown(file, None, Some(user.gid.as_raw()))?;
                fs::set_permissions(file, Permissions::from_mode(0o640))?;
            }
            Ok(())
        };
        share().map_err(|error| Error::io("share", file, &error, "give it the group longshore and mode 640"))
    }

    fn write_key(&self, path: &Path) -> Result<(), Error> {
        let failed = |_| Error::failed("the system random number generator failed", "check /dev/urandom");
        let key: [u8; 32] = generate(&SystemRandom::new()).map_err(failed)?.expose();
        self.write_file(path, format!("{}\n", encode_hex(&key)).as_bytes(), 0o640)
    }
}
