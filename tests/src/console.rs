//! Fills in the console's forms as a browser without JavaScript would.

use std::net::SocketAddr;

use http::Method;

use crate::client::{Client, HttpRequest, HttpResponse, Payload, basic};
use crate::cluster::Cluster;

pub struct Visitor {
    client: Client,
    authorization: String,
}

impl Visitor {
    /// `login` is `NAME:SECRET`.
    pub fn new(cluster: &Cluster, login: &str) -> Visitor {
        Visitor::at(cluster.regions[0].http, login)
    }

    pub fn at(address: SocketAddr, login: &str) -> Visitor {
        Visitor::with_client(Client::new(address.to_string()), login)
    }

    /// `client` must have no login of its own.
    pub fn with_client(client: Client, login: &str) -> Visitor {
        Visitor { client, authorization: basic(login) }
    }

    /// Returns the main part of the page.
    async fn send(&self, request: HttpRequest) -> String {
        let response = self.client.send(request.header("authorization", &self.authorization)).await;
        let page = response.expect("a response").text();
        try_between(&page, "<main", "</main>").expect(&page).to_owned()
    }

    /// `path` is relative to `/console/`.
    pub async fn open(&self, path: &str) -> String {
        self.send(HttpRequest::new(Method::GET, format!("/console/{path}"))).await
    }

    /// Submits the form on `page`. `entered` has the form `NAME=VALUE&…`, unencoded. Other fields keep their values.
    async fn submit(&self, page: &str, entered: &str) -> String {
        let form = try_between(page, "method=\"post\"", "</form>").expect(page);
        let entered: Vec<_> = entered.split('&').filter_map(|pair| pair.split_once('=')).collect();
        let mut values = initial_values(form);
        values.retain(|(name, _)| entered.iter().all(|(other, _)| name != other));
        for (name, value) in entered {
            assert!(form.contains(&format!("name=\"{name}\"")), "no field {name} in {page}");
            values.push((name.to_owned(), value.to_owned()));
        }

        let body = Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
        let request = HttpRequest::new(Method::POST, attribute(form, "action").expect("an action"))
            .header("content-type", "application/x-www-form-urlencoded")
            .header("sec-fetch-site", "same-origin");
        self.send(request.payload(Payload::Literal(body.into()))).await
    }

    pub async fn preview(&self, path: &str, entered: &str) -> String {
        let page = self.open(path).await;
        if page.contains(">Preview<") { self.submit(&page, entered).await } else { page }
    }

    /// `name` is what a destructive action asks for, and must be empty for any other.
    pub async fn confirm(&self, preview: &str, name: &str) -> String {
        let typed = if name.is_empty() { String::new() } else { format!("&_confirm={name}") };
        let result = self.submit(preview, &format!("_step=apply{typed}")).await;
        assert!(result.contains(">Result<"), "{result}");
        result
    }
}

/// The text of the first `code` element after `marker`.
pub fn code_after(page: &str, marker: &str) -> String {
    unescape(page.split_once(marker).and_then(|(_, rest)| try_between(rest, "<code>", "</code>")).expect(page))
}

fn initial_values(form: &str) -> Vec<(String, String)> {
    let (mut values, mut select) = (Vec::new(), None);
    for (tag, text) in form.split('<').filter_map(|element| element.split_once('>')) {
        let [name, value, kind] = ["name", "value", "type"].map(|name| attribute(tag, name));
        match (tag.split(' ').next(), kind.as_deref()) {
            (_, Some("checkbox" | "radio")) if !tag.contains(" checked") => {}
            (Some("input"), _) => values.extend(name.zip(value.or(Some("on".to_owned())))),
            (Some("textarea"), _) => values.extend(name.zip(Some(unescape(text)))),
            (Some("select"), _) => select = name,
            (Some("option"), _) if tag.contains(" selected") => values.extend(select.take().zip(value)),
            _ => {}
        }
    }
    values
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    try_between(tag, &format!(" {name}=\""), "\"").map(unescape)
}

fn try_between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

pub fn unescape(html: &str) -> String {
    html.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

pub fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

pub fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    try_between(text, start, end).unwrap_or_else(|| panic!("no {start} in {text}"))
}

pub fn form(url: &str, fields: &[(&str, &str)]) -> HttpRequest {
    let fields: Vec<String> = fields.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
    let request = HttpRequest::new(Method::POST, url).header("content-type", "application/x-www-form-urlencoded");
    request.payload(Payload::Literal(fields.join("&").into()))
}

/// What a browser sends when the user confirms `preview`.
pub fn confirmation(url: &str, preview: &HttpResponse, typed_name: &str) -> HttpRequest {
    let hidden = |name| between(&preview.text(), &format!("name=\"{name}\" value=\""), "\"").replace("&amp;", "&");
    let (values, version) = (hidden("_values"), hidden("_version"));
    let consent = hidden("_consent");
    let fields =
        [("_values", values.as_str()), ("_version", &version), ("_consent", &consent), ("_confirm", typed_name)];
    form(url, &[&[("_step", "apply")][..], &fields].concat())
}
