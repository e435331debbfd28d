//! One spelling for each meaning. Help and completions show only that one, and every command accepts its synonyms.
//!
//! A word that has another meaning elsewhere, such as `--to`, is an alias only where it is declared.

use clap::Command;

type Synonyms = &'static [(&'static str, &'static [&'static str])];

/// `delete` is for images, tags and repositories. `add` puts a member into something that exists.
const VERBS: Synonyms = &[("create", &["add"]), ("remove", &["delete"]), ("delete", &["remove"])];

pub(super) const OPTIONS: Synonyms = &[
    ("ca-file", &["ca", "ca-bundle"]),
    ("claim", &["require-claim"]),
    ("concurrency", &["jobs"]),
    ("key-file", &["key"]),
    ("limit", &["last"]),
    ("output", &["out", "output-file"]),
    ("prefix", &["repo"]),
    ("skip-checks", &["skip-check"]),
    ("tags", &["tag"]),
    ("username", &["user"]),
];

pub(super) fn add_aliases(command: Command) -> Command {
    let verbs = synonyms(VERBS, command.get_name());
    command.aliases(verbs).mut_subcommands(add_aliases).mut_args(|arg| {
        let options = synonyms(OPTIONS, arg.get_long().unwrap_or_default());
        match arg.get_long() {
            Some("yes") => arg.short('y'),
            Some("output") => arg.short('o').aliases(options),
            _ => arg.aliases(options),
        }
    })
}

fn synonyms(table: Synonyms, word: &str) -> &'static [&'static str] {
    table.iter().find(|(spelling, _)| *spelling == word).map_or(&[][..], |(_, others)| *others)
}
