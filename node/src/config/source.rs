//! Where a configuration is read from: a file and the environment, or the environment alone.

use std::fs::File;
use std::path::{Path, PathBuf};

use derive_more::Display;
use domain::encoding::read_text;

use super::reader::{Diagnostic, Reader};
use super::{describe_io_error, keys};

const DEFAULT_FILE: &str = "node.toml";
/// The file of the node that the package runs.
pub(crate) const INSTALLED_FILE: &str = "/etc/longshore/node.toml";
const FILE_KIB_MAX: u64 = 1024;

#[derive(Clone, Debug, Default, Display)]
#[display("{}", self.name().display())]
pub struct Source {
    file: Option<PathBuf>,
    /// Turns unknown keys into warnings, so that an older release can read a newer file after a rollback.
    pub(super) allow_unknown: bool,
}

impl Source {
    /// Only the default file may be missing, and only if the environment sets a key. A node decides this once, so a
    /// reload reports a deleted file instead of falling back to the defaults.
    pub(crate) fn select(file: Option<&Path>, allow_unknown: bool) -> Source {
        let is_environment_only = file.is_none()
            && std::fs::symlink_metadata(DEFAULT_FILE).is_err()
            && !Reader::new(keys::SECTIONS, "", "", &environment()).is_empty();
        let file = (!is_environment_only).then(|| file.unwrap_or(Path::new(DEFAULT_FILE)).to_owned());
        Source { file, allow_unknown }
    }

    /// The installed node's file, for a command that was given no configuration at all.
    pub(crate) fn installed_instead(&self) -> Option<Source> {
        let is_missing =
            self.file() == Some(Path::new(DEFAULT_FILE)) && std::fs::symlink_metadata(DEFAULT_FILE).is_err();
        let installed = Source { file: Some(INSTALLED_FILE.into()), ..*self };
        (is_missing && Path::new(INSTALLED_FILE).exists()).then_some(installed)
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The name of the source in messages.
    pub(crate) fn name(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new("the environment"))
    }

    pub(super) fn read_file(&self) -> Result<String, Diagnostic> {
        let Some(file) = &self.file else { return Ok(String::new()) };
        File::open(file).and_then(|file| read_text(file, FILE_KIB_MAX)).map_err(|error| {
            let remedy = match error.kind() {
                std::io::ErrorKind::InvalidData => "pass a UTF-8 TOML file with --config",
                _ => "pass an existing file with --config; `longshore-node config example` prints one",
            };
            Diagnostic::new(&self.to_string(), "", format!("cannot be read: {}", describe_io_error(&error)), remedy)
        })
    }
}

pub(super) fn environment() -> Vec<(String, String)> {
    std::env::vars_os().filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?))).collect()
}
