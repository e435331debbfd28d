//! Rules that every command follows. docs/contributing.md lists them.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command};

use super::{parse, without_environment};
use crate::cli::references::{QUERIES, rewrite, takes_name, value_name, with_raw_names};
use crate::cli::spellings::OPTIONS;
use crate::cli::{EVERYDAY, definition};

/// Every visible command, with its words.
fn commands() -> Vec<(String, Command)> {
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), definition(""))];
    while let Some((path, command)) = pending.pop() {
        let visible = command.get_subcommands().filter(|child| !child.is_hide_set());
        pending.extend(visible.map(|child| (format!("{path} {}", child.get_name()), child.clone())));
        found.push((path.trim().to_owned(), command));
    }
    found
}

/// Every visible argument, with the words of its command.
fn arguments() -> Vec<(String, Arg)> {
    let mut found = Vec::new();
    for (path, command) in commands() {
        let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
        found.extend(visible.map(|arg| (path.clone(), arg.clone())));
    }
    found
}

/// Runs only the parser of `arg`.
fn parse_value(arg: &Arg, text: &str) -> Option<clap::ArgMatches> {
    let probe = Arg::new("value").action(ArgAction::Set).value_parser(arg.get_value_parser().clone());
    Command::new("probe").arg(probe).try_get_matches_from(["probe", text]).ok()
}

#[test]
fn help_leads_with_everyday_commands_that_parse() {
    let help = definition("").term_width(100).render_help().to_string();
    assert!(help.lines().count() <= 60, "{help}");
    for (usage, _) in EVERYDAY {
        assert!(help.lines().take(17).any(|line| line.trim_start().starts_with(usage)), "{usage}");
        let line = usage.replace("IMAGE", "app:v1").replace("TARGET", "app:v2").replace("REPOSITORY", "app");
        parse(&line.replace("URL", "https://registry.example.com")).unwrap();
    }
}

#[test]
fn one_verb_has_one_meaning() {
    for (path, command) in commands() {
        let is_content = ["repo ", "image ", "tags "].iter().any(|parent| path.starts_with(parent));
        let is_allowed = match command.get_name() {
            "add" => path == "group add",
            "delete" => is_content,
            "remove" => !is_content,
            "new" | "rm" | "ls" | "get" | "info" | "inspect" | "update" | "edit" | "withdraw" | "can-i" => false,
            _ => true,
        };
        assert!(is_allowed, "`{path}`: use create, set, list, show, remove or revoke, and delete only for content");
        assert_eq!(command.get_visible_aliases().count(), 0, "`{path}`: hide the alias");
    }
}

#[test]
fn one_option_has_one_meaning() {
    for (path, arg) in arguments() {
        let Some(long) = arg.get_long() else { continue };
        let spelling = match (long, value_name(&arg)) {
            ("tag", "TAG") => long,
            (_, "PREFIX") => "prefix",
            ("from", "REVISION") => "since",
            ("allow", "GLOB") => "include",
            ("deny", "GLOB") => "exclude",
            ("days" | "expires" | "lifetime", _) => "ttl",
            ("plain" | "plain-http", _) => "allow-http",
            _ => OPTIONS.iter().find(|(_, others)| others.contains(&long)).map_or(long, |(spelling, _)| *spelling),
        };
        assert_eq!(long, spelling, "in `{path}`");
        assert!(arg.get_visible_aliases().unwrap_or_default().is_empty(), "`{path} --{long}`: hide the alias");
    }
}

