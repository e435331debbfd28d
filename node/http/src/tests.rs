//! Generates the tables in docs/reference/http-api.md, and checks the rest of that page against the code.

use auth::RequiredAccess;
use domain::limits;
use domain::path::{Path, Resource};
use http::Method;

use super::access::required_access;
use super::endpoint::{AccountResource, Endpoint};
use super::error::Code;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/http-api.md");

/// Lists one path per endpoint. It does not compile if an endpoint is missing.
macro_rules! paths {
    ($($endpoint:pat => $path:literal, $purpose:literal;)+) => {{
        let path_of = |endpoint: &Endpoint| match endpoint { $($endpoint => $path,)+ };
        ([$(($path, $purpose)),+], path_of)
    }};
}

macro_rules! oci {
    ($resource:pat) => {
        Endpoint::Registry(Path { resource: $resource, .. })
    };
}

/// Renders one row per error code. It does not compile if a code is missing.
macro_rules! code_rows {
    ($($code:ident => $status:literal, $meaning:literal;)+) => {
        [$(Code::$code),+].map(|code| match code {
            $(Code::$code => format!("| `{}` | {} | {} |\n", code, $status, $meaning),)+
        })
    };
}

fn permission(method: &Method, endpoint: &Endpoint) -> String {
    let resource = match endpoint {
        Endpoint::Registry(path) => &path.resource,
        Endpoint::Events => &Resource::Catalog,
        Endpoint::Token => return "none".to_owned(),
        Endpoint::Account(_) => return "user".to_owned(),
    };
    match required_access(method, resource) {
        RequiredAccess::Login => "login".to_owned(),
        RequiredAccess::Listing => "catalog".to_owned(),
        RequiredAccess::Repository(actions) => Vec::from_iter(actions.names()).join(" and "),
    }
}

fn route_table() -> String {
    let (paths, path_of) = paths! {
        oci!(Resource::Base) => "/v2/", "API version check";
        oci!(Resource::BaseWithoutSlash) => "/v2", "Redirect to `/v2/`";
        oci!(Resource::Catalog) => "/v2/_catalog", "List of repositories";
        oci!(Resource::Tags) => "/v2/NAME/tags/list", "List of tags";
        oci!(Resource::Manifest(_)) => "/v2/NAME/manifests/REFERENCE", "A manifest or tag";
        oci!(Resource::Blob(_)) => "/v2/NAME/blobs/DIGEST", "A blob";
        oci!(Resource::Uploads) => "/v2/NAME/blobs/uploads/", "A new upload or a mount";
        oci!(Resource::Upload(_)) => "/v2/NAME/blobs/uploads/ID", "An upload in progress";
        oci!(Resource::Referrers(_)) => "/v2/NAME/referrers/DIGEST", "Manifests with this subject";
        Endpoint::Events => "/v2/_events", "[Event feed](#event-feed)";
        Endpoint::Token => "/token", "[Bearer tokens](#tokens)";
        Endpoint::Account(AccountResource::Overview) => "/account", "The user's [account](#account)";
        Endpoint::Account(AccountResource::Grants) => "/account/grants", "Grants that the user manages";
        Endpoint::Account(AccountResource::Robot(_)) => "/account/robots/ROBOT", "One of the user's robots";
    };
    let mut table = "| Path | Methods | Permission | Resource |\n| --- | --- | --- | --- |\n".to_owned();
    for (path, purpose) in paths {
        let mut allowed = Vec::new();
        for name in ["GET", "HEAD", "POST", "PATCH", "PUT", "DELETE", "OPTIONS"] {
            let method = name.parse().unwrap();
            if let Ok(endpoint) = Endpoint::resolve(&method, path) {
                assert_eq!(path_of(&endpoint), path);
                allowed.push((name, permission(&method, &endpoint)));
            }
        }
        assert!(!allowed.is_empty(), "{path} is not a route");
        for group in allowed.chunk_by(|a, b| a.1 == b.1) {
            let methods = Vec::from_iter(group.iter().map(|(method, _)| *method)).join(", ");
            table += &format!("| `{path}` | {methods} | {} | {purpose} |\n", group[0].1);
        }
    }
    for path in crate::HEALTH_PATHS {
        let problems = ". The response lists `problems: [{code, message}]`; see [Status codes](status-codes.md)";
        let note = if path == "/readyz" { problems } else { "" };
        table += &format!("| `{path}` | GET, HEAD | none | [Health and metrics](#health-and-metrics){note} |\n");
    }
    table
}

