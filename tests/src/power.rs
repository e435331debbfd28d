//! Simulates power loss with a loop-mounted ext4 image that can drop its unsynced writes. Requires root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(50);
const DETACH_POLLS_MAX: usize = 1800;

/// A Perl script that calls ext4's shutdown ioctl without flushing the journal. Like a power loss, it drops all
/// unsynced writes.
const SHUTDOWN_SCRIPT: &str = r#"
    open(my $d, "<", $ARGV[0]) or die "open: $!";
    my $how = pack("L", 2);
    ioctl($d, 0x8004587d, $how) // die "ioctl: $!";
"#;

/// A mounted file system image, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

impl Disk {
    /// Creates a file system and mounts it at `directory`. Fails with a reason if this machine does not allow that.
    pub fn mount(image: &Path, directory: &Path, mebibytes: u64) -> Result<Disk, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("mounting an image needs root".to_owned());
        }
        let file = fs::File::create(image).map_err(|error| error.to_string())?;
        file.set_len(mebibytes * 1024 * 1024).map_err(|error| error.to_string())?;
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(image))?;
        fs::create_dir_all(directory).map_err(|error| error.to_string())?;
        let disk = Disk { image: image.to_path_buf(), mount_point: directory.to_path_buf() };
        disk.power_on()?;
        Ok(disk)
    }

    /// Mounts the image.
    pub fn power_on(&self) -> Result<(), String> {
        self.await_detached()?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount_point))
    }

    /// Drops all unsynced writes. Pause or kill the writing processes first.
    pub fn cut_power(&self) -> Result<(), String> {
        run(Command::new("perl").args(["-e", SHUTDOWN_SCRIPT]).arg(&self.mount_point))
    }

    /// A mount namespace that another process has created meanwhile keeps the file system alive. Mounting the image
    /// would then reuse it, with its failure.
    fn await_detached(&self) -> Result<(), String> {
        for _ in 0..DETACH_POLLS_MAX {
            let devices = Command::new("losetup").arg("--associated").arg(&self.image).output();
            if devices.map_err(|error| format!("losetup: {error}"))?.stdout.is_empty() {
                return Ok(());
            }
            std::thread::sleep(DETACH_POLL_INTERVAL);
        }
        Err(format!("{} is still mounted in another namespace", self.image.display()))
    }

    /// Fails if any file is still open.
    pub fn unmount(&self) -> Result<(), String> {
        run(Command::new("umount").arg(&self.mount_point))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The image may already be unmounted.
        run(Command::new("umount").arg("--lazy").arg(&self.mount_point)).ok();
    }
}

pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    let command_line = format!("{command:?}");
    let output = command.output().map_err(|error| format!("{command_line}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{command_line}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