#[test]
fn slash_means_all_repositories() {
    for (path, arg) in arguments() {
        // These put their prefix in front of names, and select nothing with it.
        let is_destination = ["upstream create", "import start"].contains(&path.as_str());
        if value_name(&arg).starts_with("PREFIX") && !is_destination {
            let parsed = parse_value(&arg, "/").and_then(|mut matches| matches.remove_one::<String>("value"));
            assert_eq!(parsed.as_deref(), Some(""), "`{path}`: parse the prefix with `listing::prefix`");
        }
    }
    assert!(parse("scan retry /").unwrap().contains(r#"repository: """#));
}

#[test]
fn every_name_can_be_pasted() {
    let pinned = format!("docker.io/library/app:v1@sha256:{}", "a".repeat(64));
    for (path, arg) in arguments() {
        let is_remote = path.starts_with("bench ") || path == "import start";
        if ["image", "repository", "prefix"].contains(&arg.get_id().as_str()) && !is_remote {
            assert!(takes_name(&arg), "`{path}`: use the value name IMAGE, REPOSITORY or PREFIX");
        }
        if value_name(&arg) == "IMAGE" || value_name(&arg).contains(":TAG") {
            assert!(parse_value(&arg, "docker.io/library/app:v1").is_some(), "{path}");
        }
        if value_name(&arg) == "IMAGE" || value_name(&arg).contains("@DIGEST") {
            assert!(parse_value(&arg, &pinned).is_some(), "{path}");
        }
    }
}

#[test]
fn no_change_has_the_name_of_a_query() {
    for (path, command) in commands() {
        let is_change = command.get_arguments().any(|arg| matches!(arg.get_long(), Some("dry-run" | "yes")));
        let has_names = command.get_arguments().any(crate::cli::references::takes_name);
        assert!(!(is_change && has_names && QUERIES.contains(&command.get_name())), "{path}");
    }
}

/// These names have no host, so no node is asked.
#[tokio::test]
async fn only_a_query_ignores_the_tag_of_a_repository() {
    let command = without_environment(definition(""));
    for (line, expected) in [
        ("tags list team/api:v1", "team/api"),
        ("search api --prefix=team/api:v1", "--prefix=team/api"),
        ("repo delete team/api:v1", "team/api:v1"),
        ("trash purge team/api:v1", "team/api:v1"),
    ] {
        let words = Vec::from_iter(format!("cluster-cli {line}").split(' ').map(std::ffi::OsString::from));
        let matches = with_raw_names(command.clone()).try_get_matches_from(&words).unwrap();
        assert_eq!(rewrite(&command, &matches, &words).await.unwrap().pop().unwrap(), expected);
    }
}

/// The first word of a quoted command that is an alias, a hidden command, or an empty prefix.
fn former_spelling<'a>(mut command: &Command, line: &'a str) -> Option<&'a str> {
    let mut previous = "";
    for word in line.split(' ').take_while(|word| !["", "|", "&&", "#"].contains(word)) {
        let is_former = if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
            command.is_hide_set() || command.get_name() != word
        } else if let Some(long) = word.strip_prefix("--") {
            command.get_arguments().any(|arg| arg.get_all_aliases().unwrap_or_default().contains(&long))
        } else {
            word == "''" && !previous.starts_with("--")
        };
        if is_former {
            return Some(word);
        }
        previous = word;
    }
    None
}

fn texts_in(path: PathBuf) -> Vec<PathBuf> {
    if ["tests", "tests.rs", "target", "reference", "changelog.md"].iter().any(|name| path.ends_with(name)) {
        return Vec::new();
    }
    if path.is_dir() {
        return path.read_dir().unwrap().flat_map(|entry| texts_in(entry.unwrap().path())).collect();
    }
    let is_text = matches!(path.extension().and_then(|it| it.to_str()), Some("md" | "rs" | "toml" | "yaml" | "yml"));
    Vec::from_iter(is_text.then_some(path))
}

#[test]
fn manual_and_advice_use_the_listed_spellings() {
    let root = definition("");
    assert_eq!(former_spelling(&root, "user add ada"), Some("add"));
    assert_eq!(former_spelling(&root, "verify --repo team"), Some("--repo"));
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut findings = Vec::new();
    for name in ["README.md", "docs", "config", "cluster-cli", "node"] {
        for path in texts_in(repository.join(name)) {
            let text = std::fs::read_to_string(&path).unwrap();
            for rest in ["cluster-cli ", "CliCommand::new(\""].into_iter().flat_map(|start| text.split(start).skip(1)) {
                let line = rest.split(['`', '\n']).next().unwrap().replace('\\', "").replace("\"\"", "''");
                let found = former_spelling(&root, line.split('"').next().unwrap());
                findings.extend(found.map(|word| format!("{}: `{word}` in `{line}`", path.display())));
            }
        }
    }
    assert!(findings.is_empty(), "{findings:#?}");
}
