//! The stylesheet, script and logo, which are compiled into the binary.

use std::sync::LazyLock;

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};

use crate::response;

const DIRECTORY: &str = "/console/assets/";
const SCRIPT: &str = include_str!("../assets/console.js");
const STYLES: &str = concat!(
    include_str!("../assets/base.css"),
    include_str!("../assets/components.css"),
    include_str!("../assets/repositories.css"),
    include_str!("../assets/contents.css"),
    include_str!("../assets/administration.css"),
    include_str!("../assets/login.css"),
    include_str!("../assets/regions.css"),
);
/// Name, media type and content.
const FILES: [(&str, &str, &str); 4] = [
    ("console.css", "text/css; charset=utf-8", STYLES),
    ("console.js", "text/javascript; charset=utf-8", SCRIPT),
    ("land.svg", "image/svg+xml", include_str!("../assets/land.svg")),
    ("logo.svg", "image/svg+xml", include_str!("../assets/logo.svg")),
];

const _: () = assert!(SCRIPT.len() < 20_000, "the script blocks the first paint, so it must stay small");

/// A hash of all files.
pub(crate) static VERSION: LazyLock<String> =
    LazyLock::new(|| blake3::hash(FILES.map(|(_, _, content)| content).concat().as_bytes()).to_hex()[..12].to_owned());

pub(crate) fn url(name: &str) -> String {
    format!("{DIRECTORY}{name}?v={}", *VERSION)
}

pub(crate) fn serve(uri: &http::Uri) -> Option<Response<Body>> {
    let name = uri.path().strip_prefix(DIRECTORY)?;
    let (_, media_type, content) = FILES.into_iter().find(|(file, ..)| *file == name)?;
    let mut response = response::with_type(StatusCode::OK, media_type, content.into());
    // During an upgrade, a page from another node can ask for another version. That answer must not be cached.
    if uri.query().and_then(|query| query.strip_prefix("v=")) == Some(&VERSION) {
        let lifetime = HeaderValue::from_static("public, max-age=31536000, immutable");
        response.headers_mut().insert(header::CACHE_CONTROL, lifetime);
    }
    Some(response)
}
