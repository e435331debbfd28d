//! Options that many commands share, and reading the files that options name.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use clap::Args;
use domain::text::strip_bom;

use crate::client::Endpoints;
use crate::failure::{Exit, Failure, describe_io_error};

/// A command supports `--json` by flattening this.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Output {
    /// Print JSON instead of tables
    #[arg(long, display_order = 101)]
    pub(crate) json: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// Reads a UTF-8 file of at most 1 MiB and strips its byte order mark.
pub(crate) fn read_text(file: &Path) -> Result<String, Failure> {
    const BYTES_MAX: u64 = 1024 * 1024;
    let read_error = |reason: &str| Failure::new(Exit::Usage, format!("cannot read {}: {reason}", file.display()), "");
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| read_error(&describe_io_error(&error)))? as u64 > BYTES_MAX {
        return Err(read_error("the file is larger than 1 MiB"));
    }
    let text = str::from_utf8(&bytes).map_err(|_| read_error("the file is not UTF-8 text; save it as UTF-8"))?;
    Ok(strip_bom(text).to_owned())
}
