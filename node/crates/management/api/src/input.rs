//! Merges a request's path, query and body into the validated input of a resource function.

use admin::syntax::ROOT_PREFIX;
use admin::{Error, ErrorKind};
use domain::query::Query;
use http::header;
use http::request::Parts;
use serde_json::{Map, Value};

use crate::route::Route;
use crate::schema::{SCHEMA_HINT, has_type, validate};
use crate::unique_keys;

pub(crate) struct Input {
    pub(crate) fields: Value,
    pub(crate) is_dry_run: bool,
}

fn invalid(message: impl ToString) -> Error {
    Error::invalid(message, SCHEMA_HINT)
}

/// Anything unknown is refused, so that a misspelled or misplaced `dry_run` cannot cause a real change.
pub(crate) fn parse(route: &Route, path: Vec<(&str, String)>, parts: &Parts, body: &[u8]) -> Result<Input, Error> {
    let (mut fields, mut is_dry_run) = (parse_body(route, parts, body)?, false);
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    for (name, text) in query.pairs() {
        let schema = &route.input["properties"][name];
        if name == "dry_run" && !route.method.is_safe() {
            is_dry_run = text.parse().map_err(|_| invalid("`dry_run` must be true or false"))?;
        } else if schema.is_null() || route.has_body() || route.is_in_path(name) {
            if route.is_versioned() {
                return Err(invalid(format!("`{name:.100}` is not a query parameter of this operation")));
            }
            continue;
        } else if has_type(schema, "array") {
            fields.entry(name).or_insert_with(|| query.all(name).map(|text| typed(&schema["items"], text)).collect());
            continue;
        } else {
            fields.insert(name.clone(), typed(schema, text));
        }
        if query.all(name).count() > 1 {
            return Err(invalid(format!("`{name}` is given more than once")));
        }
    }
    fields.extend(path.into_iter().map(|(name, text)| (name.into(), typed(&route.input["properties"][name], &text))));
    let mut fields = Value::Object(fields);
    validate(&route.input, &fields, "")?;
    if fields["prefix"] == ROOT_PREFIX || fields["prefix"] == "/" {
        fields["prefix"] = "".into();
    }
    Ok(Input { fields, is_dry_run })
}

/// JSON Schema counts `5.0` and `1e9` as integers, but serde does not. The JSON parser has limited the depth.
fn restore_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(restore_integers),
        Value::Object(fields) => fields.values_mut().for_each(restore_integers),
        _ => {
            if let Some(number) = value.as_f64().filter(|number| value.is_f64() && number.fract() == 0.0) {
                *value = (number as i64).into();
            }
        }
    }
}

/// Text that does not fit the schema's type stays a string, for validation to report.
fn typed(schema: &Value, text: &str) -> Value {
    let number = text.parse().ok().map(Value::Number);
    let value = number.or(text.parse().ok().map(Value::Bool)).filter(|_| !has_type(schema, "string"));
    value.unwrap_or_else(|| text.into())
}

fn parse_body(route: &Route, parts: &Parts, body: &[u8]) -> Result<Map<String, Value>, Error> {
    if route.is_upload() {
        return Ok(Map::new());
    }
    if body.is_empty() && route.method == http::Method::PUT {
        // It would reset every setting, and usually comes from a failed step of a script.
        return Err(Error::invalid("the body is empty", "send a JSON object, or {} for the default settings"));
    }
    if body.is_empty() {
        return Ok(Map::new());
    }
    if !route.has_body() {
        return Err(Error::invalid(format!("{} takes no body", route.method), "use query parameters"));
    }
    let content_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    if !media_type.trim().eq_ignore_ascii_case("application/json") {
        let hint = "send the header `Content-Type: application/json`";
        return Err(Error::new(ErrorKind::UnsupportedMediaType, "the body is not declared as JSON", hint));
    }
    let parsed = serde_json::from_slice(body).map_err(|error| invalid(format!("the body is not JSON: {error}")))?;
    unique_keys::check(body).map_err(invalid)?;
    let Value::Object(mut fields) = parsed else { return Err(invalid("the body must be a JSON object")) };
    fields.retain(|name, _| !route.read_only.contains(name));
    fields.values_mut().for_each(restore_integers);
    match fields.keys().find(|name| route.is_in_path(name) || *name == "dry_run") {
        Some(name) => Err(invalid(format!("`{name}` belongs in the URL, not in the body"))),
        None => Ok(fields),
    }
}
