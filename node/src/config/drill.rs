//! Adapts the configuration of a restore drill, which may be a copy of a production node's.

use std::fs::File;
use std::io;

use super::keys::Config;
use super::value::BootstrapMode;

/// An empty file in `storage.data`. It outlives `reset` and `recover`.
const MARKER_FILE: &str = "drill";

impl Config {
    pub(crate) fn is_drill(&self) -> bool {
        self.storage.data.join(MARKER_FILE).exists()
    }

    pub(crate) fn mark_drill(&self) -> io::Result<()> {
        File::create(self.storage.data.join(MARKER_FILE))?.sync_all()?;
        File::open(&self.storage.data)?.sync_all()
    }

    /// Forbids outbound connections for the rest of the process, and drops the destinations that production uses.
    pub(crate) fn enter_drill(&mut self) {
        tls::drill::activate();
        // Clients would follow these to the real node, for example to fetch a token.
        self.http.public_url = None;
        self.peer.address = None;
        self.storage.blobs = None;
        self.storage.bucket = None;
        self.backup.bucket = None;
        self.backup.directory = None;
        self.tracing.endpoint = None;
        self.bootstrap.mode = BootstrapMode::Manual;
        self.bootstrap.secret_file = None;
        self.bootstrap.settings_file = None;
        self.bootstrap.record_url = None;
        self.bootstrap.scale_url = None;
    }
}
