//! What browsers add to requests: the session cookie, and the headers that reveal a cross-site request.

use std::time::Duration;

use cookie::{Cookie, SameSite};
use http::{HeaderMap, Method, header};

fn is_https(origin: &str) -> bool {
    origin.starts_with("https://")
}

/// Browsers let no other host, and no plain HTTP page, set a cookie with the `__Host-` prefix.
fn cookie_name(origin: &str) -> &'static str {
    if is_https(origin) { "__Host-longshore-session" } else { "longshore-session" }
}

/// The unverified session that a request carries.
pub fn session_cookie(headers: &HeaderMap, origin: &str) -> Option<String> {
    // Other applications on this host may have set cookies that are not ASCII.
    let lines = headers.get_all(header::COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    let session = lines.flat_map(Cookie::split_parse).flatten().find(|cookie| cookie.name() == cookie_name(origin))?;
    Some(session.value().to_owned()).filter(|value| !value.is_empty())
}

/// The value of the `Set-Cookie` header that stores a session. A `max_age` of zero removes it.
pub fn set_session_cookie(origin: &str, session: &str, max_age: Duration) -> String {
    // `Strict` would drop the session on the redirect from an identity provider, and on links in alerts.
    let cookie = Cookie::build((cookie_name(origin), session)).path("/").http_only(true).same_site(SameSite::Lax);
    cookie.secure(is_https(origin)).max_age(max_age.try_into().unwrap_or_default()).to_string()
}

/// True if a page of another origin caused this request, other than by a link that the user followed.
///
/// Credentials play no part: a browser also attaches cached Basic credentials, and an open registry needs none.
pub(crate) fn is_cross_site(method: &Method, headers: &HeaderMap, origin: &str) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let is_foreign = |url: &str| !origin_of(url).eq_ignore_ascii_case(origin_of(origin));
    let is_link = method.is_safe()
        && text("sec-fetch-mode") == Some("navigate")
        && text("sec-fetch-dest").is_none_or(|destination| destination == "document");
    match (text("sec-fetch-site"), text("origin")) {
        (Some("same-origin" | "none"), _) => false,
        (Some(_), _) => !is_link,
        // Browsers send `Sec-Fetch-Site` only over TLS and to localhost.
        (None, Some(sender)) => is_foreign(sender),
        (None, None) => !method.is_safe() && text("referer").is_some_and(is_foreign),
    }
}

/// Removes the path and the default port.
fn origin_of(url: &str) -> &str {
    let origin = url.match_indices('/').nth(2).map_or(url, |(path, _)| &url[..path]);
    origin.strip_suffix(if is_https(origin) { ":443" } else { ":80" }).unwrap_or(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: &str = "https://registry.example.com";

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap())).collect()
    }

    #[test]
    fn change_from_another_origin_is_cross_site() {
        for header in [
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
            ("origin", "null"),
            ("origin", "http://registry.example.com"),
            ("origin", "https://registry.example.com:8443"),
            ("referer", "https://registry.example.com.example.net/"),
        ] {
            let headers = headers(&[header, ("sec-fetch-mode", "navigate")]);
            assert!(is_cross_site(&Method::POST, &headers, ORIGIN), "{header:?}");
        }
    }

    #[test]
    fn change_from_own_page_or_a_script_is_not_cross_site() {
        for header in [("sec-fetch-site", "same-origin"), ("origin", ORIGIN), ("user-agent", "curl")] {
            assert!(!is_cross_site(&Method::POST, &headers(&[header]), &format!("{ORIGIN}:443")), "{header:?}");
        }
    }

    #[test]
    fn other_sites_may_link_but_not_embed() {
        for (destination, expected) in [("document", false), ("iframe", true)] {
            let pairs =
                [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate"), ("sec-fetch-dest", destination)];
            assert_eq!(is_cross_site(&Method::GET, &headers(&pairs), ORIGIN), expected);
        }
    }

    #[test]
    fn only_the_host_cookie_counts_over_tls() {
        let headers = headers(&[("cookie", "other=é; longshore-session=planted; __Host-longshore-session=real")]);
        assert_eq!(session_cookie(&headers, ORIGIN).as_deref(), Some("real"));
    }
}
