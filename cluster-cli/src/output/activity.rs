//! Shows on a terminal that a command is working, once it has printed nothing for two seconds.
//!
//! A command needs no code for this. But whatever else uses the terminal, such as a prompt or another program, must
//! hold a [`Pause`] meanwhile.

use std::io::{IsTerminal as _, stderr, stdin};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

const TICKS_PER_SECOND: u32 = 5;
const SILENT_TICKS_MIN: u32 = 2 * TICKS_PER_SECOND;

static ACTIVITY: Mutex<Activity> = Mutex::new(Activity::new());

struct Activity {
    ticks: u32,
    /// Since the last pause.
    silent_ticks: u32,
    pauses: usize,
    /// Empty if the command has not said what it is doing.
    description: String,
    line: Option<ProgressBar>,
}

impl Activity {
    const fn new() -> Activity {
        Activity { ticks: 0, silent_ticks: 0, pauses: 0, description: String::new(), line: None }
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

fn activity() -> MutexGuard<'static, Activity> {
    ACTIVITY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Uses a thread of its own, so that the line also moves while the command computes.
pub(crate) fn start() {
    let show = || {
        loop {
            std::thread::sleep(Duration::from_secs(1) / TICKS_PER_SECOND);
            let mut activity = activity();
            if let Some(text) = activity.tick() {
                activity.draw(text);
            }
        }
    };
    if stderr().is_terminal() {
        // The command works without the line.
        drop(std::thread::Builder::new().name("activity".to_owned()).spawn::<_, ()>(show));
    }
}

/// Says how many of its requests a bulk command has completed.
pub(crate) fn count(done: usize, total: usize) {
    activity().description = if done < total { format!("{done} of {total} requests are done") } else { String::new() };
}

/// Keeps the line off the terminal until it is dropped.
#[must_use]
pub(crate) struct Pause(());

pub(crate) fn pause() -> Pause {
    activity().pause();
    Pause(())
}

/// For reading standard input, which a user may be typing.
pub(crate) fn pause_for_input() -> Option<Pause> {
    stdin().is_terminal().then(pause)
}

impl Drop for Pause {
    fn drop(&mut self) {
        activity().pauses -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks_until_shown(activity: &mut Activity) -> Option<u32> {
        (1..=10 * SILENT_TICKS_MIN).find(|_| activity.tick().is_some())
    }

    #[test]
    fn line_appears_after_two_silent_seconds_and_never_during_a_pause() {
        let mut activity = Activity::new();
        assert_eq!(ticks_until_shown(&mut activity), Some(2 * TICKS_PER_SECOND));
        assert_eq!(activity.tick().unwrap(), "working (2 s)");
        activity.pause();
        assert_eq!(ticks_until_shown(&mut activity), None);
        activity.pauses -= 1;
        assert_eq!(ticks_until_shown(&mut activity), Some(2 * TICKS_PER_SECOND));
    }
}
