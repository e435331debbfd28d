//! Controls the page cache, frees parts of files, creates unnamed files, and recognises disk errors. The I/O blocks.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::OFlags;
use rustix::io::Errno;

/// Drops clean pages from the page cache. Without a length, drops them to the end of the file. The fallback keeps them.
pub fn drop_cache(file: &File, offset: u64, length: Option<NonZeroU64>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        rustix::fs::fadvise(file, offset, length, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

/// Loads a range into the page cache, and waits for it. The fallback reads it into a buffer of that length.
pub fn load_into_cache(file: &File, offset: u64, length: NonZeroU64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        rustix::fs::fadvise(file, offset, Some(length), rustix::fs::Advice::WillNeed)?;
        return file.read_exact_at(&mut [0], offset + length.get() - 1);
    }
    file.read_exact_at(&mut vec![0; length.get() as usize], offset)
}

/// Reads only what is in the page cache, and does not block. The fallback reads nothing.
pub fn read_cached_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        let buffers = &mut [io::IoSliceMut::new(buffer)];
        return Ok(rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT)?);
    }
    Err(ErrorKind::WouldBlock.into())
}

/// A vectored write whose pages leave the page cache after writeback. Fails with `OPNOTSUPP`, `INVAL` or `NOSYS` if the
/// system or the file system cannot do that.
pub fn write_uncached_at(file: &File, buffers: &[IoSlice<'_>], offset: u64) -> Result<usize, Errno> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        // `RWF_DONTCACHE` of Linux 6.14.
        return rustix::io::pwritev2(file, buffers, offset, rustix::io::ReadWriteFlags::from_bits_retain(0x80));
    }
    Err(Errno::OPNOTSUPP)
}

/// Frees the disk space of a range, which then reads as zeros. The fallback fails, and leaves the bytes.
pub fn punch_hole(file: &File, range: &Range<u64>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        let flags = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
        return Ok(rustix::fs::fallocate(file, flags, range.start, range.end - range.start)?);
    }
    Err(ErrorKind::Unsupported.into())
}

/// Asks the file system to spread this directory's subdirectories over the whole disk, like `chattr +T`. Best effort.
///
/// When ext4 without a journal allocates an inode, it scans past every recently deleted inode of the block group. With
/// all blobs in a few block groups, pushes are slow for minutes after garbage collection. Other file systems neither
/// support nor need the flag.
pub fn spread_subdirectories(directory: &Path) {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
        let spread = |opened: File| Ok(ioctl_setflags(&opened, ioctl_getflags(&opened)? | IFlags::TOPDIR)?);
        let _best_effort = File::open(directory).and_then(spread);
    }
}

/// Creates a file without a name, for writing. The fallback creates `name` in the directory, and unlinks it.
pub fn create_unnamed(directory: &Path, name: &str) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        match rustix::fs::open(directory, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, rustix::fs::Mode::WUSR) {
            // NFS and some FUSE file systems lack O_TMPFILE.
            Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL | Errno::NOSYS) => {}
            opened => return Ok(opened?.into()),
        }
    }
    let path = directory.join(name);
    let file = File::create(&path)?;
    fs::remove_file(path).map(|()| file)
}

/// Whether the medium failed or the file system is corrupt: `EIO`, `EBADMSG`, and on Linux `EUCLEAN`.
pub fn is_unreadable(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() && errno == Some(Errno::UCLEAN) {
        return true;
    }
    matches!(errno, Some(Errno::IO | Errno::BADMSG))
}

/// The flags that open a directory only to pass through it. The fallback also needs permission to list it.
pub fn traverse_flags() -> OFlags {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        return OFlags::DIRECTORY | OFlags::PATH;
    }
    OFlags::DIRECTORY
}
