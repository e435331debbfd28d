//! Generates the OpenAPI 3.1 document from the route table.

use admin::runner::{Access, AsOf};
use http::Method;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::route::{BASE_PATH, Responder, Route};
use crate::schema::{elements, properties};

const DESCRIPTION: &str = "Every node serves this API on the registry's port. Reads use the node's local state, which \
    `as_of` describes. Send `Longshore-Consistency: strict` or `Longshore-Min-Revision: N` to see a change that was \
    just made in another region. Encode the slashes in a repository name or prefix as `%2F`.";

/// Status, name in the document, and description.
const ERRORS: [(&str, &str, &str); 12] = [
    ("400", "InvalidArgument", "The request is malformed."),
    ("401", "Unauthenticated", "Credentials are missing, wrong or expired."),
    ("403", "PermissionDenied", "The caller lacks a role or grant, or another site's page sent the request."),
    ("404", "NotFound", "The resource does not exist, or the caller may not see it."),
    ("409", "Conflict", "The cluster's state or rules do not allow the request."),
    ("412", "PreconditionFailed", "`If-Match` or `If-None-Match` was not met."),
    ("413", "TooLarge", "The body is larger than 256 KiB, or than the operation's own limit."),
    ("415", "UnsupportedMediaType", "The body is not declared as `application/json`."),
    ("429", "ResourceExhausted", "A rate or concurrency limit was reached."),
    ("500", "Internal", "The node failed."),
    ("503", "Unavailable", "The request cannot be served now. Nothing was changed."),
    ("504", "OutcomeUnknown", "The change may or may not have been applied."),
];

pub(crate) fn document(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let mut generator =
        settings.with(|settings| settings.definitions_path = "/components/schemas".into()).into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[&route.path][route.method.as_str().to_lowercase()] = operation(route, &mut generator);
    }
    let content = json!({ "application/json": { "schema": generator.subschema_for::<crate::error::ErrorBody>() } });
    let errors = ERRORS.map(|(_, name, text)| (name, json!({ "description": text, "content": content })));
    let basic = "A user's name and password, or a robot's name and its secret or ID token.";
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Longshore management API", "version": version::RELEASE, "description": DESCRIPTION },
        "servers": [{ "url": "/" }],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "responses": Value::from_iter(errors),
            "securitySchemes": { "basic": { "type": "http", "scheme": "basic", "description": basic } },
        },
    })
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let by_grants = "The caller's grants and role decide what is visible and allowed.";
    let (access, description) = match route.access {
        Access::Anyone => ("anyone", by_grants.to_owned()),
        Access::Account | Access::AccountOrOpen => ("account", format!("Needs a login. {by_grants}")),
        Access::Role(operation) | Access::RoleOrOpen(operation) | Access::RoleOrTeam(operation) => {
            (operation.role().name(), format!("Needs the role `{}`.", operation.role()))
        }
    };
    let basic = json!({ "basic": [] });
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.summary,
        "description": description,
        "tags": [route.path.strip_prefix(BASE_PATH).and_then(|path| path.split('/').nth(1)).unwrap_or("docker")],
        "security": if route.access == Access::Anyone { json!([basic, {}]) } else { json!([basic]) },
        "x-longshore-access": access,
        "parameters": parameters(route),
        "responses": responses(route, generator),
    });
    if route.has_body() {
        operation["requestBody"] = request_body(route);
    }
    operation
}

fn parameters(route: &Route) -> Vec<Value> {
    let in_url = properties(&route.input).filter(|(name, _)| route.is_in_path(name) || !route.has_body());
    let mut parameters: Vec<Value> = in_url.map(|(name, schema)| parameter(route, name, schema)).collect();
    if !route.method.is_safe() {
        let optional = [
            ("dry_run", "query", "boolean", "Check the change and report its effects, without making it."),
            ("If-Match", "header", "string", "Change the resource only if it still has this ETag."),
            ("If-None-Match", "header", "string", "With `*`, fail if the resource exists."),
        ];
        parameters.extend(optional.map(|(name, location, kind, description)| {
            json!({ "name": name, "in": location, "description": description, "schema": { "type": kind } })
        }));
    }
    parameters
}

fn parameter(route: &Route, name: &str, schema: &Value) -> Value {
    let mut schema = schema.as_object().cloned().unwrap_or_default();
    // A URL cannot express null.
    schema.entry("type").and_modify(|types| *types = elements(types).first().cloned().unwrap_or_default());
    if let Some(Value::Array(choices)) = schema.get_mut("enum") {
        choices.retain(|choice| !choice.is_null());
    }
    json!({
        "name": name,
        "in": if route.is_in_path(name) { "path" } else { "query" },
        "required": route.is_in_path(name) || elements(&route.input["required"]).contains(&name.into()),
        "description": schema.remove("description").unwrap_or_else(|| "".into()),
        "schema": schema,
    })
}

fn request_body(route: &Route) -> Value {
    if route.is_upload() {
        let schema = json!({ "type": "string", "format": "binary" });
        return json!({ "required": true, "content": { "application/octet-stream": { "schema": schema } } });
    }
    let writable = properties(&route.input).filter(|(name, _)| !route.is_in_path(name));
    let ignored = json!({ "description": "Ignored, so that the response to a GET can be sent back." });
    let fields = writable.chain(route.read_only.iter().map(|name| (name, &ignored)));
    let fields: Map<_, _> = fields.map(|(name, schema)| (name.clone(), schema.clone())).collect();
    let required = elements(&route.input["required"]).iter().filter_map(Value::as_str);
    let required: Vec<_> = required.filter(|name| !route.is_in_path(name)).collect();
    json!({
        "description": route.input["description"].as_str().unwrap_or_default(),
        "required": route.method == Method::PUT || !required.is_empty(),
        "content": { "application/json": { "schema": {
            "type": "object", "properties": fields, "required": required, "additionalProperties": false,
        } } },
    })
}

fn responses(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let mut schema = (route.output)(generator).to_value();
    if route.is_versioned() {
        let as_of = json!({ "as_of": generator.subschema_for::<AsOf>() });
        schema = json!({ "allOf": [schema, { "type": "object", "properties": as_of, "required": ["as_of"] }] });
    }
    // Responses may gain fields, although the messages that are also inputs forbid unknown ones.
    for definition in generator.definitions_mut().values_mut().filter_map(Value::as_object_mut) {
        definition.retain(|keyword, value| keyword != "additionalProperties" || *value != false);
    }
    let fields = route.output_fields();
    let headers = [("etag", "ETag", "The version of the resource."), ("next", "Link", "The URL of the next page.")];
    let headers = headers.into_iter().filter(|(field, ..)| fields.iter().any(|name| name == field));
    let headers: Value =
        headers.map(|(_, name, text)| (name, json!({ "description": text, "schema": { "type": "string" } }))).collect();
    let success = |text| json!({ "description": text, "headers": headers, "content": { "application/json": { "schema": schema } } });
    let errors = ERRORS.map(|(status, name, _)| (status, json!({ "$ref": format!("#/components/responses/{name}") })));
    let mut responses = Value::from_iter(errors);
    responses["200"] = success("Success.");
    if let Responder::File(media_type, _) = route.handler {
        responses["200"]["content"] = json!({ media_type: {} });
    }
    if route.method == Method::PUT {
        responses["201"] = success("The resource was created.");
    }
    responses
}
