//! Lets printed commands work as they are on a machine where the package runs the node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use domain::text::shell_word;
use nix::unistd::{Gid, Uid, setegid, seteuid, setgid, setuid};

use crate::config::{INSTALLED_FILE, Source};
use crate::output::{CommandResult, fail};

pub(crate) fn is_installed(source: &Source) -> bool {
    source.file() == Some(Path::new(INSTALLED_FILE))
}

/// True if systemd runs the node of this configuration.
pub(crate) fn is_service(source: &Source) -> bool {
    is_installed(source) && Path::new("/run/systemd/system").exists()
}

/// Makes the offline commands in hints name this node's configuration.
pub(crate) fn set_hints(source: &Source) {
    let file = source.file().and_then(|file| std::path::absolute(file).ok());
    let suffix = file.map(|file| format!(" --config {}", shell_word(&file.to_string_lossy())));
    let prefix = if is_service(source) { "sudo systemctl stop longshore && sudo " } else { "" };
    consensus::set_node_command(prefix.to_owned(), suffix.unwrap_or_default());
}

/// Continues as the owner of the data directory, because the service could not open the files that root creates.
pub(crate) fn drop_privileges(data: &Path) -> CommandResult {
    let Ok(owner) = std::fs::metadata(data) else { return Ok(()) };
    if Uid::effective().is_root() {
        let dropped = setgid(Gid::from_raw(owner.gid())).and_then(|()| setuid(Uid::from_raw(owner.uid())));
        dropped.map_err(|error| fail(format!("cannot act as the owner of {}: {error}", data.display()), ""))
    } else if Uid::effective().as_raw() == owner.uid() {
        Ok(())
    } else {
        Err(fail(format!("{} belongs to another user", data.display()), "run this command with sudo"))
    }
}

/// Like [`drop_privileges`], but root gets its privileges back afterwards, to start the service.
pub(crate) fn as_owner<T>(data: &Path, work: impl FnOnce() -> CommandResult<T>) -> CommandResult<T> {
    let Some(owner) = std::fs::metadata(data).ok().filter(|_| Uid::effective().is_root()) else {
        return drop_privileges(data).and_then(|()| work());
    };
    let failed = |error| fail(format!("cannot act as the owner of {}: {error}", data.display()), "");
    let group = Gid::effective();
    setegid(Gid::from_raw(owner.gid())).and_then(|()| seteuid(Uid::from_raw(owner.uid()))).map_err(failed)?;
    let result = work();
    seteuid(Uid::from_raw(0)).and_then(|()| setegid(group)).map_err(failed)?;
    result
}
