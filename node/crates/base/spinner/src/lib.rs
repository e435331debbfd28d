//! Layer 0: shows on a terminal that a command is working, once it has printed nothing for two seconds.
//!
//! A command needs no code for this. But whatever else uses the terminal, such as a prompt or another program, must
//! hold a [`Pause`] meanwhile.

use std::io::{IsTerminal as _, stderr, stdin};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

const TICKS_PER_SECOND: u32 = 5;
const SILENT_TICKS_MIN: u32 = 2 * TICKS_PER_SECOND;

static SPINNER: Mutex<Spinner> = Mutex::new(Spinner::new());

struct Spinner {
    ticks: u32,
    /// Since the last pause.
    silent_ticks: u32,
    pauses: usize,
    /// Empty if the command has not said what it is doing.
    description: String,
    line: Option<ProgressBar>,
}

impl Spinner {
    const fn new() -> Spinner {
        Spinner { ticks: 0, silent_ticks: 0, pauses: 0, description: String::new(), line: None }
    }

    /// Returns the text to show, if any.
    fn tick(&mut self) -> Option<String> {
        self.ticks += 1;
        self.silent_ticks = if self.pauses == 0 { self.silent_ticks + 1 } else { 0 };
        let description = if self.description.is_empty() { "working" } else { self.description.as_str() };
        (self.silent_ticks >= SILENT_TICKS_MIN).then(|| format!("{description} ({} s)", self.ticks / TICKS_PER_SECOND))
    }

    fn draw(&mut self, text: String) {
        let line = self.line.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{spinner} {wide_msg}").expect("the template is valid");
            ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr()).with_style(style)
        });
        line.set_message(text);
        line.tick();
    }

    fn pause(&mut self) {
        self.pauses += 1;
        self.silent_ticks = 0;
        if let Some(line) = self.line.take() {
            line.finish_and_clear();
        }
    }
}

fn spinner() -> MutexGuard<'static, Spinner> {
    SPINNER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a program's command. Afterwards, the line is erased and never returns.
pub fn show_during<T>(command: impl FnOnce() -> T) -> T {
    start();
    let result = command();
    spinner().pause();
    result
}

/// Uses a thread of its own, so that the line also moves while the command computes.
fn start() {
    let show = || {
        loop {
            std::thread::sleep(Duration::from_secs(1) / TICKS_PER_SECOND);
            let mut spinner = spinner();
            if let Some(text) = spinner.tick() {
                spinner.draw(text);
            }
        }
    };
    if stderr().is_terminal() {
        // The command works without the line.
        drop(std::thread::Builder::new().name("spinner".to_owned()).spawn::<_, ()>(show));
    }
}

/// Says how many of its requests a bulk command has completed.
pub fn count(done: usize, total: usize) {
    spinner().description = if done < total { format!("{done} of {total} requests are done") } else { String::new() };
}

/// Keeps the line off the terminal until it is dropped.
#[must_use]
pub struct Pause(());

pub fn pause() -> Pause {
    spinner().pause();
    Pause(())
}

/// For reading standard input, which a user may be typing.
pub fn pause_for_input() -> Option<Pause> {
    stdin().is_terminal().then(pause)
}

impl Drop for Pause {
    fn drop(&mut self) {
        spinner().pauses -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks_until_shown(spinner: &mut Spinner) -> Option<u32> {
        (1..=10 * SILENT_TICKS_MIN).find(|_| spinner.tick().is_some())
    }

    #[test]
    fn line_appears_after_two_silent_seconds_and_never_during_a_pause() {
        let mut spinner = Spinner::new();
        assert_eq!(ticks_until_shown(&mut spinner), Some(2 * TICKS_PER_SECOND));
        assert_eq!(spinner.tick().unwrap(), "working (2 s)");
        spinner.pause();
        assert_eq!(ticks_until_shown(&mut spinner), None);
        spinner.pauses -= 1;
        assert_eq!(ticks_until_shown(&mut spinner), Some(2 * TICKS_PER_SECOND));
    }
}
