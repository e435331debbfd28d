//! Checks that a crate's modules have no dependency cycles and follow the layer diagram in its root file. A binary
//! may omit the diagram.
//!
//! The check works on tokens, and ignores comments, literals and `#[cfg(test)]` items. Between siblings, a module and
//! its descendants count as one unit. A parent and its children may use each other.

use std::collections::{BTreeMap, BTreeSet};

/// A module path relative to the crate root, which is the empty path.
type Module = Vec<String>;

/// The dependencies between the modules of one crate.
pub(crate) struct ModuleGraph {
    /// The lines of the diagram in the root file, highest layer first.
    layers: Vec<BTreeSet<String>>,
    is_binary: bool,
    modules: BTreeSet<Module>,
    edges: BTreeSet<(Module, Module)>,
}

impl ModuleGraph {
    /// Parses the crate rooted at `root_file`. `read` returns the contents of a file by its path under `src`, or `None`
    /// if it does not exist.
    pub(crate) fn parse(root_file: &str, read: &dyn Fn(&str) -> Option<String>) -> ModuleGraph {
        let root = read(root_file).unwrap_or_default();
        let mut files = BTreeMap::from([(Module::new(), without_tests(&tokenize(&root)))]);
        let mut pending = vec![Module::new()];
        while let Some(parent) = pending.pop() {
            for name in declared_modules(&files[&parent]) {
                let module: Module = parent.iter().cloned().chain([name]).collect();
                let path = module.join("/");
                let text = read(&format!("{path}.rs")).or_else(|| read(&format!("{path}/mod.rs")));
                if let Some(text) = text {
                    files.insert(module.clone(), without_tests(&tokenize(&text)));
                    pending.push(module);
                }
            }
        }
        let uses: BTreeMap<Module, Uses> =
            files.iter().map(|(module, tokens)| (module.clone(), Uses::parse(tokens, module, &files))).collect();
        let mut edges = BTreeSet::new();
        for (module, used) in &uses {
            let targets = used.paths.iter().map(|path| resolve(&uses, module, path, 0));
            edges.extend(targets.filter(|target| target != module).map(|target| (module.clone(), target)));
        }
        ModuleGraph {
            layers: parse_diagram(&root),
            is_binary: root_file == "main.rs",
            modules: files.into_keys().collect(),
            edges,
        }
    }

    /// Returns one message per violation.
    pub(crate) fn findings(&self) -> Vec<String> {
        let mut findings = self.cycles();
        if self.is_binary {
            // `main` depends on every module, so any use of an item that `main.rs` defines closes a cycle.
            let upward = self.edges.iter().filter(|(_, to)| to.is_empty());
            findings.extend(upward.map(|(from, _)| format!("{} uses main.rs, which forms a cycle", from.join("::"))));
        }
        if !self.is_binary || !self.layers.is_empty() {
            findings.extend(self.layer_violations());
        }
        findings
    }

    /// The edges between the direct children of `parent`, each with an example of a use that causes it.
    fn sibling_edges(&self, parent: &[String]) -> BTreeMap<(&str, &str), String> {
        let depth = parent.len();
        let below = |module: &Module| module.len() > depth && module.starts_with(parent);
        let between = self.edges.iter().filter(|(from, to)| below(from) && below(to) && from[depth] != to[depth]);
        let named = between.map(|(from, to)| {
            ((from[depth].as_str(), to[depth].as_str()), format!("{} uses {}", from.join("::"), to.join("::")))
        });
        named.collect()
    }

    fn cycles(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for parent in &self.modules {
            let edges = self.sibling_edges(parent);
            let reaches = |from: &str, to: &str| {
                let (mut pending, mut seen) = (vec![from], BTreeSet::new());
                while let Some(current) = pending.pop() {
                    for ((_, next), _) in edges.iter().filter(|((from, _), _)| *from == current) {
                        if *next == to {
                            return true;
                        }
                        if seen.insert(*next) {
                            pending.push(next);
                        }
                    }
                }
                false
            };
            let in_cycle = edges.iter().filter(|((from, to), _)| reaches(to, from));
            findings.extend(in_cycle.map(|(_, example)| format!("{example}, which forms a cycle")));
        }
        findings
    }

