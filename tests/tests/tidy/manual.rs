//! Checks that the README repeats the benchmarks correctly, and that the manual keeps history to a few pages.

use crate::{assert_tidy, read, root, sources};

/// A figure in a table of `docs/benchmarks.md`.
struct Source {
    /// The first cell of its row.
    row: &'static str,
    /// The heading of its column.
    column: &'static str,
    /// Its position among the numbers of that cell.
    index: usize,
}

/// The start of each row of the README's table, and the sources of the numbers in its result.
const HEADLINES: &[(&str, &[Source])] = &[
    (
        "Push a layer",
        &[
            Source { row: "The same, 0.1% loss", column: "Push", index: 0 },
            Source { row: "The same, 0.1% loss", column: "Distribution", index: 0 },
        ],
    ),
    (
        "Read a tag",
        &[
            Source { row: "Linearizable tag GET at a follower", column: "Result", index: 0 },
            Source { row: "Linearizable tag GET at a follower", column: "Result", index: 1 },
        ],
    ),
    (
        "Write again",
        &[Source { row: "First write after the leader is killed, RTT up to 220 ms", column: "Result", index: 0 }],
    ),
    (
        "Send a failed region's clients",
        &[
            Source { row: "A region is killed, until its clients resolve the next one", column: "Result", index: 0 },
            Source { row: "The same if it is powered off", column: "Result", index: 0 },
        ],
    ),
];

/// These pages may name releases and format levels anywhere.
const HISTORY_PAGES: &[&str] = &["docs/changelog.md", "docs/operating/upgrades.md", "docs/internals/storage-format.md"];

/// These pages may name them before their first section.
const REPORTS: &[&str] = &["docs/benchmarks.md", "docs/internals/fault-report.md", "docs/internals/soak-report.md"];

/// The cells of each row, starting with the headings.
type Table<'a> = Vec<Vec<&'a str>>;

fn tables(markdown: &str) -> Vec<Table<'_>> {
    let blocks = markdown.split("\n\n").map(str::trim).filter(|block| block.starts_with('|'));
    blocks.map(|block| block.lines().filter(|line| !line.starts_with("| --")).map(cells).collect()).collect()
}

fn cells(row: &str) -> Vec<&str> {
    row.trim_matches('|').split('|').map(str::trim).collect()
}

fn is_number(word: &str) -> bool {
    let is_numeric = |char: char| char.is_ascii_digit() || char == '.' || char == ',';
    word.starts_with(|char: char| char.is_ascii_digit()) && word.chars().all(is_numeric)
}

/// The words that are numbers, as they are written. `p50` and ranges are not.
fn numbers(text: &str) -> Vec<&str> {
    text.split_whitespace().map(|word| word.trim_end_matches([',', ';'])).filter(|word| is_number(word)).collect()
}

fn look_up<'a>(tables: &[Table<'a>], source: &Source) -> Option<&'a str> {
    tables.iter().find_map(|table| {
        let column = table.first()?.iter().position(|heading| *heading == source.column)?;
        let row = table.iter().find(|row| row.first() == Some(&source.row))?;
        let cell = *row.get(column)?;
        numbers(cell).get(source.index).copied()
    })
}

/// The commits of `releases` and the numbered format levels that a text names.
fn history(text: &str, releases: &[&str]) -> Vec<String> {
    let commits = releases.iter().filter(|release| text.contains(**release));
    let mut found = Vec::from_iter(commits.map(|release| (*release).to_owned()));
    let words = Vec::from_iter(text.split_whitespace());
    for (word, next) in words.iter().zip(words.iter().skip(1)) {
        if word.eq_ignore_ascii_case("level") && is_number(next.trim_end_matches([')', ':', ';'])) {
            found.push(format!("level {next}"));
        }
    }
    found
}

#[test]
fn figures_and_history_are_parsed() {
    let parsed = tables("Text\n\n| Load | Time |\n| --- | --: |\n| Read | p50 0.6 ms, p99 1,040; (1–2) |\n");
    assert_eq!(look_up(&parsed, &Source { row: "Read", column: "Time", index: 1 }), Some("1,040"));
    assert_eq!(look_up(&parsed, &Source { row: "Read", column: "Time", index: 2 }), None);
    assert_eq!(look_up(&parsed, &Source { row: "Write", column: "Time", index: 0 }), None);
    assert_eq!(history("Before abc1234, at format level\n14 or a new level", &["abc1234"]), ["abc1234", "level 14"]);
}

#[test]
fn readme_figures_match_the_benchmarks() {
    let benchmarks = read(&root().join("docs/benchmarks.md"));
    let measured = tables(&benchmarks);
    let readme = read(&root().join("README.md"));
    let (_, section) = readme.split_once("\n## Performance\n").expect("the README has a section on performance");
    let table = tables(section).into_iter().next().expect("that section has a table");
    let rows = &table[1..];
    assert_eq!(rows.len(), HEADLINES.len(), "list the sources of each of the README's figures in HEADLINES");

    let mut findings = Vec::new();
    for (row, (start, cited)) in rows.iter().zip(HEADLINES) {
        assert!(row[0].starts_with(start), "the README has `{}` where HEADLINES has `{start}`", row[0]);
        let expected = Vec::from_iter(cited.iter().map(|source| look_up(&measured, source).unwrap_or("no such cell")));
        let shown = numbers(row[1]);
        if shown != expected {
            findings.push(format!("`{start}`: README.md has {shown:?}, but docs/benchmarks.md has {expected:?}"));
        }
    }
    assert_tidy(&findings);
}

#[test]
fn pages_about_the_present_name_no_release_or_format_level() {
    let changelog = read(&root().join("docs/changelog.md"));
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## Release "));
    let releases = Vec::from_iter(headings.filter_map(|heading| heading.split(' ').next()));
    assert!(releases.len() > 5, "failed to parse the changelog");

    let mut findings = Vec::new();
    for (page, path) in sources() {
        let is_manual = page == "README.md" || (page.starts_with("docs/") && page.ends_with(".md"));
        if !is_manual || HISTORY_PAGES.contains(&page.as_str()) {
            continue;
        }
        let text = read(&path);
        let body = match text.split_once("\n## ") {
            Some((_, sections)) if REPORTS.contains(&page.as_str()) => sections,
            _ => text.as_str(),
        };
        for mention in history(body, &releases) {
            findings.push(format!("{page} names {mention}; move that to the changelog or the page on upgrades"));
        }
    }
    assert_tidy(&findings);
}
