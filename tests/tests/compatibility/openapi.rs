//! The OpenAPI document is compatible with that of the newest release. Schemas may be renamed, and descriptions may
//! change.

use std::collections::BTreeSet;

use http::Method;
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options};

use crate::release::{NEWEST, read_json};

/// Ends the expansion of recursive schemas.
const REFERENCES_MAX: usize = 8;
/// The ends of statements that no longer hold. The changelog lists both.
const RETIRED: [&str; 2] = ["read_lease properties state enum \"unsupported\"", "skip_backfill default false"];

/// Collects one line for each statement below `value`, with references expanded.
fn collect(document: &Value, value: &Value, path: &str, references: usize, lines: &mut BTreeSet<String>) {
    let object = match value {
        Value::Object(object) => object,
        Value::Array(list) => return list.iter().for_each(|item| collect(document, item, path, references, lines)),
        scalar => return lines.extend([format!("{path} {scalar}")]),
    };
    // Parameters are listed, not keyed.
    let path = &value["name"].as_str().map_or(path.to_owned(), |name| format!("{path} {name}"));
    for (key, inner) in object {
        match (key.as_str(), inner.as_str()) {
            ("$ref", Some(target)) if references < REFERENCES_MAX => {
                let target = document.pointer(&target[1..]).expect("a valid reference");
                collect(document, target, path, references + 1, lines);
            }
            ("$ref" | "description" | "summary" | "title", Some(_)) => {}
            ("allOf" | "anyOf" | "oneOf", _) => collect(document, inner, path, references, lines),
            ("const", _) => collect(document, inner, &format!("{path} enum"), references, lines),
            _ => collect(document, inner, &format!("{path} {key}"), references, lines),
        }
    }
}

/// True if `line` is the pattern of an input, and `after` has it with further alternatives.
fn is_widened(line: &str, after: &BTreeSet<String>) -> bool {
    let is_input_pattern = line.contains(" pattern \"") && !line.contains(" responses ");
    let with_alternative = format!("{}|", line.trim_end_matches('"'));
    is_input_pattern && after.iter().any(|new| new.starts_with(&with_alternative))
}

/// True if `line` says what a caller needs, and `after` asks for less.
fn needs_less(line: &str, after: &BTreeSet<String>) -> bool {
    let Some((operation, needed)) = line.split_once(" x-longshore-access ") else { return false };
    let levels = ["anyone", "account", "view", "operate", "own"].map(|level| format!("\"{level}\""));
    let mut lower = levels.iter().take_while(|level| *level != needed);
    lower.any(|level| after.contains(&format!("{operation} x-longshore-access {level}")))
}

/// True if `line` limits the length of an input, and `after` has a higher limit.
fn allows_more(line: &str, after: &BTreeSet<String>) -> bool {
    let parse = |line: &str| {
        line.rsplit_once(" maxLength ").and_then(|(field, limit)| Some((field.to_owned(), limit.parse::<u64>().ok()?)))
    };
    let Some((field, limit)) = parse(line).filter(|_| !line.contains(" responses ")) else { return false };
    after.iter().filter_map(|new| parse(new)).any(|(other, higher)| other == field && higher > limit)
}

/// True if `line` requires a field of an object that `before` does not have, and that no old caller therefore sends.
fn is_inside_new_field(line: &str, before: &BTreeSet<String>) -> bool {
    let Some((object, _)) = line.rsplit_once(" required ") else { return false };
    object.contains(" properties ") && !before.iter().any(|old| old.starts_with(&format!("{object} ")))
}

/// What an operation no longer offers, or newly demands.
fn breaks(old: &Value, new: &Value) -> Vec<String> {
    let is_demand = |line: &&String| {
        !line.contains(" responses ") && line.contains(" required ") && !line.ends_with(" required false")
    };
    let mut found = Vec::new();
    for (path, methods) in old["paths"].as_object().expect("paths") {
        for method in methods.as_object().expect("methods").keys() {
            let [before, after] = [old, new].map(|document| {
                let mut lines = BTreeSet::new();
                collect(document, &document["paths"][path][method], &format!("{method} {path}"), 0, &mut lines);
                lines
            });
            let is_relaxed = |line: &&String| {
                is_demand(line) || is_widened(line, &after) || needs_less(line, &after) || allows_more(line, &after)
            };
            let removed = before.difference(&after).filter(|line| !is_relaxed(line));
            found.extend(removed.map(|line| format!("- {line}")));
            let demands = after.difference(&before).filter(is_demand);
            found.extend(demands.filter(|line| !is_inside_new_field(line, &before)).map(|line| format!("+ {line}")));
        }
    }
    found
}

fn released() -> Value {
    read_json(NEWEST, "openapi.json")
}

#[tokio::test(flavor = "multi_thread")]
async fn released_operations_and_schemas_are_kept() {
    let cluster = Cluster::start(1, Options::default()).await;
    let response = cluster.at(0).send(HttpRequest::new(Method::GET, "/api/v1/openapi.json")).await.unwrap();
    let current: Value = serde_json::from_slice(&response.body).unwrap();
    let mut found = breaks(&released(), &current);
    found.retain(|line| !RETIRED.iter().any(|retired| line.ends_with(retired)));
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn removals_and_new_demands_are_breaks() {
    let old = released();
    for (pointer, value) in [
        ("/paths/~1api~1v1~1whoami", json!({})),
        ("/paths/~1api~1v1~1audit/get/x-longshore-access", json!("operate")),
        ("/components/schemas/AsOf/properties/revision/type", json!("string")),
        ("/paths/~1api~1v1~1whoami/get/parameters", json!([{ "name": "added", "required": true }])),
    ] {
        let mut new = old.clone();
        *new.pointer_mut(pointer).unwrap() = value;
        assert!(!breaks(&old, &new).is_empty(), "{pointer}");
    }
}

#[test]
fn pattern_of_an_input_may_only_gain_alternatives() {
    let with = |pattern: &str| json!({ "paths": { "/": { "get": { "parameters": [{ "name": "user", "schema": { "pattern": pattern } }] } } } });
    assert!(breaks(&with("^a+$"), &with("^a+$|^b$")).is_empty());
    assert!(!breaks(&with("^a+$"), &with("^a$|^b$")).is_empty());
    assert!(!breaks(&with("^a+$|^b$"), &with("^a+$")).is_empty());
}
