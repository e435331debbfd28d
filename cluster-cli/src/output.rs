//! Terminal output. Everything printed through this module has its control characters escaped.

pub(crate) mod json;
pub(crate) mod private_file;
pub(crate) mod progress;
pub(crate) mod table;

pub(crate) use domain::text::shell_word;
pub(crate) use health::units;

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::io::{self, IsTerminal, Write};
use std::sync::Mutex;

use domain::text::{escape_json, escape_lines};
use serde::Serialize;

pub(crate) use self::json::Json;
pub(crate) use self::table::{Cell, Style};
use crate::failure::Failure;

/// Prints `value` as one line of JSON.
pub(crate) fn print_json<T: Serialize>(value: &T) -> Result<(), Failure> {
    let text = serde_json::to_string(value)
        .map_err(|error| Failure::failed(format!("cannot serialize the output as JSON: {error}"), ""))?;
    outln!("{}", escape_json(&text));
    Ok(())
}

/// True if stdout is a terminal and `NO_COLOR` is unset or empty (see no-color.org).
pub(crate) fn should_use_colour() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// The exit code that shells report for a broken pipe: 128 + SIGPIPE.
const BROKEN_PIPE_EXIT_CODE: i32 = 141;

/// Escapes everything unprintable except line feeds and, if `colour` is set, this program's colour codes.
fn sanitize(text: &str, colour: bool) -> String {
    let mut pieces = text.split('\x1b');
    let mut safe = escape_lines(pieces.next().unwrap_or_default()).into_owned();
    for piece in pieces {
        let is_colour = colour && Style::escape_sequences().any(|code| piece.starts_with(&code[1..]));
        safe += if is_colour { "\x1b" } else { r"\u{1b}" };
        safe += &escape_lines(piece);
    }
    safe
}

/// Writes text to standard output.
pub(crate) fn write(text: Arguments<'_>) {
    write_raw(&sanitize(&text.to_string(), should_use_colour()));
}

/// Writes a line to standard error.
pub(crate) fn write_stderr(text: Arguments<'_>) {
    let _pause = spinner::pause();
    eprintln!("{}", escape_lines(&text.to_string()));
}

/// Prints each warning once, although a change and its preview both report it.
pub(crate) fn warn<'a>(warnings: impl IntoIterator<Item = &'a String>) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for warning in warnings {
        if PRINTED.lock().is_ok_and(|mut printed| printed.insert(warning.clone())) {
            let _pause = spinner::pause();
            eprintln!("warning: {}", domain::text::escape(warning));
        }
    }
}

/// Writes to standard output unescaped, for cursor movement. Exits silently if the pipe is closed, as after `| head`.
pub(crate) fn write_raw(sequence: &str) {
    let _pause = spinner::pause();
    let mut out = io::stdout().lock();
    if out.write_all(sequence.as_bytes()).and_then(|()| out.flush()).is_err() {
        // Exiting is safe: server-side operations such as a join or leave continue without the CLI.
        std::process::exit(BROKEN_PIPE_EXIT_CODE);
    }
}

/// Like `println!`, but escapes control characters.
macro_rules! outln {
    ($($part:tt)*) => {
        $crate::output::write(format_args!("{}\n", format_args!($($part)*)))
    };
}

/// Like `print!`, but escapes control characters.
macro_rules! out {
    ($($part:tt)*) => {
        $crate::output::write(format_args!($($part)*))
    };
}

/// Like `eprintln!`, but escapes control characters.
macro_rules! errln {
    ($($part:tt)*) => {
        $crate::output::write_stderr(format_args!($($part)*))
    };
}

pub(crate) use {errln, out, outln};

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn sanitize_allows_only_known_colour_codes() {
        let text = "\x1b[31mred\x1b[0m\x1b[2J\u{202e}\n";
        assert_eq!(sanitize(text, true), "\x1b[31mred\x1b[0m\\u{1b}[2J\\u{202e}\n");
        assert!(!sanitize(text, false).contains('\x1b'));
    }
}
