//! Rewrites errors for readers without a role, who cannot run `cluster-cli`.

use domain::text::without_cli_steps;

use crate::error::{Code, Error};

/// Subcommands that hints name, each with the step that a reader without a role takes instead.
const STEPS: [(&str, &str); 11] = [
    ("tags history", "check the tag's history"),
    ("tags list", "check the repository's list of tags"),
    ("repo list", "check the name, and that you may pull from it"),
    ("trash restore", "restore it from the trash"),
    ("trash list", "check what is in the trash"),
    ("policy ", "an admin of the namespace or an operator can check its policy"),
    ("webhook list", "check the namespace's list of webhooks"),
    ("webhook add", "check the webhook's settings and its receiver"),
    ("access show", "check the name of the user or robot"),
    ("robot renew", "choose another name, or renew the existing robot"),
    ("robot create", "create a robot with a secret"),
];

impl Error {
    /// The error as this viewer should read it.
    pub fn for_viewer(self, viewer: &auth::Viewer) -> Error {
        if viewer.may_be_operator() { self } else { self.without_cli() }
    }

    fn without_cli(self) -> Error {
        let hint = match self.hint.split_once("cluster-cli ") {
            Some((_, commands)) => replacement(self.code, commands).to_owned(),
            None => self.hint,
        };
        Error { code: self.code, message: without_cli_steps(&self.message), hint }
    }
}

/// `commands` is the rest of a hint, from its first subcommand on.
fn replacement(code: Code, commands: &str) -> &'static str {
    match (STEPS.into_iter().find(|(subcommand, _)| commands.contains(subcommand)), code) {
        (Some((_, step)), _) => step,
        (None, Code::Unavailable) => "retry later, and tell an operator if this lasts",
        (None, Code::OutcomeUnknown) => "check the result before you repeat the change",
        (None, _) => "ask an operator",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_in_a_hint_becomes_a_step_without_the_cli() {
        for (code, hint, expected) in [
            (Code::NotFound, "run `cluster-cli trash list team/app`", "check what is in the trash"),
            (Code::Unavailable, "see `cluster-cli status`", "retry later, and tell an operator if this lasts"),
            (Code::Conflict, "run `cluster-cli sso unlink ada`", "ask an operator"),
            (Code::NotFound, "push `tools/cluster-cli` first", "push `tools/cluster-cli` first"),
        ] {
            assert_eq!(Error::new(code, "it failed", hint).without_cli().hint, expected);
        }
    }
}
