//! Options that many commands share, and reading the files that options name.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use clap::Args;
use domain::text::strip_bom;
use serde::Serialize;

use crate::client::Endpoints;
use crate::failure::{Failure, describe_io_error};
use crate::output::{out, print_json, should_use_colour};

/// A command supports `--json` by flattening this.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Output {
    /// Print JSON instead of tables
    #[arg(long, display_order = 101)]
    pub(crate) json: bool,
}

impl Output {
    /// Prints `value` as JSON, or else the text from `render`, whose argument says whether to use colour.
    pub(crate) fn print(self, value: &impl Serialize, render: impl FnOnce(bool) -> String) -> Result<(), Failure> {
        self.print_each(&[value], render)
    }

    /// Like [`Output::print`], with one line of JSON per item.
    pub(crate) fn print_each(
        self,
        items: &[impl Serialize],
        render: impl FnOnce(bool) -> String,
    ) -> Result<(), Failure> {
        if self.json {
            return items.iter().try_for_each(print_json);
        }
        out!("{}", render(should_use_colour()));
        Ok(())
    }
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
    let read_error = |reason: &str| Failure::usage(format!("cannot read {}: {reason}", file.display()), "");
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| read_error(&describe_io_error(&error)))? as u64 > BYTES_MAX {
        return Err(read_error("the file is larger than 1 MiB"));
    }
    let text = str::from_utf8(&bytes).map_err(|_| read_error("the file is not UTF-8 text; save it as UTF-8"))?;
    Ok(strip_bom(text).to_owned())
}
