//! Lets hours pass for the processes under test, with libfaketime. The machine's clock never changes.

use std::fs;
use std::path::{Path, PathBuf};

use tests::faketime;

pub(crate) struct Clock {
    library: String,
    /// Holds the offset. Each process reads it about once a second.
    file: PathBuf,
    pub(crate) offset_minutes: u64,
}

impl Clock {
    pub(crate) fn create_or_skip(directory: &Path) -> Option<Clock> {
        let library = faketime::library_or_skip()?;
        let mut clock = Clock { library, file: directory.join("clock"), offset_minutes: 0 };
        clock.advance(0);
        Some(clock)
    }

    /// Moves the wall clock and the monotonic clock, so that timers expire.
    pub(crate) fn advance(&mut self, minutes: u64) {
        self.offset_minutes += minutes;
        // A process that read a half-written file would see its monotonic clock go back.
        let next = self.file.with_extension("next");
        fs::write(&next, format!("+{}m\n", self.offset_minutes)).expect("the test directory is writable");
        fs::rename(next, &self.file).expect("the test directory is writable");
    }

    pub(crate) fn variables(&self) -> Vec<(&str, &str)> {
        vec![
            ("LD_PRELOAD", self.library.as_str()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.to_str().expect("the path is UTF-8")),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "0"),
            ("FAKETIME_DISABLE_SHM", "1"),
            ("NO_FAKE_STAT", "1"),
        ]
    }
}
