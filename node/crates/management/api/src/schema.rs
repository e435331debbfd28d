//! Completes the schemas of inputs, and validates requests against them, so that the OpenAPI document states exactly
//! the limits that are enforced. Only the keywords that the input types use are supported.

use admin::Error;
use admin::resources::paging::PAGE_ITEMS_MAX;
use admin::syntax::{self, Syntax};
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use itertools::Itertools as _;
use schemars::Schema;
use schemars::transform::{RecursiveTransform, Transform as _};
use serde_json::{Value, json};

pub(crate) const SCHEMA_HINT: &str = "see /api/v1/openapi.json for the parameters and fields of this operation";
/// The largest integer that every JSON parser reads exactly.
const INTEGER_MAX: u64 = (1 << 53) - 1;

pub(crate) fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema["properties"].as_object().into_iter().flatten()
}

/// The elements of an array, or a single value.
pub(crate) fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        Value::Null => &[],
        single => std::slice::from_ref(single),
    }
}

pub(crate) fn has_type(schema: &Value, name: &str) -> bool {
    elements(&schema["type"]).iter().any(|allowed| allowed == name)
}

/// Forbids unknown fields, bounds all integers, and describes the fields that mean the same in every operation.
pub(crate) fn complete_input(mut schema: Schema, path: &str) -> Value {
    RecursiveTransform(|schema: &mut Schema| {
        if has_type(schema.as_value(), "object") {
            schema.ensure_object().entry("additionalProperties").or_insert(false.into());
        }
        if has_type(schema.as_value(), "integer") {
            let maximum = if schema.as_value()["format"] == "uint32" { u32::MAX.into() } else { INTEGER_MAX };
            schema.ensure_object().entry("maximum").or_insert(maximum.into());
        }
    })
    .transform(&mut schema);
    let mut schema = schema.to_value();
    let fields = properties(&schema).filter(|(name, _)| *name != "dry_run").map(|(name, field)| {
        // The size of a page is always optional.
        let is_other_limit = name == "limit" && elements(&schema["required"]).contains(&json!("limit"));
        let is_in_path = path.contains(&format!("{{{name}}}"));
        let mut complete = if is_other_limit { json!({}) } else { common_field(name, is_in_path) };
        for (keyword, value) in field.as_object().into_iter().flatten() {
            if name != "limit" || complete[keyword].is_null() {
                complete[keyword] = value.clone();
            }
        }
        // Protobuf messages use "" and 0 for absent fields, which are not valid as values.
        if validate(&complete, &field["default"], name).is_err() || field["default"].is_null() {
            complete.as_object_mut().and_then(|complete| complete.remove("default"));
        }
        (name.clone(), complete)
    });
    schema["properties"] = fields.collect();
    schema
}

fn common_field(name: &str, is_in_path: bool) -> Value {
    let Syntax { pattern, expected, .. } = match name {
        "limit" => return json!({ "minimum": 1, "maximum": PAGE_ITEMS_MAX, "description": "The size of a page." }),
        "after" => return json!({ "description": "The `next` of the previous page." }),
        "repository" | "webhook" | "namespace" => syntax::REPOSITORY,
        "prefix" if is_in_path => syntax::PATH_PREFIX,
        "prefix" => syntax::PREFIX_FIELD,
        "upstream" | "import" | "mirror" => syntax::REMOTE,
        "tag" => syntax::TAG,
        "digest" => syntax::DIGEST,
        "reference" => syntax::REFERENCE,
        "region" => syntax::REGION,
        "member" => syntax::MEMBER,
        "grantee" => syntax::GRANTEE,
        _ => return json!({}),
    };
    let mut field = json!({ "pattern": pattern, "description": format!("Must be {expected}.") });
    match name {
        "repository" | "webhook" | "namespace" | "prefix" => field["maxLength"] = REPOSITORY_NAME_BYTES_MAX.into(),
        "grantee" => field["maxLength"] = syntax::GRANTEE_CHARS_MAX.into(),
        _ => {}
    }
    field
}

/// `name` says where the value is in the request. Messages never repeat a value, which may be a secret.
pub(crate) fn validate(schema: &Value, value: &Value, name: &str) -> Result<(), Error> {
    let invalid = |message: String| Err(Error::invalid(message, SCHEMA_HINT));
    let child = |field: &str| if name.is_empty() { format!("{field:.100}") } else { format!("{name}.{field:.100}") };
    if *schema == false {
        return invalid(format!("`{name}` is not a field of this operation"));
    }
    if let Some(expected) = unmet_expectation(schema, value) {
        return invalid(format!("`{name}` must be {expected}"));
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        validate(&schema["items"], item, &format!("{name}[{index}]"))?;
    }
    let Some(fields) = value.as_object() else { return Ok(()) };
    for (field, value) in fields {
        validate(schema["properties"].get(field).unwrap_or(&schema["additionalProperties"]), value, &child(field))?;
    }
    let mut required = elements(&schema["required"]).iter().filter_map(Value::as_str);
    let missing = required.find(|field| !fields.contains_key(*field));
    missing.map_or(Ok(()), |field| invalid(format!("`{}` is required", child(field))))
}

fn unmet_expectation(schema: &Value, value: &Value) -> Option<String> {
    let range = |actual: f64, low: &str, high: &str, unit: &str| match (schema[low].as_f64(), schema[high].as_f64()) {
        (Some(low), _) if actual < low => Some(format!("at least {low}{unit}")),
        (_, Some(high)) if actual > high => Some(format!("at most {high}{unit}")),
        _ => None,
    };
    let (kind, unmet) = match value {
        Value::Null => ("null", None),
        Value::Bool(_) => ("boolean", None),
        Value::Object(_) => ("object", None),
        Value::Array(items) => ("array", range(items.len() as f64, "minItems", "maxItems", " items long")),
        Value::Number(number) => {
            let kind = if number.is_f64() || has_type(schema, "number") { "number" } else { "integer" };
            (kind, range(number.as_f64().unwrap_or_default(), "minimum", "maximum", ""))
        }
        Value::String(text) => {
            let violated = syntax::ALL.iter().find(|rule| schema["pattern"] == rule.pattern && !(rule.is_valid)(text));
            let length = range(text.chars().count() as f64, "minLength", "maxLength", " characters long");
            ("string", length.or(violated.map(|rule| rule.expected.to_owned())))
        }
    };
    let (types, choices) = (elements(&schema["type"]), elements(&schema["enum"]));
    if !choices.is_empty() && !choices.contains(value) {
        Some(format!("one of: {}", choices.iter().filter_map(Value::as_str).join(", ")))
    } else if !types.is_empty() && !has_type(schema, kind) {
        Some(format!("of type {}", types.iter().filter_map(Value::as_str).join(" or ")))
    } else {
        unmet
    }
}
