//! Checks each call in the variant that the environment selects, and again with the fallbacks forced.

use std::io::{ErrorKind, Write as _};
use std::net::TcpListener;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use rustix::io::Errno;

use crate::{PORTABLE_VARIABLE, file, memory, process, socket, uses_linux_calls};

#[test]
fn variable_selects_the_fallbacks() {
    if std::env::var_os(PORTABLE_VARIABLE).is_some() {
        assert!(!uses_linux_calls());
        return;
    }
    assert!(uses_linux_calls());
    // A test cannot safely change its own environment, so it runs this crate's tests in a child process.
    let output = Command::new(std::env::current_exe().unwrap()).env(PORTABLE_VARIABLE, "1").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn hole_reads_as_zeros_and_a_refused_hole_keeps_the_bytes() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&[7; 8192]).unwrap();
    let is_punched = file::punch_hole(&file, &(0..4096)).is_ok();
    assert!(uses_linux_calls() || !is_punched);
    let mut bytes = [1; 2];
    file.read_exact_at(&mut bytes, 4095).unwrap();
    assert_eq!(bytes, [if is_punched { 0 } else { 7 }, 7]);
}

#[test]
fn loading_a_range_reads_to_its_end() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&[7; 100]).unwrap();
    let length = NonZeroU64::new(60).unwrap();
    file::load_into_cache(&file, 40, length).unwrap();
    assert_eq!(file::load_into_cache(&file, 41, length).unwrap_err().kind(), ErrorKind::UnexpectedEof);
}

#[test]
fn unnamed_file_is_writable_and_leaves_no_name() {
    let directory = tempfile::tempdir().unwrap();
    let mut file = file::create_unnamed(directory.path(), "probe").unwrap();
    file.write_all(b"data").unwrap();
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn only_disk_errors_make_a_file_unreadable() {
    let errors = [Errno::IO, Errno::BADMSG, Errno::UCLEAN, Errno::NOENT];
    assert_eq!(errors.map(|errno| file::is_unreadable(&errno.into())), [true, true, uses_linux_calls(), false]);
}

#[test]
fn only_the_fallback_shrinks_the_send_buffer() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let size = || socket2::SockRef::from(&listener).send_buffer_size().unwrap();
    let before = size();
    socket::limit_unsent_bytes(&listener, 4096).unwrap();
    assert_eq!(size() == before, uses_linux_calls());
}

#[test]
fn fallbacks_count_descriptors_but_read_nothing_from_proc() {
    assert!(process::open_descriptors() >= Some(3));
    assert_eq!(process::boot_id().is_some(), uses_linux_calls());
    assert_eq!(memory::limit().is_some(), uses_linux_calls());
}