    fn layer_violations(&self) -> Vec<String> {
        let layer = |name: &str| self.layers.iter().position(|layer| layer.contains(name));
        let mut findings = Vec::new();
        for module in self.modules.iter().filter(|module| module.len() == 1) {
            if layer(&module[0]).is_none() {
                findings.push(format!("{} is missing from the module diagram", module[0]));
            }
        }
        for name in self.layers.iter().flatten() {
            if !self.modules.contains(&vec![name.clone()]) {
                findings.push(format!("{name} is in the module diagram but is not a module"));
            }
        }
        for ((from, to), example) in self.sibling_edges(&[]) {
            if let (Some(upper), Some(lower)) = (layer(from), layer(to))
                && lower <= upper
            {
                findings.push(format!("{example}, which is not in a lower layer"));
            }
        }
        findings
    }
}

/// Parses the first `text` block of a crate's header. Each line has comma-separated module names, two or more spaces,
/// and a description.
fn parse_diagram(text: &str) -> Vec<BTreeSet<String>> {
    let header = text.lines().map_while(|line| line.strip_prefix("//!"));
    let block = header.skip_while(|line| line.trim() != "```text").skip(1).take_while(|line| line.trim() != "```");
    let names = |line: &str| {
        let names = line.trim().split("  ").next().unwrap_or_default();
        names.split(',').map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
    };
    block.map(names).filter(|layer: &BTreeSet<String>| !layer.is_empty()).collect()
}

/// Splits source into identifiers, `::` and punctuation, skipping comments and literals.
fn tokenize(text: &str) -> Vec<String> {
    let chars: Vec<char> = text.chars().collect();
    let at = |index: usize| chars.get(index).copied().unwrap_or('\0');
    let is_name = |char: char| char.is_alphanumeric() || char == '_';
    let (mut tokens, mut index) = (Vec::new(), 0);
    while index < chars.len() {
        let rest = &chars[index..];
        let skip = match (at(index), at(index + 1)) {
            ('/', '/') => rest.iter().position(|char| *char == '\n').unwrap_or(rest.len()),
            ('/', '*') => rest.windows(2).position(|pair| pair == ['*', '/']).map_or(rest.len(), |end| end + 2),
            ('"', _) => quoted_len(rest, '"'),
            ('r', '"' | '#') if raw_string_len(&rest[1..]).is_some() => 1 + raw_string_len(&rest[1..]).unwrap_or(0),
            ('\'', '\\') => quoted_len(rest, '\''),
            // A lifetime has no second quote.
            ('\'', _) => {
                if at(index + 2) == '\'' {
                    3
                } else {
                    1
                }
            }
            (':', ':') => {
                tokens.push("::".to_owned());
                2
            }
            (char, _) if is_name(char) => {
                let name: String = rest.iter().take_while(|char| is_name(**char)).collect();
                let length = name.chars().count();
                tokens.push(name);
                length
            }
            (char, _) => {
                if !char.is_whitespace() {
                    tokens.push(char.to_string());
                }
                1
            }
        };
        index += skip;
    }
    tokens
}

/// The length of a literal delimited by `quote`.
fn quoted_len(text: &[char], quote: char) -> usize {
    let mut escaped = false;
    for (index, char) in text.iter().enumerate().skip(1) {
        match char {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            char if *char == quote => return index + 1,
            _ => {}
        }
    }
    text.len()
}

/// The length of a raw string after its `r`, or `None` if `text` does not start one.
fn raw_string_len(text: &[char]) -> Option<usize> {
    let hashes = text.iter().take_while(|char| **char == '#').count();
    if text.get(hashes) != Some(&'"') {
        return None;
    }
    let end: Vec<char> = std::iter::once('"').chain(std::iter::repeat_n('#', hashes)).collect();
    let body = &text[hashes + 1..];
    Some(body.windows(end.len()).position(|window| window == end).map_or(text.len(), |at| hashes + 1 + at + end.len()))
}

/// Removes `#[cfg(test)]` items.
fn without_tests(tokens: &[String]) -> Vec<String> {
    const MARK: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let (mut retained, mut index) = (Vec::new(), 0);
    while index < tokens.len() {
        let marked = tokens[index..].iter().zip(MARK).filter(|(token, mark)| token == mark).count() == MARK.len();
        if !marked {
            retained.push(tokens[index].clone());
            index += 1;
            continue;
        }
        // Skip to the item's closing brace or top-level semicolon.
        let mut depth = 0;
        index += MARK.len();
        while index < tokens.len() {
            let token = tokens[index].as_str();
            index += 1;
            match token {
                "{" | "[" | "(" => depth += 1,
                "]" | ")" => depth -= 1,
                "}" => {
                    depth -= 1;
                    if depth == 0 {
                        break;
                    }
                }
                ";" if depth == 0 => break,
                _ => {}
            }
        }
    }
    retained
}

