//! Checks the list of security controls against the source tree, and the mutation syntax against examples.

use super::{Edit, MARKER, Sources, load, read_sources, resolve};
use crate::binaries::repository;

fn mutate(source: &str, mutation: &str) -> Result<String, String> {
    let mut mutant = source.to_owned();
    Edit::new(source, 0, mutation)?.apply(&mut mutant);
    Ok(mutant)
}

#[test]
fn every_control_has_a_marker_a_mutation_and_a_test() {
    let controls = load(repository(), &read_sources(repository()));
    let controls = controls.unwrap_or_else(|problems| panic!("tests/defences.txt:\n{}", problems.join("\n")));
    assert!(controls.len() >= 133, "only {} security controls are listed", controls.len());
}

#[test]
fn mismatches_between_list_and_source_are_reported() {
    let entry = "a: A control.\n  mutation: remove\n  test: detects\n\n";
    let (marker, test) = (format!("{MARKER}a\ncheck();\n"), "#[test]\nfn detects() {}");
    let problems = |list: &str, code: &str, test: &str| {
        let sources = Sources::from([("a.rs".into(), code.to_owned()), ("b.rs".into(), test.to_owned())]);
        resolve(list, &sources).err().unwrap_or_default().join("\n")
    };
    assert_eq!(problems(entry, &marker, test), "");
    assert_eq!(problems("", &marker, test), "a: marker in a.rs has no entry");
    assert_eq!(problems(&entry.repeat(2), &marker, test), "a: duplicate entry");
    assert_eq!(problems(entry, "", test), "a: expected one marker named a, found 0");
    assert_eq!(problems(entry, &marker.repeat(2), test), "a: expected one marker named a, found 2");
    assert_eq!(problems(entry, &marker, "fn detects() {}"), "a: expected one test named detects, found 0");
}

#[test]
fn mutation_changes_only_the_selected_code() {
    for (source, mutation, expected) in [
        ("if a && b\n|| c {}", "condition > operand 2 > force false", "if a && b\n|| ((c) && false) {}"),
        ("&& a && b {}", "force true", "&& ((a) || true) && b {}"),
        ("if a {} else {} b();", "remove", " b();"),
        ("A => {} B => 2,", "remove", " B => 2,"),
        ("A | B if c => 1,", "pattern > operand 2 > replace with _", "A | _ if c => 1,"),
        ("let a: M<K, V> = b; c;", "value > replace with !$0", "let a: M<K, V> = !b; c;"),
        ("a: b.c()?.d(e()), f: 1", "value > call 2 > remove", "a: b.c()?, f: 1"),
        ("A::b(c, d,).e()", "call 1 > replace with f($2)", "f(d).e()"),
        ("a(|b| b == c)", "argument 1 > body > replace with $1 < $2", "a(|b| b < c)"),
        ("(a).b(c)", "group 1 > replace with d", "(d).b(c)"),
    ] {
        assert_eq!(mutate(source, mutation).as_deref(), Ok(expected), "{mutation}");
    }
}

#[test]
fn punctuation_in_literals_and_comments_is_ignored() {
    for first in [r#""\",)""#, r##"r#"",)"#"##, "','", r"'\''", "'é'", "a as &'a B", "a /* ,) */", "a // ,)\n"] {
        assert_eq!(mutate(&format!("f({first}, b)"), "argument 2 > replace with c"), Ok(format!("f({first}, c)")));
    }
}

#[test]
fn inapplicable_mutation_is_an_error() {
    for mutation in ["condition > remove", "argument 2 > remove", "replace with $2", "replace with $0", "negate"] {
        assert!(mutate("a(b); if c {}", mutation).is_err(), "{mutation}");
    }
    assert!(mutate("} a();", "remove").is_err());
}
