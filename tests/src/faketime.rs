//! Gives a process a wrong clock with libfaketime. The machine's clock never changes.

use std::fs;

use test_support::skip::{Requirement, skip};

/// The path of the library. Without it, reports the test as skipped.
pub fn library_or_skip() -> Option<String> {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let library = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
    if library.is_none() {
        skip(Requirement::Faketime, "libfaketime is not installed");
    }
    library.map(|path| path.display().to_string())
}

/// The environment that shifts only the wall clock, by an offset such as `-20m` or `+30d`.
pub fn variables<'a>(library: &'a str, offset: &'a str) -> [(&'a str, &'a str); 5] {
    [
        ("LD_PRELOAD", library),
        ("FAKETIME", offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_DISABLE_SHM", "1"),
        ("NO_FAKE_STAT", "1"),
    ]
}
