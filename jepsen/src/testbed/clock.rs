//! Makes a node's clocks jump or drift with libfaketime. The host's clock is never changed.

use std::fs;
use std::path::PathBuf;

use crate::scenario::CLOCK_DRIFT_PERCENT;

/// A node's clocks. Without libfaketime, they are always the real ones.
#[derive(Debug)]
pub(super) enum FakeClock {
    Real,
    /// The wall clock has the offset in this file. The monotonic clock is real.
    Adjustable(PathBuf),
    /// Both clocks run fast. They cannot also jump, because libfaketime would move the monotonic clock too.
    Fast,
}

impl FakeClock {
    /// The shell exports that make a node use this clock.
    pub(super) fn exports(&self) -> Result<String, String> {
        let Some(library) = library() else { return Ok(String::new()) };
        let settings = match self {
            FakeClock::Real => return Ok(String::new()),
            FakeClock::Adjustable(file) => {
                self.set(0)?;
                format!("FAKETIME_TIMESTAMP_FILE={} FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1", file.display())
            }
            FakeClock::Fast => format!("FAKETIME='+0 x1.{CLOCK_DRIFT_PERCENT:02}' FAKETIME_DONT_FAKE_MONOTONIC=0"),
        };
        Ok(format!("export LD_PRELOAD={} {settings}\n", library.display()))
    }

    /// Sets the offset in seconds. It applies from the node's next clock reading.
    pub(super) fn set(&self, ahead_s: i64) -> Result<(), String> {
        library().ok_or("libfaketime is not installed")?;
        match self {
            FakeClock::Adjustable(file) => {
                fs::write(file, format!("{ahead_s:+}\n")).map_err(|error| format!("{}: {error}", file.display()))
            }
            _ if ahead_s == 0 => Ok(()),
            _ => Err("the clock of this node cannot jump".to_owned()),
        }
    }
}

/// Finds libfaketime in the usual distribution paths.
fn library() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.flatten().map(|entry| entry.path());
    folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists())
}