/// The names in `mod name;` declarations.
fn declared_modules(tokens: &[String]) -> Vec<String> {
    let declares = |window: &&[String]| window[0] == "mod" && window[2] == ";";
    tokens.windows(3).filter(declares).map(|window| window[1].clone()).collect()
}

/// A module's references to items in its own crate.
#[derive(Default)]
struct Uses {
    /// Paths that begin with `crate`, `self` or `super`.
    paths: BTreeSet<Vec<String>>,
    /// Imported names and their paths, for resolving re-exports and `super::` references.
    imports: BTreeMap<String, Vec<String>>,
    /// Imported paths that end with `*`.
    globs: Vec<Vec<String>>,
    /// The names of the items that the module defines.
    items: BTreeSet<String>,
}

impl Uses {
    fn parse(tokens: &[String], module: &Module, files: &BTreeMap<Module, Vec<String>>) -> Uses {
        const KEYWORDS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];
        let items = tokens.windows(2).filter(|pair| KEYWORDS.contains(&pair[0].as_str()));
        let mut uses = Uses { items: items.map(|pair| pair[1].clone()).collect(), ..Uses::default() };
        let is_child = |name: &String| {
            let child: Module = module.iter().cloned().chain([name.clone()]).collect();
            files.contains_key(&child)
        };
        let mut index = 0;
        while index < tokens.len() {
            let importing = tokens[index] == "use";
            let start = index + usize::from(importing);
            let begins = tokens.get(start + 1).is_some_and(|token| token == "::");
            let inside = index > 0 && !importing && tokens[index - 1] == "::";
            let is_local = |name: &String| ["crate", "self", "super"].contains(&name.as_str()) || is_child(name);
            if inside || !begins || !is_local(&tokens[start]) {
                index += 1;
                continue;
            }
            let (paths, next) = path_tree(tokens, start);
            for (mut path, alias) in paths {
                if is_child(&path[0]) {
                    path.insert(0, "self".to_owned());
                }
                match path.iter().rfind(|name| *name != "self").filter(|_| importing) {
                    Some(name) if name == "*" => uses.globs.push(path.clone()),
                    Some(name) => drop(uses.imports.insert(alias.unwrap_or_else(|| name.clone()), path.clone())),
                    None => {}
                }
                uses.paths.insert(path);
            }
            index = next;
        }
        uses
    }
}

/// A path, and the name that `as` gives it.
type AliasedPath = (Vec<String>, Option<String>);

/// Expands a use tree such as `a::{b, c::d as e}`. Returns its paths and the index of the next token.
fn path_tree(tokens: &[String], mut index: usize) -> (Vec<AliasedPath>, usize) {
    let token = |index: usize| tokens.get(index).map_or("", String::as_str);
    if token(index) == "{" {
        let mut paths = Vec::new();
        index += 1;
        while !["}", ""].contains(&token(index)) {
            if token(index) == "," {
                index += 1;
                continue;
            }
            let (found, next) = path_tree(tokens, index);
            paths.extend(found);
            index = next;
            // Skip an `as` alias.
            while ![",", "}", ""].contains(&token(index)) {
                index += 1;
            }
        }
        return (paths, index + 1);
    }
    let head = token(index).to_owned();
    let has_tail = token(index + 1) == "::"
        && token(index + 2).starts_with(|char: char| char.is_alphabetic() || "_{*".contains(char));
    if !has_tail {
        let alias = (token(index + 1) == "as").then(|| token(index + 2).to_owned());
        return (vec![(vec![head], alias)], index + 1);
    }
    let (rest, next) = path_tree(tokens, index + 2);
    (rest.into_iter().map(|(path, alias)| ([vec![head.clone()], path].concat(), alias)).collect(), next)
}

/// The longest chain of re-exports that is followed.
const REEXPORTS_MAX: usize = 8;

