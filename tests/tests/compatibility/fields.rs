//! Compares the names and types of JSON fields with a recording.

use std::collections::BTreeSet;

use serde_json::Value;

/// Collects `PATH TYPE` for each field, and `PATH ` to match a field that was null.
fn collect_fields(value: &Value, path: &str, fields: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(object) => {
            object.iter().for_each(|(name, inner)| collect_fields(inner, &format!("{path}.{name}"), fields));
            ""
        }
        Value::Array(list) => {
            list.iter().for_each(|inner| collect_fields(inner, &format!("{path}[]"), fields));
            "list"
        }
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Null => "",
    };
    fields.extend([format!("{path} {kind}"), format!("{path} ")]);
}

pub(crate) fn has_fields(value: &Value, recorded: &[String]) -> Result<(), String> {
    let mut fields = BTreeSet::new();
    collect_fields(value, "", &mut fields);
    // The list of unused images has a warning only until the recorded cluster is 90 days old.
    if value.get("warning").is_some_and(Value::is_null) {
        fields.insert(".warning string".to_owned());
    }
    none_missing(recorded, |field| fields.contains(field))
}

pub(crate) fn none_missing(names: &[String], is_present: impl Fn(&str) -> bool) -> Result<(), String> {
    let missing: Vec<_> = names.iter().filter(|name| !is_present(name)).collect();
    if missing.is_empty() { Ok(()) } else { Err(format!("missing: {missing:#?}")) }
}

#[test]
fn null_is_distinct_from_absent() {
    let recorded = [".next ".to_owned(), ".size number".to_owned()];
    let check = |text| has_fields(&serde_json::from_str(text).unwrap(), &recorded);
    assert_eq!(check(r#"{"next": null, "size": 1, "added": 2}"#), Ok(()));
    assert!(check(r#"{"size": 1}"#).is_err());
    assert!(check(r#"{"next": null, "size": null}"#).is_err());
}
