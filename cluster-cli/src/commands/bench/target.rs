//! Address and credentials of a registry to benchmark.

#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// `host:port`.
    pub(crate) authority: String,
    pub(crate) is_https: bool,
    /// The Basic `Authorization` header value, if the URL contains credentials.
    pub(crate) authorization: Option<String>,
    /// The repository that tokens are scoped to.
    pub(crate) repository: String,
    /// Set by [`Target::set_tls`] for HTTPS targets.
    pub(crate) tls: Option<tls::Client>,
}

impl Target {
    /// Parses `http://host:port`, `https://host:port` or `host:port`, with optional `name:secret@` before the host.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (is_https, rest) = match text.strip_prefix("https://") {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix("http://").unwrap_or(text)),
        };
        let authority = rest.trim_end_matches('/');
        let (authorization, authority) = match authority.rsplit_once('@') {
            Some((login, host)) => match login.split_once(':') {
                Some((name, secret)) => (Some(credentials::basic_auth_header(name, secret)), host),
                None => return Err("expected credentials as name:secret@ before the host".to_owned()),
            },
            None => (None, authority),
        };
        if authority.is_empty() || authority.contains(['/', '?', '#', ' ']) {
            return Err("expected http://host:port or https://host:port".to_owned());
        }
        let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let port = if is_https { 443 } else { 80 };
        let authority = if has_port { authority.to_owned() } else { format!("{authority}:{port}") };
        Ok(Target { authority, is_https, authorization, repository: String::new(), tls: None })
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }
}

/// Extracts the path and query from a `Location` header, which may be an absolute URL.
pub(crate) fn path_and_query(location: &str) -> String {
    let rest = location.strip_prefix("http://").or_else(|| location.strip_prefix("https://"));
    match rest {
        None => location.to_owned(),
        Some(rest) => rest.find('/').map_or_else(|| "/".to_owned(), |slash| rest[slash..].to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_targets_and_location_headers() {
        assert_eq!(Target::parse("http://127.0.0.1:5001/").unwrap().authority, "127.0.0.1:5001");
        assert_eq!(Target::parse("registry.example.com").unwrap().authority, "registry.example.com:80");
        let encrypted = Target::parse("https://registry.example.com").unwrap();
        assert_eq!(encrypted.url(), "https://registry.example.com:443");
        assert!(Target::parse("http://h:1/v2").is_err());
        let login = Target::parse("http://ci:secret@127.0.0.1:5001").unwrap();
        assert_eq!((login.url().as_str(), login.authorization.is_some()), ("http://127.0.0.1:5001", true));
        assert!(Target::parse("http://ci@h:1").is_err());
        assert_eq!(path_and_query("/v2/a/blobs/uploads/x?_state=y"), "/v2/a/blobs/uploads/x?_state=y");
        assert_eq!(path_and_query("http://other:5000/v2/a?x=1"), "/v2/a?x=1");
    }
}
