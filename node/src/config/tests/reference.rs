//! Generates the keys and commands in `docs/reference/configuration.md`.

use clap::{Arg, Command, CommandFactory as _};

use crate::arguments::Arguments;
use crate::config::keys::SECTIONS;
use crate::config::reload::RELOADABLE_KEYS;
use crate::config::schema::{Key, Preset};

const MARKER: &str = "<!-- The rest is generated. Update it with: LONGSHORE_TEST_BLESS=1 cargo test -p node --lib -->";

/// Checks the part of a reference page that follows [`MARKER`].
pub(crate) fn assert_generated(page: &str, generated: &str) {
    let path = format!("{}/../docs/reference/{page}", env!("CARGO_MANIFEST_DIR"));
    let current = std::fs::read_to_string(&path).unwrap();
    let (introduction, _) = current.split_once(MARKER).expect("the page has the marker");
    let expected = format!("{introduction}{MARKER}\n\n{generated}");
    if test_support::golden::should_rewrite("LONGSHORE_TEST_BLESS") {
        return std::fs::write(path, expected).unwrap();
    }
    assert!(current == expected, "{page} is outdated; run this test with LONGSHORE_TEST_BLESS=1");
}

pub(super) fn variable(path: &str) -> String {
    format!("LONGSHORE_{}", path.replace('.', "_").to_uppercase())
}

/// Joins lines of help text, and turns the paths of manual pages into links.
fn paragraph(lines: &[&str]) -> String {
    let mut text = lines.concat().trim().to_owned();
    while let Some((page, _)) = text.split_once("(docs/").and_then(|(_, rest)| rest.split_once(')')) {
        text = text.replace(&format!("(docs/{page})"), &format!("([details](../{page}))"));
    }
    text
}

fn key_row(key: &Key) -> String {
    let mut description = paragraph(key.doc);
    let default = match key.preset {
        Preset::Set(default) => format!("`{default}`"),
        Preset::Unset(example) => {
            description += &format!(" Example: `{example}`.");
            "unset".to_owned()
        }
    };
    if RELOADABLE_KEYS.contains(&key.path) {
        description += " **Reloadable.**";
    }
    let Key { path, type_name, .. } = key;
    format!("| `{path}`<br>`{}` | {type_name} | {default} | {description} |\n", variable(path))
}

/// Options that subcommands share are printed only for the program itself.
fn push_command(page: &mut String, command: &mut Command, is_subcommand: bool) {
    let adapt = |argument: Arg| {
        let is_repeated =
            is_subcommand && ["config", "allow_unknown_config", "help"].contains(&argument.get_id().as_str());
        let is_hidden = argument.is_hide_set() || is_repeated;
        argument.hide_env_values(true).hide(is_hidden)
    };
    let help = command.clone().mut_args(adapt).render_help();
    let name = command.get_bin_name().unwrap_or(command.get_name());
    *page += &format!("\n### `{name}`\n\n```text\n{help}```\n");
    command.get_subcommands_mut().for_each(|subcommand| push_command(page, subcommand, true));
}

#[test]
fn configuration_page_is_up_to_date() {
    let mut page = "## Keys\n".to_owned();
    for section in SECTIONS {
        page += &format!("\n### `[{}]`\n\n{}\n\n", section.name, paragraph(section.doc));
        page += "| Key and variable | Type | Default | Description |\n| --- | --- | --- | --- |\n";
        page.extend(section.keys.iter().map(key_row));
    }
    page += "\n## Commands and exit codes\n\nSubcommands that read the configuration also accept `--config` and `--allow-unknown-config`.\n";
    let mut command = Arguments::command().term_width(120).disable_help_subcommand(true);
    command.build();
    push_command(&mut page, &mut command, false);
    assert_generated("configuration.md", &page);
}
