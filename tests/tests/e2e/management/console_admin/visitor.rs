//! Fills in the console's forms as a browser without JavaScript would.

use http::Method;
use tests::client::{Client, HttpRequest, Payload, basic};
use tests::cluster::Cluster;

pub(crate) struct Visitor {
    client: Client,
    authorization: String,
}

impl Visitor {
    /// `login` is `NAME:SECRET`.
    pub(crate) fn new(cluster: &Cluster, login: &str) -> Visitor {
        Visitor { client: Client::new(cluster.regions[0].http.to_string()), authorization: basic(login) }
    }

    /// Returns the main part of the page.
    async fn send(&self, request: HttpRequest) -> String {
        let response = self.client.send(request.header("authorization", &self.authorization)).await;
        let page = response.expect("a response").text();
        between(&page, "<main", "</main>").expect(&page).to_owned()
    }

    /// `path` is relative to `/console/`.
    pub(crate) async fn open(&self, path: &str) -> String {
        self.send(HttpRequest::new(Method::GET, format!("/console/{path}"))).await
    }

    /// Submits the form on `page`. `entered` has the form `NAME=VALUE&…`, unencoded. Other fields keep their values.
    async fn submit(&self, page: &str, entered: &str) -> String {
        let form = between(page, "method=\"post\"", "</form>").expect(page);
        let entered: Vec<_> = entered.split('&').filter_map(|pair| pair.split_once('=')).collect();
        let mut values = initial_values(form);
        values.retain(|(name, _)| entered.iter().all(|(other, _)| name != other));
        for (name, value) in entered {
            assert!(form.contains(&format!("name=\"{name}\"")), "no field {name} in {page}");
            values.push((name.to_owned(), value.to_owned()));
        }
        let encode = |value: &str| value.bytes().fold(String::new(), |text, byte| format!("{text}%{byte:02x}"));
        let body = Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
        let request = HttpRequest::new(Method::POST, attribute(form, "action").expect("an action"))
            .header("content-type", "application/x-www-form-urlencoded")
            .header("sec-fetch-site", "same-origin");
        self.send(request.payload(Payload::Literal(body.into()))).await
    }

    pub(crate) async fn preview(&self, path: &str, entered: &str) -> String {
        let page = self.open(path).await;
        if page.contains(">Preview<") { self.submit(&page, entered).await } else { page }
    }

    /// `name` is what a destructive action asks for, and must be empty for any other.
    pub(crate) async fn confirm(&self, preview: &str, name: &str) -> String {
        let typed = if name.is_empty() { String::new() } else { format!("&_confirm={name}") };
        let result = self.submit(preview, &format!("_step=apply{typed}")).await;
        assert!(result.contains(">Result<"), "{result}");
        result
    }
}

/// The text of the first `code` element after `marker`.
pub(crate) fn code_after(page: &str, marker: &str) -> String {
    unescape(page.split_once(marker).and_then(|(_, rest)| between(rest, "<code>", "</code>")).expect(page))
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
    between(tag, &format!(" {name}=\""), "\"").map(unescape)
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

pub(crate) fn unescape(html: &str) -> String {
    html.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}
