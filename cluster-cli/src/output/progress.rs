//! Text that is redrawn in place on a terminal. Nothing is drawn into a pipe or a file.

use std::sync::OnceLock;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use spinner::Pause;

use super::{sanitize, should_use_colour};

pub(crate) struct Progress {
    bar: ProgressBar,
    keep_on_drop: bool,
    /// The first text takes the place of the spinner.
    pause: OnceLock<Pause>,
}

impl Progress {
    /// A progress line that is erased when it is dropped.
    pub(crate) fn stderr() -> Self {
        Progress::new(ProgressDrawTarget::stderr(), false)
    }

    /// A live view whose last state stays on the screen.
    pub(crate) fn stdout() -> Self {
        Progress::new(ProgressDrawTarget::stdout(), true)
    }

    fn new(target: ProgressDrawTarget, keep_on_drop: bool) -> Self {
        Progress { bar: ProgressBar::with_draw_target(None, target), keep_on_drop, pause: OnceLock::new() }
    }

    pub(crate) fn is_visible(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Replaces the text, which may have several lines.
    pub(crate) fn show(&self, text: &str) {
        self.draw("{msg}", text);
    }

    pub(crate) fn show_with_bar(&self, text: &str, done: u64, total: u64) {
        self.draw("{msg}  {bar:20}", text);
        self.bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
    }

    fn draw(&self, template: &str, text: &str) {
        if self.is_visible() {
            self.pause.get_or_init(spinner::pause);
        }
        self.bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        self.bar.set_message(sanitize(text.trim_end(), should_use_colour()));
    }

    /// Erases the text, so that ordinary output can follow.
    pub(crate) fn clear(&self) {
        self.show("");
        self.bar.force_draw();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.keep_on_drop {
            self.bar.set_draw_target(ProgressDrawTarget::hidden());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let progress = Progress::new(ProgressDrawTarget::hidden(), false);
        progress.show_with_bar("a\x1b[2J\nb\n", 1, 2);
        assert_eq!(progress.bar.message(), "a\\u{1b}[2J\nb");
    }
}
