//! Generates docs/reference/cli.md from the command-line definition.

use std::collections::BTreeMap;

use clap::{Arg, Command};

use crate::cli::definition;
use crate::commands::GROUPS;

/// An option that this many commands describe in the same words is described once, under "Shared options".
const SHARED_USES_MIN: usize = 3;

const INTRODUCTION: &str = "\
# CLI reference

<!-- Generated. To update: LONGSHORE_TEST_BLESS=1 cargo test --workspace --bin cluster-cli reference -->

`cluster-cli` administers a Longshore cluster through the peer port of any node, which does not have to be the leader.
Users and robots [log in](#login) at the registry's address instead.
";

const CONVENTIONS: &str = "
Global options go before or after the command. If `--endpoint` is in both places, the one after the command applies.
If a command has no use for `--endpoint` or `--json`, its section says so, and it rejects the option with exit code 2.

Without `--endpoint`, the CLI uses `LONGSHORE_ENDPOINTS`, then the cluster of the last `login`, `init` or `dev`, then
127.0.0.1:7001 to 7003.

An image is `REPOSITORY:TAG` or `REPOSITORY@DIGEST`, and can be [pasted with the registry's
address](images.md#name-an-image). The prefix `/` means all repositories.

## Exit codes

| Code | Meaning |
| --- | --- |
| 0 | Success |
| 1 | Failure |
| 2 | Usage error, or the change [needs consent](../operating/consent.md) and there is neither a terminal nor `--yes` |
| 3 | Temporary failure; a retry may succeed. A change that timed out may still have taken effect. Also a revocation that is made, but has not reached every region |
| 4 | Refused, because the operation would break a guarantee |
| 141 | Standard output was closed, for example by `head` |

## Environment variables

| Variable | Meaning |
| --- | --- |
| `LONGSHORE_ENDPOINTS` | Default of `--endpoint`, separated by commas |
| `LONGSHORE_INSECURE` | Set to `true` for the effect of `--insecure` |
| `LONGSHORE_TOKEN` | Default of `join --token` |
| `LONGSHORE_HOME` | Directory for your operator key and known clusters. Default: `$XDG_CONFIG_HOME/longshore` |
| `XDG_CONFIG_HOME` | Default: `~/.config` |
| `LONGSHORE_OIDC_CLIENT_SECRET` | Client secret for `login`, if the identity provider requires one |
| `USER` | Default of `init --operator` |
| `NO_COLOR` | Any non-empty value turns colour off. Output to a pipe never has colour or progress bars |

## JSON output

With `--json`, each line of standard output is one JSON value. Most lists and all streams print one object per line.
`token list`, `operator list`, `dns check`, `dns delegation` and `dns ds` print one array. Errors and warnings go to
standard error as text.

Field names are stable, and later releases may add fields. Sizes are in bytes. Fields that end in `_ms` are
milliseconds, and `at_ms` counts from the Unix epoch. These names need an explanation:

| Command | Field | Meaning |
| --- | --- | --- |
| `status` | `impaired`, `remarks` | A node's `problems` and `warnings`, as text without codes |
| `status` | `quorum_heard` | The node is in contact with a quorum |
| `status` | `alone_blobs`, `alone_bytes` | Under-replicated blobs that only this region stores |
| `status` | `beside` | Other regions that use the same bucket |
| `status` | `nodes` | A region's members. The region is ready if any is, and its backlog is the largest |
| `status` | `pushes_ok`, `no_pushes` | Whether pushes work, as in the first line. `writes_ok` is only about metadata |
| `status` | `broken_links` | The running members that cannot connect to each other |
| `status` | `fault_tolerance` | The members, zones and regions whose loss would stop writes |
| `image status`, `policy explain` | `keeps` | The region is in the repository's placement |
| `policy explain` | `below`, `below_blobs`, `below_bytes` | The images and blobs that have fewer replicas than their durability needs |
| `gc preview` | `looked_at` | Number of repositories scanned |
| `gc preview` | `next_retention_ms` | Time until the next run: 0 during a run, null if unknown |
| `gc run` | `links` | Blobs unlinked from a repository |
| `audit` | `link` | The hash that chains a record to the previous one |
| `audit` | `noted` | Whether the chain contains the hash given to `--checkpoint` |
| `verify` | `silent` | The regions in which a member did not respond |
| `recover` | `silent` | The endpoints that did not respond |
| `uploads list` | `silent_ms` | How long the upload has been idle |
| `webhook list` | `parked` | Dead-lettered events |
| `node reload` | `adopted` | Settings that were applied |
| `bench` | `what` | The operation that was measured |
| `bench` | `beside` | The registry given to `--compare-with` |
| Accounts and tokens | `left_ms` | Time until expiry |

### Status problems

`status --json` has two top-level lists: `problems`, which make `status --check` fail, and `warnings`, which do not.
Each entry has a stable `code`, a `message` that may change, and a `region`, which is null if the entry is not about
a single region. Its `member` is null unless it is about one member of a region whose members have names of their own.
Nodes report the codes in [status codes](status-codes.md), and the CLI adds these:

| Code | Meaning |
| --- | --- |
";

#[test]
fn reference_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
    if test_support::golden::should_rewrite("LONGSHORE_TEST_BLESS") {
        std::fs::write(path, render_page()).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(written == render_page(), "run this test with LONGSHORE_TEST_BLESS=1 to regenerate {path}");
}

fn render_page() -> String {
    let mut root = definition("").disable_help_subcommand(true).disable_help_flag(true).disable_version_flag(true);
    root.build();
    let mut page = format!("{INTRODUCTION}\n| Task | Commands |\n| --- | --- |\n");
    for (title, names) in GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[`{name}`](#{name})")).collect();
        page += &format!("| {title} | {} |\n", links.join(", "));
    }
    let globals: String = root.get_arguments().map(render_argument).collect();
    page += &format!("\n## Global options\n\n{globals}{CONVENTIONS}");
    for code in health::codes::DEFINITIONS.iter().filter(|code| code.section == health::codes::Section::Cluster) {
        page += &format!("| `{}` | {} |\n", code.name, code.meaning);
    }
    let shared = shared_options(&root);
    page += "\n## Shared options\n\nThe section of each command names the shared options that it accepts.\n\n";
    page += &shared.concat();
    let mut renderer = Renderer { root: &root, shared, first_with_notes: BTreeMap::new() };
    for (title, names) in GROUPS {
        page += &format!("\n## {title}\n");
        page.extend(names.iter().map(|name| renderer.render(root.find_subcommand(name).unwrap(), "###")));
    }
    page
}

/// The visible arguments that are not global.
fn own_arguments<'a>(root: &Command, command: &'a Command) -> Vec<&'a Arg> {
    let is_global = |arg: &Arg| root.get_arguments().any(|global| global.get_id() == arg.get_id());
    command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_global(arg)).collect()
}

