//! Checks that links in Markdown files, and documentation paths in Rust files, lead to existing files and headings.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{assert_tidy, read, root, sources};

/// The lines outside fenced code blocks.
fn prose(markdown: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    markdown.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The targets of the relative links.
fn links(markdown: &str) -> Vec<String> {
    let text = prose(markdown).collect::<Vec<_>>().join("\n");
    let without_code: String = text.split("\n\n").flat_map(|paragraph| paragraph.split('`').step_by(2)).collect();
    let targets = without_code.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// The anchors that GitHub generates for the headings.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(markdown).filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '))
    {
        let mut name = heading.trim().to_lowercase().replace(' ', "-");
        name.retain(|char| char.is_alphanumeric() || "-_".contains(char));
        let (mut anchor, mut repeats) = (name.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

/// The paths of manual pages that a text mentions, with their anchors.
fn manual_paths(text: &str) -> Vec<&str> {
    let lines = text.lines().filter(|line| line.contains("docs/"));
    let words = lines.flat_map(|line| line.split(|char: char| !char.is_alphanumeric() && !"/.-_#".contains(char)));
    let paths = words.map(|word| word.trim_start_matches("/../").trim_start_matches("../").trim_end_matches('.'));
    paths.filter(|path| path.starts_with("docs/") && path.contains(".md")).collect()
}

/// Returns the file that `link` leads to from the file `from`, or the reason why it is broken.
fn follow(from: &Path, link: &str) -> Result<PathBuf, &'static str> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    let target = target.canonicalize().map_err(|_| "no such file")?;
    let is_markdown = target.extension().is_some_and(|extension| extension == "md");
    if is_markdown && !anchor.is_empty() && !anchors(&read(&target)).contains(anchor) {
        return Err("no such heading");
    }
    Ok(target)
}

#[test]
fn links_and_anchors_are_parsed() {
    let text = "# The `gc run` command\n[`b`](c.md#e) [f](https://example.com) `[x](y)` [g](#h)\n\
                ```\n# comment [i](j)\n```\n## A, b\n## A, b";
    assert_eq!(links(text), ["c.md#e", "#h"]);
    assert_eq!(Vec::from_iter(anchors(text)), ["a-b", "a-b-1", "the-gc-run-command"]);
    assert_eq!(manual_paths("See docs/glossary.md. Not other/docs/a.md"), ["docs/glossary.md"]);
    assert_eq!(follow(&root().join("README.md"), "#missing"), Err("no such heading"));
    assert_eq!(follow(&root().join("README.md"), "missing.md"), Err("no such file"));
}

#[test]
fn markdown_links_resolve() {
    let (mut findings, mut link_count) = (Vec::new(), 0);
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".md")) {
        for link in links(&read(path)) {
            link_count += 1;
            findings.extend(follow(path, &link).err().map(|reason| format!("{relative}: {link}: {reason}")));
        }
    }
    assert_tidy(&findings);
    assert!(link_count > 10, "too few links found");
}

#[test]
fn manual_pages_named_in_rust_exist() {
    let (mut findings, top_level_file) = (Vec::new(), root().join("README.md"));
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".rs")) {
        for page in manual_paths(&read(path)) {
            findings.extend(follow(&top_level_file, page).err().map(|reason| format!("{relative}: {page}: {reason}")));
        }
    }
    assert_tidy(&findings);
}

#[test]
fn manual_index_lists_every_page() {
    let index = root().join("docs/README.md");
    let listed: BTreeSet<_> = links(&read(&index)).iter().flat_map(|link| follow(&index, link)).collect();
    let mut pages = sources();
    pages.retain(|(relative, path)| relative.starts_with("docs/") && relative.ends_with(".md") && *path != index);
    pages.retain(|(_, path)| !path.canonicalize().is_ok_and(|path| listed.contains(&path)));
    assert_tidy(&pages.iter().map(|(page, _)| format!("{page} is not listed in docs/README.md")).collect::<Vec<_>>());
}
