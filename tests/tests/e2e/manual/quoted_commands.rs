//! Compares the subcommands and flags that the README and the manual quote with the programs' help. It runs only
//! `PROGRAM help …`, never a quoted command.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tests::binaries::{self, repository};
use tests::environment::node_command;

const PROGRAMS: [&str; 2] = ["cluster-cli", "longshore-node"];

fn pages_in(directory: &Path) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let path = entry.expect("a directory entry").path();
        if path.is_dir() {
            pages.extend(pages_in(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    pages
}

/// The inline code spans, and the lines of the code blocks with their continuation lines.
fn snippets(markdown: &str) -> Vec<String> {
    let mut snippets = Vec::new();
    for (index, part) in markdown.split("```").enumerate() {
        if index % 2 == 0 {
            let spans = part.split('`').skip(1).step_by(2);
            snippets.extend(spans.map(|span| span.split_whitespace().collect::<Vec<_>>().join(" ")));
        } else {
            let joined: String = part.split("\\\n").map(str::trim_start).collect();
            snippets.extend(joined.lines().map(str::to_owned));
        }
    }
    snippets
}

/// Help texts in code blocks also name the programs in sentences, which begin with a capitalised word.
fn is_sentence(text: &str) -> bool {
    matches!(text.as_bytes(), [b'A'..=b'Z', b'a'..=b'z', ..])
}

/// The commands of [`PROGRAMS`] on a page, without prefixes such as `sudo`.
fn commands(markdown: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for snippet in snippets(markdown) {
        let code = snippet.split_once(" # ").map_or(snippet.as_str(), |(code, _comment)| code);
        // In help texts, two spaces separate an example from its description.
        let parts = code.split("  ").flat_map(|part| part.split(['|', ';', '&', '(', ')', '`']));
        for part in parts.filter(|part| !is_sentence(part)) {
            let words: Vec<_> = part.split_whitespace().skip_while(|word| !PROGRAMS.contains(word)).collect();
            if !words.is_empty() {
                commands.push(words.join(" "));
            }
        }
    }
    commands
}

/// The start of the line of `help` that defines `flag`, such as `-f, --file <FILE>`.
fn definition<'a>(help: &'a str, flag: &str) -> Option<&'a str> {
    let lines = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let mut definitions = lines.filter_map(|line| line.trim_start().split("  ").next());
    definitions.find(|definition| definition.split([' ', ',', '[']).any(|name| name == flag))
}

/// The help text of each command that was looked up, or `None` if the command does not exist.
#[derive(Default)]
struct HelpTexts(BTreeMap<String, Option<String>>);

impl HelpTexts {
    fn get(&mut self, path: &[&str]) -> Option<String> {
        let run = || {
            let mut program = if path[0] == "cluster-cli" { binaries::cli() } else { node_command() };
            let output = program.arg("help").args(&path[1..]).output().expect("the program runs");
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        };
        self.0.entry(path.join(" ")).or_insert_with(run).clone()
    }

    /// The first subcommand or flag of `command` that does not exist.
    fn unknown_word<'a>(&mut self, command: &'a str) -> Option<&'a str> {
        let mut words = command.split(' ');
        let mut path = vec![words.next()?];
        let mut help = self.get(&path).expect("the program prints its help");
        while let Some(word) = words.next() {
            if word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic) {
                let flag = word.split_once('=').map_or(word, |(flag, _value)| flag);
                let Some(definition) = definition(&help, flag) else { return Some(flag) };
                if definition.contains(" <") && flag == word {
                    words.next();
                }
            } else if word.starts_with(char::is_lowercase) && word != "help" && has_subcommands(&help) {
                path.push(word);
                let Some(subcommand_help) = self.get(&path) else { return Some(word) };
                help = subcommand_help;
            }
        }
        None
    }
}

fn has_subcommands(help: &str) -> bool {
    let usage = help.split("\n\n").find(|paragraph| paragraph.starts_with("Usage:"));
    usage.expect("a help text has a usage").contains("COMMAND")
}

#[test]
fn commands_are_found_in_spans_and_blocks() {
    let page = "Run `cluster-cli\n  status`, not cluster-cli here.\n```sh\n\
                sudo longshore-node log \\\n  --config a | grep --count b   # cluster-cli comment\n\
                cluster-cli audit    a description\nRegister cluster-cli first.\n```\n";
    assert_eq!(commands(page), ["cluster-cli status", "longshore-node log --config a", "cluster-cli audit"]);
}

#[test]
fn unknown_subcommands_and_flags_are_reported() {
    let mut help = HelpTexts::default();
    assert_eq!(help.unknown_word("cluster-cli --endpoint localhost:1 policy set team --trash=7d"), None);
    assert_eq!(help.unknown_word("cluster-cli status --no-such-flag"), Some("--no-such-flag"));
    assert_eq!(help.unknown_word("longshore-node store no-such-command"), Some("no-such-command"));
}

#[test]
#[ignore = "runs by area"]
fn quoted_subcommands_and_flags_exist() {
    let mut pages = pages_in(&repository().join("docs"));
    pages.push(repository().join("README.md"));
    let mut help = HelpTexts::default();
    let mut findings = Vec::new();
    let mut command_count = 0;
    for page in pages {
        for command in commands(&fs::read_to_string(&page).expect("a readable page")) {
            command_count += 1;
            if let Some(word) = help.unknown_word(&command) {
                findings.push(format!("{}: `{command}`: the help does not list `{word}`", page.display()));
            }
        }
    }
    assert!(findings.is_empty(), "{findings:#?}");
    assert!(command_count > 400, "too few commands found");
}