/// Resolves a path to the deepest module that it names, following imports and re-exports.
fn resolve(uses: &BTreeMap<Module, Uses>, module: &Module, path: &[String], depth: usize) -> Module {
    let mut current = module.clone();
    for (index, name) in path.iter().enumerate() {
        match name.as_str() {
            "crate" => current.clear(),
            "self" => {}
            "super" => drop(current.pop()),
            name => {
                current.push(name.to_owned());
                if uses.contains_key(&current) {
                    continue;
                }
                current.pop();
                if depth == REEXPORTS_MAX || name == "*" {
                    break;
                }
                let follow =
                    |start: &[String], rest: &[String]| resolve(uses, &current, &[start, rest].concat(), depth + 1);
                if let Some(import) = uses[&current].imports.get(name) {
                    return follow(import, &path[index + 1..]);
                }
                let globs = uses[&current].globs.iter();
                let mut sources = globs.map(|glob| follow(&glob[..glob.len() - 1], &path[index..]));
                return sources.find(|source| uses[source].items.contains(name)).unwrap_or_else(|| current.clone());
            }
        }
    }
    current
}

#[cfg(test)]
mod tests {
    use super::ModuleGraph;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let read = |path: &str| files.iter().find(|(name, _)| *name == path).map(|(_, text)| (*text).to_owned());
        ModuleGraph::parse(files[0].0, &read).findings()
    }

    const LIB: &str = "//! A crate.\n//!\n//! ```text\n//! api     entry point\n//! a, b    work\n\
                       //! types   shared types\n//! ```\n\
                       mod a;\nmod b;\npub mod api;\nmod types;\npub use api::Handle;";

    #[test]
    fn downward_edges_are_allowed() {
        let api = "use crate::{a::Work, b};\n/* crate::c */ fn f<'a>() { b::g('\"'); }";
        let files = [
            ("lib.rs", LIB),
            ("api.rs", api),
            ("a.rs", "use crate::types::Id; mod part; pub struct Work; #[cfg(test)] mod tests { use crate::api; }"),
            ("a/part.rs", "use super::Work; use crate::types; // crate::api\n const S: &str = r#\"crate::api::X\"#;"),
            ("b/mod.rs", "use crate::types::{self, Id as W};"),
            ("types.rs", "pub struct Id;"),
        ];
        assert_eq!(findings(&files), Vec::<String>::new());
    }

    #[test]
    fn upward_sideways_and_cyclic_edges_are_reported() {
        let files = |types: &'static str, a: &'static str| {
            [("lib.rs", LIB), ("api.rs", "use crate::a;"), ("a.rs", a), ("b.rs", ""), ("types.rs", types)]
        };
        // The upward edge goes through a re-export in the crate root.
        let up = findings(&files("fn f(_: crate::Handle) {}", ""));
        assert_eq!(up, ["types uses api, which is not in a lower layer"]);
        assert_eq!(findings(&files("", "use crate::b::X;")), ["a uses b, which is not in a lower layer"]);
        let cycle = findings(&files("", "use super::api::Handle;"));
        assert!(cycle.contains(&"a uses api, which forms a cycle".to_owned()), "{cycle:?}");
    }

    #[test]
    fn cycle_between_submodules_is_reported() {
        let lib = "//! ```text\n//! a  works\n//! ```\nmod a;";
        let files = [
            ("lib.rs", lib),
            ("a/mod.rs", "mod x; mod y;"),
            ("a/x.rs", "use super::y;"),
            ("a/y.rs", "use crate::a::x::Z;"),
        ];
        assert_eq!(findings(&files), ["a::x uses a::y, which forms a cycle", "a::y uses a::x, which forms a cycle"]);
    }

    #[test]
    fn cycle_through_a_reexport_in_a_binary_is_reported() {
        for reexport in ["b::Item", "b::Other as Item", "self::b::{Other as Item}", "b::*", "crate::b::{self as Item}"]
        {
            let main = format!("mod a; mod b; pub use {reexport};");
            let files = [("main.rs", &*main), ("a.rs", "use super::Item;"), ("b.rs", "use crate::a; struct Item;")];
            let expected = ["a uses b, which forms a cycle", "b uses a, which forms a cycle"];
            assert_eq!(findings(&files), expected, "{reexport}");
        }
    }

    #[test]
    fn module_that_uses_main_is_reported() {
        let files = [("main.rs", "mod a; fn helper() {}"), ("a.rs", "use crate::helper;")];
        assert_eq!(findings(&files), ["a uses main.rs, which forms a cycle"]);
    }

    #[test]
    fn diagram_must_list_exactly_the_top_level_modules() {
        let lib = "//! ```text\n//! a, c  work\n//! ```\nmod a; mod b;";
        let missing = ["b is missing from the module diagram", "c is in the module diagram but is not a module"];
        assert_eq!(findings(&[("lib.rs", lib), ("a.rs", ""), ("b.rs", "")]), missing);
    }
}
