//! Matches the entries of `tests/defences.txt` with the markers and tests in the source tree.

mod mutation;
pub mod switches;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub use mutation::Edit;

/// The comment that precedes a control in the source. The control's id follows it.
const MARKER: &str = "// Security control: ";

/// The text of each Rust file, by its path relative to the repository root.
pub type Sources = BTreeMap<PathBuf, String>;

/// Code that enforces a security property, an edit that disables it, and the test that must then fail.
#[derive(Debug)]
pub struct SecurityControl {
    pub id: String,
    pub description: String,
    /// The file that contains the marker.
    pub file: PathBuf,
    pub edit: Edit,
    /// The name of the test function.
    pub test: String,
    pub test_file: PathBuf,
}

/// Reads all Rust files under `root`, except build output, the data of `dev` and hidden directories.
pub fn read_sources(root: &Path) -> Sources {
    let (mut sources, mut directories) = (Sources::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory)).expect("the source tree is readable").flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') || name == "target" || name == "longshore-dev" {
                continue;
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(directory.join(name));
            } else if name.ends_with(".rs") {
                sources.insert(directory.join(name), fs::read_to_string(entry.path()).expect("sources are UTF-8"));
            }
        }
    }
    sources
}

/// Returns the controls listed in the repository at `root`, or every mismatch between the list and `sources`.
pub fn load(root: &Path, sources: &Sources) -> Result<Vec<SecurityControl>, Vec<String>> {
    resolve(&fs::read_to_string(root.join("tests/defences.txt")).expect("the list is readable"), sources)
}

fn resolve(list: &str, sources: &Sources) -> Result<Vec<SecurityControl>, Vec<String>> {
    let index = SourceIndex::new(sources);
    let lines: Vec<&str> = list.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
    let (mut controls, mut problems, mut ids) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (heading, fields) in lines.split(|line| line.is_empty()).filter_map(<[_]>::split_first) {
        let (id, description) = heading.split_once(": ").unwrap_or((heading, ""));
        if !ids.insert(id) {
            problems.push(format!("{id}: duplicate entry"));
        }
        match index.control(id, description, fields) {
            Ok(control) => controls.push(control),
            Err(problem) => problems.push(format!("{id}: {problem}")),
        }
    }
    let unlisted = index.markers.iter().filter(|marker| !ids.contains(marker.name));
    problems
        .extend(unlisted.map(|marker| format!("{}: marker in {} has no entry", marker.name, marker.file.display())));
    if problems.is_empty() { Ok(controls) } else { Err(problems) }
}

/// The line of a marker or a test function.
struct Location<'a> {
    name: &'a str,
    file: &'a Path,
    offset: usize,
}

struct SourceIndex<'a> {
    sources: &'a Sources,
    markers: Vec<Location<'a>>,
    tests: Vec<Location<'a>>,
}

impl<'a> SourceIndex<'a> {
    fn new(sources: &'a Sources) -> SourceIndex<'a> {
        let (mut markers, mut tests) = (Vec::new(), Vec::new());
        for (file, source) in sources {
            let (mut offset, mut is_test) = (0, false);
            for line in source.split_inclusive('\n') {
                let code = line.trim();
                if let Some(name) = code.strip_prefix(MARKER) {
                    markers.push(Location { name, file, offset });
                } else if code == "#[test]" || code.starts_with("#[tokio::test") {
                    is_test = true;
                } else if let Some(signature) = code.trim_start_matches("async ").strip_prefix("fn ")
                    && let Some((name, _)) = signature.split_once('(')
                    && std::mem::take(&mut is_test)
                {
                    tests.push(Location { name, file, offset });
                }
                offset += line.len();
            }
        }
        SourceIndex { sources, markers, tests }
    }

    fn control(&self, id: &str, description: &str, fields: &[&str]) -> Result<SecurityControl, String> {
        let field = |name: &str| {
            let value = fields.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            value.ok_or_else(|| format!("the entry has no `{name}` line"))
        };
        let marker = find_unique(&self.markers, "marker", id)?;
        let test = find_unique(&self.tests, "test", field("test")?)?;
        Ok(SecurityControl {
            id: id.to_owned(),
            description: description.to_owned(),
            file: marker.file.to_owned(),
            edit: Edit::new(&self.sources[marker.file], marker.offset, field("mutation")?)?,
            test: test.name.to_owned(),
            test_file: test.file.to_owned(),
        })
    }
}

fn find_unique<'a>(locations: &'a [Location<'a>], kind: &str, name: &str) -> Result<&'a Location<'a>, String> {
    let found: Vec<_> = locations.iter().filter(|location| location.name == name).collect();
    match found[..] {
        [location] => Ok(location),
        _ => Err(format!("expected one {kind} named {name}, found {}", found.len())),
    }
}
