//! Calls the API as a script would, and the console as a browser without JavaScript would.

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::{Client, HttpRequest, HttpResponse, Payload};
use tests::console::{Visitor, unescape};
use tests::wait;

use crate::tools::COMMAND_TIMEOUT;

/// The requests that a script has in flight if it needs one for each item.
const CONNECTIONS: usize = 32;

pub(super) fn is_request(line: &str) -> bool {
    ["GET ", "PUT ", "POST ", "DELETE "].iter().any(|method| line.starts_with(method))
}

/// Each line is a method, a path below `/api/v1` or in `/v2`, and an optional JSON object. Returns all responses.
pub(super) async fn call_all(client: &Client, lines: &[String]) -> Result<String, String> {
    stream::iter(lines).map(|line| call(client, line)).buffer_unordered(CONNECTIONS).try_collect().await
}

async fn call(client: &Client, line: &str) -> Result<String, String> {
    let (head, body) = line.find(" {").map_or((line, ""), |at| line.split_at(at));
    let (method, path) = head.split_once(' ').ok_or_else(|| format!("`{head}` has no path"))?;
    let method: Method = method.parse().map_err(|_| format!("`{head}` has no method"))?;
    if path.starts_with("/v2/") {
        return Ok(send(client, HttpRequest::new(method, path)).await?.text());
    }
    let path = format!("/api/v1{path}");
    if method == Method::GET {
        return read_all_pages(client, &path).await;
    }
    let mut request = HttpRequest::new(method, path);
    if !body.is_empty() {
        let payload = Payload::Literal(body.trim().to_owned().into());
        request = request.header("content-type", "application/json").payload(payload);
    }
    Ok(send(client, request).await?.text())
}

async fn read_all_pages(client: &Client, path: &str) -> Result<String, String> {
    let mut text = String::new();
    let mut url = path.to_owned();
    loop {
        let response = send(client, HttpRequest::new(Method::GET, &url)).await?;
        text.push_str(&response.text());
        let page: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let next = match &page["next"] {
            Value::String(next) if !next.is_empty() => domain::query::escape(next),
            Value::Number(next) => next.to_string(),
            _ => return Ok(text),
        };
        let separator = if path.contains('?') { '&' } else { '?' };
        url = format!("{path}{separator}after={next}");
    }
}

/// Repeats a request that had no effect. The caller's time limit ends that.
async fn send(client: &Client, request: HttpRequest) -> Result<HttpResponse, String> {
    let request = request.with_timeout(COMMAND_TIMEOUT);
    let describe = |problem: String| format!("{} {}: {problem:.300}", request.method, request.path);
    loop {
        let response = client.send(request.clone()).await.map_err(|error| describe(format!("{error:?}")))?;
        match response.status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => wait::retry_pause().await,
            status if status.is_success() => return Ok(response),
            status => return Err(describe(format!("{status} {}", response.text()))),
        }
    }
}

pub(super) async fn open_page(client: &Client, path: &str) -> Result<(), String> {
    send(client, HttpRequest::new(Method::GET, format!("/console/{path}"))).await.map(drop)
}

/// Opens a form, previews it and confirms it. `line` is its path, and what is entered.
pub(super) async fn submit_form(visitor: &Visitor, line: &str) -> Result<(), String> {
    let (path, entered) = line.split_once(' ').unwrap_or((line, ""));
    let submitting = async {
        let preview = visitor.preview(path, entered).await;
        if !preview.contains(">Dry run<") {
            return Err(format!("{path} has no preview: {:.300}", without_markup(&preview)));
        }
        visitor.confirm(&preview, &name_to_type(&preview).unwrap_or_default()).await;
        Ok(())
    };
    // A visitor panics at a page that it does not expect.
    let submitted = AssertUnwindSafe(submitting).catch_unwind().await;
    submitted.unwrap_or_else(|_| Err(format!("{path} failed, with the message above")))
}

/// The name with which the user confirms a destructive change.
fn name_to_type(preview: &str) -> Option<String> {
    if !preview.contains("name=\"_confirm\"") {
        return None;
    }
    let text = without_markup(preview);
    let (label, _) = text.rsplit_once(" to confirm")?;
    Some(label.rsplit_once("Type ")?.1.replace('`', ""))
}

fn without_markup(html: &str) -> String {
    unescape(&html.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text)).collect::<String>())
}
