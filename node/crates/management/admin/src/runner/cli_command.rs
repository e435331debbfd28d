//! Builds `cluster-cli` command lines that are safe to paste into a shell.

use std::fmt::Display;

use domain::text::shell_word;

/// The default is empty, for a change that no command makes.
#[derive(Clone, Debug, Default, derive_more::Display, PartialEq, Eq)]
pub struct CliCommand(String);

impl CliCommand {
    /// `subcommand` is not quoted, and may have several words.
    pub fn new(subcommand: &str) -> CliCommand {
        CliCommand(format!("cluster-cli {subcommand}"))
    }

    pub fn arg(self, value: impl Display) -> CliCommand {
        self.flag(&shell_word(&value.to_string()))
    }

    pub fn prefix(self, prefix: &str) -> CliCommand {
        self.arg(domain::repository::prefix_argument(prefix))
    }

    pub fn flag(self, name: &str) -> CliCommand {
        CliCommand(format!("{} {name}", self.0))
    }

    pub fn flag_if(self, is_set: bool, name: &str) -> CliCommand {
        if is_set { self.flag(name) } else { self }
    }

    pub fn option(self, name: &str, value: impl Display) -> CliCommand {
        let value = value.to_string();
        // As a word of its own, such a value would be read as another option.
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.flag(&format!("{name}{separator}{}", shell_word(&value)))
    }

    /// Repeats an option for each value.
    pub fn options(self, name: &str, values: impl IntoIterator<Item: Display>) -> CliCommand {
        values.into_iter().fold(self, |command, value| command.option(name, value))
    }

    pub fn clearing(self, settings: &[&str]) -> CliCommand {
        if settings.is_empty() { self } else { self.option("--clear", settings.join(",")) }
    }

    /// Runs `next` if this command succeeds.
    pub fn and(self, next: CliCommand) -> CliCommand {
        CliCommand(format!("{self} && {next}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn printable_argument_stays_one_word(text in "[ -~]{0,20}") {
            let words = shlex::split(&CliCommand::new("search").arg(&text).to_string());
            assert_eq!(words.unwrap(), ["cluster-cli", "search", &text]);
        }
    }

    #[test]
    fn control_characters_are_spelled_out() {
        let line = CliCommand::new("search").arg("a\n\0\u{1b}\u{202e}").to_string();
        assert!(line.contains('a') && !line.contains(domain::text::is_unprintable), "{line:?}");
    }

    #[test]
    fn value_with_a_leading_dash_is_attached_to_its_option() {
        assert_eq!(CliCommand::new("grant").option("--tags", "-rc").to_string(), "cluster-cli grant --tags=-rc");
    }
}
