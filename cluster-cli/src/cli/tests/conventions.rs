//! Rules that every command follows. docs/contributing.md lists them.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command};

use super::{parse, without_environment};
use crate::cli::references::{QUERIES, rewrite, takes_name, value_name, with_raw_names};
use crate::cli::{EVERYDAY, definition};

/// What precedes the words of a command, as opposed to a sentence about the program.
const COMMAND_STARTS: [&str; 8] = [
    "`cluster-cli ",
    "\"cluster-cli ",
    "\ncluster-cli ",
    "  cluster-cli ",
    ": cluster-cli ",
    "| cluster-cli ",
    "sudo cluster-cli ",
    "CliCommand::new(\"",
];

/// Every command, with its words.
fn commands() -> Vec<(String, Command)> {
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), definition(""))];
    while let Some((path, command)) = pending.pop() {
        pending.extend(command.get_subcommands().map(|child| (format!("{path} {}", child.get_name()), child.clone())));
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
            ("ca" | "ca-bundle", _) => "ca-file",
            ("require-claim", _) => "claim",
            ("jobs", _) => "concurrency",
            ("key", _) => "key-file",
            ("last", _) => "limit",
            ("out" | "output-file", _) => "output",
            ("repo", _) => "prefix",
            ("skip-check", _) => "skip-checks",
            ("tag", _) => "tags",
            ("user", _) => "username",
            _ => long,
        };
        assert_eq!(long, spelling, "in `{path}`");
    }
}

#[test]
fn every_command_option_and_value_has_one_visible_name() {
    for (path, command) in commands() {
        assert!(!command.is_hide_set(), "`{path}` is hidden");
        assert_eq!(command.get_all_aliases().count(), 0, "`{path}` has an alias");
        for arg in command.get_arguments() {
            let id = arg.get_id();
            // A command hides the global options that it rejects.
            assert!(!arg.is_hide_set() || arg.is_global_set(), "`{path}`: `{id}` is hidden");
            let has_alias = arg.get_all_aliases().is_some() || arg.get_all_short_aliases().is_some();
            assert!(!has_alias, "`{path}`: `{id}` has an alias");
            for value in arg.get_value_parser().possible_values().into_iter().flatten() {
                let has_alias = value.get_name_and_aliases().count() > 1;
                let is_flag = !arg.get_action().takes_values();
                assert!(is_flag || !(has_alias || value.is_hide_set()), "`{path}`: `{id}` has a hidden value");
            }
        }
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
    // `--keep` makes these two a change, but one that takes no name.
    let with_keep = [("events", "--prefix=team"), ("audit", "--target=team")];
    for (path, filter) in with_keep {
        let both = definition("").try_get_matches_from(["cluster-cli", path, "--keep=30d", filter]);
        assert_eq!(both.unwrap_err().kind(), clap::error::ErrorKind::ArgumentConflict, "{path}");
    }
    for (path, command) in commands().into_iter().filter(|(path, _)| with_keep.iter().all(|(name, _)| name != path)) {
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

/// The first word of a quoted command that names no command or option, or is an empty prefix.
fn unknown_word<'a>(root: &Command, line: &'a str) -> Option<&'a str> {
    let is_name = |word: &str| word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    let mut command = root;
    let mut previous = "";
    for word in line.split(' ').take_while(|word| !["", "|", "&&", "#", "help", "--help"].contains(word)) {
        let is_value = previous.starts_with("--");
        let is_unknown = if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
            false
        } else if let Some(long) = word.strip_prefix("--") {
            let mut known = command.get_arguments().chain(root.get_arguments()).filter_map(Arg::get_long);
            is_name(long) && !["", "version"].contains(&long) && !known.any(|name| name == long)
        } else if command.has_subcommands() && !is_value {
            // Anything but a name is a placeholder, after which the command is not known.
            return is_name(word).then_some(word);
        } else {
            word == "''" && !is_value
        };
        if is_unknown {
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
    assert_eq!(unknown_word(&root, "user add ada"), Some("add"));
    assert_eq!(unknown_word(&root, "verify --repo team"), Some("--repo"));
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut findings = Vec::new();
    for name in ["README.md", "docs", "config", "cluster-cli", "node"] {
        for path in texts_in(repository.join(name)) {
            let text = std::fs::read_to_string(&path).unwrap().replace("\\n", "\n");
            for rest in COMMAND_STARTS.into_iter().flat_map(|start| text.split(start).skip(1)) {
                let line = rest.split(['`', '\n']).next().unwrap().replace('\\', "").replace("\"\"", "''");
                let found = unknown_word(&root, line.split('"').next().unwrap());
                findings.extend(found.map(|word| format!("{}: `{word}` in `{line}`", path.display())));
            }
        }
    }
    assert!(findings.is_empty(), "{findings:#?}");
}

#[test]
fn every_option_of_a_changing_command_is_kept_and_can_be_cleared() {
    // What is no stored setting, has no default, or is cleared under another name.
    let others = "acme agree-terms allow-anyone chain-file claim clear client-id dry-run endpoint from htpasswd \
                  identity issuer json key-file name network overlap password-file password-stdin preset replace \
                  repositories-file skip-checks team unlimited url wait yes";
    for (path, command) in commands() {
        let options = Vec::from_iter(command.get_arguments().filter_map(Arg::get_long));
        let clear = command.get_arguments().find(|arg| arg.get_long() == Some("clear"));
        let Some(clear) = clear.filter(|arg| arg.get_action().takes_values()) else {
            assert!(!path.ends_with(" create") || !options.contains(&"replace"), "`{path}` needs --clear");
            continue;
        };
        let clearable = Vec::from_iter(clear.get_possible_values().iter().map(|value| value.get_name().to_owned()));
        assert!(clearable.iter().all(|name| options.contains(&name.as_str())), "`{path}`: {clearable:?}");
        for option in options {
            let is_fixed =
                others.split(' ').any(|other| other == option) || (path == "upstream create" && option == "prefix");
            assert!(is_fixed || clearable.iter().any(|name| name == option), "`{path}` would reset --{option}");
        }
    }
}