/// The rendered shared options. Only the most frequent text of an option is shared, so that its name is unambiguous.
fn shared_options(root: &Command) -> Vec<String> {
    let mut uses: BTreeMap<&str, BTreeMap<String, usize>> = BTreeMap::new();
    let mut pending = vec![root];
    while let Some(command) = pending.pop() {
        pending.extend(command.get_subcommands());
        for arg in own_arguments(root, command) {
            if let Some(long) = arg.get_long() {
                *uses.entry(long).or_default().entry(render_argument(arg)).or_default() += 1;
            }
        }
    }
    let most_frequent = uses.into_values().filter_map(|texts| texts.into_iter().max_by_key(|(_, count)| *count));
    most_frequent.filter(|(_, count)| *count >= SHARED_USES_MIN).map(|(text, _)| text).collect()
}

struct Renderer<'a> {
    root: &'a Command,
    shared: Vec<String>,
    /// For each text of examples and notes, the command under which the page prints it.
    first_with_notes: BTreeMap<String, String>,
}

impl Renderer<'_> {
    fn render(&mut self, command: &Command, level: &str) -> String {
        let name = command.get_bin_name().unwrap().trim_start_matches("cluster-cli ");
        let mut text = format!("\n{level} {name}\n\n{}.\n", command.get_about().unwrap());
        if command.has_subcommands() {
            text.extend(command.get_subcommands().map(|subcommand| self.render(subcommand, "####")));
            return text;
        }
        let mut usage = command.clone().render_usage().to_string();
        let mut remarks: Vec<String> = Vec::new();
        if let Some(notes) = command.get_after_help() {
            let first = self.first_with_notes.entry(notes.to_string()).or_insert_with(|| name.to_owned());
            if first.as_str() == name {
                usage += &format!("\n\n{notes}");
            } else {
                remarks.push(format!("The notes on [`{first}`](#{}) apply.", first.replace(' ', "-")));
            }
        }
        text += &format!("\n```text\n{usage}\n```\n");

        let (shared, own): (Vec<&Arg>, Vec<&Arg>) =
            own_arguments(self.root, command).into_iter().partition(|arg| self.shared.contains(&render_argument(arg)));
        if !own.is_empty() {
            text.push('\n');
            text.extend(own.into_iter().map(render_argument));
        }
        if !shared.is_empty() {
            let names: Vec<&str> = shared.into_iter().filter_map(Arg::get_long).collect();
            remarks.push(format!("[Shared options](#shared-options): `--{}`.", names.join("`, `--")));
        }
        let rejected = command.get_arguments().filter(|arg| arg.is_global_set() && arg.is_hide_set());
        let rejected: Vec<&str> = rejected.filter_map(Arg::get_long).collect();
        if !rejected.is_empty() {
            remarks.push(format!("Rejects `--{}`.", rejected.join("` and `--")));
        }
        if !remarks.is_empty() {
            text += &format!("\n{}\n", remarks.join("\n"));
        }
        text
    }
}

fn render_argument(arg: &Arg) -> String {
    let mut help = arg.get_help().unwrap().to_string().replace('*', "\\*");
    if arg.get_action().takes_values() {
        let values: Vec<_> = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if !values.is_empty() {
            help += &format!(". Values: `{}`", values.join("`, `"));
        }
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        help.extend(defaults.map(|value| format!(". Default: `{}`", value.display())));
    }
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    format!("- {short}`{arg}`: {help}\n")
}
