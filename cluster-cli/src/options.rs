//! Options that many commands share, and reading the files that options name.

use std::fs::File;
use std::path::Path;

use clap::Args;
use domain::encoding;
use domain::text::secret_warning;
use serde::Serialize;

use crate::client::Endpoints;
use crate::failure::{Failure, describe_io_error};
use crate::output::{out, print_json, should_use_colour, warn};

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
        self.print_each([value], render)
    }

    /// Like [`Output::print`], with one line of JSON per item.
    pub(crate) fn print_each(
        self,
        items: impl IntoIterator<Item: Serialize>,
        render: impl FnOnce(bool) -> String,
    ) -> Result<(), Failure> {
        if self.json {
            return items.into_iter().try_for_each(|item| print_json(&item));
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

/// Reads a text file of at most 1 MiB, without its byte order mark.
pub(crate) fn read_text(file: &Path) -> Result<String, Failure> {
    let text = File::open(file).and_then(|file| encoding::read_text(file, 1024));
    text.map_err(|error| Failure::usage(format!("cannot read {}: {}", file.display(), describe_io_error(&error)), ""))
}

/// Reads a CA bundle to send to a node, which validates it.
pub(crate) fn read_ca(file: &Path) -> Result<String, Failure> {
    require_ca(read_text(file)?).map_err(|problem| Failure::usage(format!("{}: {problem}", file.display()), ""))
}

/// A node would take an empty bundle for none, and use its system trust store.
pub(crate) fn require_ca(pem: String) -> Result<String, String> {
    if pem.trim().is_empty() {
        return Err("the CA file is empty; save the CA's PEM certificate in it, or leave out the option".to_owned());
    }
    Ok(pem)
}

/// Warns if a secret is probably not the intended one. `subject` names it, such as "the password".
pub(crate) fn warn_about_secret(subject: &str, secret: &str) {
    warn(&secret_warning(secret).map(|problem| format!("{subject} {problem}")));
}
