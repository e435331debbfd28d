//! The `Warning` header of responses that another registry has not confirmed.

use cache::Warning;
use http::{HeaderValue, header};

use super::error::HttpResult;

/// Source: OCI distribution-spec, "Warnings".
pub(super) fn add(result: HttpResult, warning: Option<Warning>) -> HttpResult {
    let text = match warning {
        None => return result,
        Some(Warning::Stale) => {
            "299 - \"stale: the upstream registry could not confirm that this response is current\""
        }
        // The `upstream` crate recognizes the first three words.
        Some(Warning::Partial) => "299 - \"stale: partial list of stored entries; the upstream registry is failing\"",
        Some(Warning::Gone) => {
            "299 - \"gone: the upstream registry no longer has this content; serving a stored copy\""
        }
    };
    let mut response = result?;
    response.headers_mut().append(header::WARNING, HeaderValue::from_static(text));
    Ok(response)
}
