//! Tests of the key names that earlier releases used.

use super::reference::variable;
use super::{Preset, SECTIONS, keys_of, parse, parse_with};
use crate::config::schema;

#[test]
fn alias_and_its_variable_set_the_key_without_a_warning() {
    for (alias, key) in schema::paths(SECTIONS).filter(|(path, key)| *path != key.path) {
        let (old, new) = match (key.type_name, key.preset) {
            ("duration", _) => ("7000", "'7s'"),
            (_, Preset::Unset(example)) => (example, example),
            (_, Preset::Set(_)) => ("7", "7"),
        };
        let expected = parse(&format!("{} = {new}", key.path)).unwrap();
        assert!(expected.warnings.is_empty() && expected != parse("").unwrap(), "{alias}");
        assert_eq!(parse(&format!("{alias} = {old}")).unwrap(), expected);
        let from_variable = parse_with("", &[(&variable(alias), old.trim_matches('"'))]).unwrap();
        assert_eq!((from_variable.config, from_variable.warnings), (expected.config, expected.warnings));
    }
    assert!(parse("[operator]").is_ok());
}

#[test]
fn bare_number_needs_a_unit_under_the_new_name() {
    for result in [parse("shutdown.drain_max = 8000"), parse_with("", &[("LONGSHORE_SHUTDOWN_DRAIN_MAX", "8000")])] {
        assert!(result.unwrap_err().list[0].remedy.contains("with a unit"));
    }
}

#[test]
fn both_names_in_one_source_are_an_error() {
    let file = parse("shutdown.drain_max = '1s'\nshutdown.drain_ms_max = 1000");
    let variables = [("LONGSHORE_SHUTDOWN_DRAIN_MS_MAX", "1000"), ("LONGSHORE_SHUTDOWN_DRAIN_MAX", "1s")];
    for result in [file, parse_with("", &variables)] {
        let message = result.unwrap_err().to_string();
        for part in ["1 problem", "shutdown.drain_ms_max", "is the same setting as", "keep only shutdown.drain_max"] {
            assert!(message.contains(part), "{message}");
        }
    }
}

#[test]
fn variable_of_either_name_overrides_the_file() {
    for text in ["shutdown.lame_duck = '1s'", "shutdown.lame_duck_ms = 1000"] {
        for pair in [("LONGSHORE_SHUTDOWN_LAME_DUCK", "2s"), ("LONGSHORE_SHUTDOWN_LAME_DUCK_MS", "2000")] {
            assert_eq!(parse_with(text, &[pair]).unwrap().config.shutdown.lame_duck.as_ms(), 2000);
        }
    }
}

#[test]
fn unknown_metrics_variables_are_ignored() {
    assert_eq!(parse_with("", &[("LONGSHORE_METRICS_PARIS_PORT", "80")]), parse(""));
}

#[test]
fn errors_name_the_key_as_written() {
    for (key, value) in [
        ("region.place", "7"),
        ("region.location", "7"),
        ("http.body_idle_ms_max", "10"),
        ("http.body_idle_ms_max", "-1"),
        ("operator.listen", "'127.0.0.1:5000'"),
    ] {
        assert_eq!(keys_of(&parse(&format!("{key} = {value}")).unwrap_err().list), [key]);
    }
}

#[test]
fn reload_names_the_key_as_written() {
    let mut config = parse("shutdown.drain_ms_max = 1000").unwrap().config;
    let mut reload = |text| config.apply_reloadable(&parse(text).unwrap().config);
    assert!(reload("shutdown.drain_max = '1s'").applied.is_empty(), "renaming a key changes nothing");
    assert_eq!(reload("shutdown.drain_max = '2s'").applied, ["shutdown.drain_max"]);
    assert_eq!(reload("shutdown.drain_ms_max = 3000").applied, ["shutdown.drain_ms_max"]);
    assert_eq!(reload("").applied, ["shutdown.drain_ms_max"], "a removed key keeps its last name");
    assert_eq!(reload("dns.answers_max = 5").after_restart, ["dns.answers_max"]);
}