fn code_table() -> String {
    let rows = code_rows! {
        BlobUnknown => "404", "The repository does not have this blob";
        BlobUploadInvalid => "400, 416", "The chunk is malformed or incomplete, or has the wrong offset (416)";
        BlobUploadUnknown => "404", "The upload does not exist, has ended, or belongs to another account";
        DigestInvalid => "400", "The digest is missing, malformed or unsupported, or does not match the content";
        ManifestBlobUnknown => "400", "The manifest references content that is not in the repository";
        ManifestInvalid => "400, 413, 414", "The manifest or a tag is invalid, or exceeds a [limit](#limits)";
        ManifestUnknown => "404", "The repository does not have this manifest or tag";
        NameInvalid => "400", "The repository name is invalid";
        NameUnknown => "404", "The repository does not exist";
        SizeInvalid => "400, 413", "The body does not have the declared length, or the blob is too large (413)";
        Denied => "403, 405, 412", "A missing permission, a quota or limit, or an immutable tag (403); deleting a \
            blob that a manifest references (405); a failed precondition (412)";
        Unauthorized => "401, 403",
            "Credentials are missing, wrong or expired, or the token lacks a scope. Only oras-py gets 403";
        Unsupported => "400, 404, 405, 408, 409, 414, 431, 501",
            "The path, method, parameters, headers or body are not accepted. The message says which";
        TooManyRequests => "429", "A rate or concurrency limit was reached, or blobs are still replicating. Retry";
        Unknown => "500, 504", "An internal error (500), or a write that timed out (504); see `Longshore-Outcome`";
        Unavailable => "503", "The region cannot serve the request now. Retry, or use another region";
    };
    format!("| Code | Status | Meaning |\n| --- | --- | --- |\n{}", rows.concat())
}

fn limit_table() -> String {
    let rows = [
        ("Blob size", (limits::BLOB_BYTES_MAX >> 40) as usize, " TiB", "413"),
        ("Manifest size", limits::MANIFEST_BYTES_MAX >> 20, " MiB", "413"),
        ("Layers, configs and index entries per manifest", limits::MANIFEST_CHILDREN_MAX, "", "400"),
        ("Artifact type", limits::MEDIA_TYPE_BYTES_MAX, " bytes", "400"),
        ("Repository name", limits::REPOSITORY_NAME_BYTES_MAX, " bytes", "400"),
        ("Tag", limits::TAG_BYTES_MAX, " bytes", "400"),
        ("Tags per manifest PUT", limits::TAGS_PER_PUT_MAX, "", "414"),
        ("Page size `n` of tags or repositories", limits::NAMES_PER_PAGE_MAX, "", "The maximum is used"),
        ("Page size of referrers, and without `n`", limits::PAGE_ROWS_MAX, "", "`Link` names the next page"),
        ("Page of referrers", limits::PAGE_BYTES_MAX >> 20, " MiB", "`Link` names the next page"),
        ("Ranges per blob GET", domain::range::RANGES_MAX, "", "The whole blob is sent"),
        ("Request line and headers", limits::REQUEST_HEAD_BYTES_MAX >> 10, " KiB", "414 or 431"),
        ("`Authorization` header, in addition", limits::CREDENTIALS_BYTES_MAX >> 10, " KiB", "431"),
        ("Body for `/token`", limits::CREDENTIALS_BYTES_MAX >> 10, " KiB", "400"),
        ("ID token", limits::ID_TOKEN_BYTES_MAX >> 10, " KiB", "401"),
        ("Concurrent requests per HTTP/2 connection", limits::STREAMS_MAX as usize, "", "The client waits"),
        ("`Longshore-Min-Revision` beyond the latest revision", limits::REVISIONS_AHEAD_MAX as usize, "", "400"),
    ];
    let rows = rows.map(|(limit, value, unit, result)| format!("| {limit} | {value}{unit} | {result} |\n"));
    format!("| Limit | Maximum | If exceeded |\n| --- | --- | --- |\n{}", rows.concat())
}

#[test]
fn http_reference_is_up_to_date() {
    let mut page = std::fs::read_to_string(PAGE).unwrap();
    for (name, table) in [("routes", route_table()), ("error codes", code_table()), ("limits", limit_table())] {
        let marker = format!("<!-- generated: {name} -->\n");
        let start = page.find(&marker).unwrap() + marker.len();
        let end = start + page[start..].find("<!-- end -->").unwrap();
        page.replace_range(start..end, &format!("\n{table}\n"));
    }
    if test_support::golden::should_rewrite("LONGSHORE_TEST_BLESS") {
        std::fs::write(PAGE, &page).unwrap();
    }
    let written = std::fs::read_to_string(PAGE).unwrap();
    assert_eq!(written, page, "run this test with LONGSHORE_TEST_BLESS=1 to regenerate the page");

    let definitions = Vec::from_iter(include_str!("header_names.rs").split("HeaderName::from_static(\"").skip(1));
    assert!(!definitions.is_empty());
    for definition in definitions {
        let (header, _) = definition.split_once('"').unwrap();
        assert!(page.to_lowercase().contains(&format!("`{header}`")), "document the header {header}");
    }
}
