//! Decides from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` which requests go through a proxy.

use std::net::IpAddr;

use http::Uri;
use http::uri::Authority;
use hyper_util::client::proxy::matcher::Matcher;
use url::Url;

/// The services that give a machine its cloud credentials. A proxy would read the credentials, or answer with its own.
const METADATA_SERVICES: &str =
    "169.254.0.0/16,fe80::/10,fd00:ec2::/32,fd20:ce::254,100.100.100.200,metadata.google.internal,metadata.goog";
/// Variables that move such a service to another address.
const METADATA_VARIABLES: &[&str] = &[
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
    "AZURE_IDENTITY_ENDPOINT",
    "AZURE_MSI_ENDPOINT",
    "GCE_METADATA_HOST",
    "GCE_METADATA_IP",
    "GCE_METADATA_ROOT",
    "IDENTITY_ENDPOINT",
];

/// A proxy variable that cannot be used. The message omits the value, which may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not an HTTP proxy's URL; set it to http://[USER:PASSWORD@]HOST:PORT, or unset it")]
pub(crate) struct InvalidProxy(&'static str);

/// The proxy settings of a process.
pub(crate) struct Proxies {
    http: Option<Result<Url, InvalidProxy>>,
    https: Option<Result<Url, InvalidProxy>>,
    /// Intercepts every host that is not exempt.
    hosts: Matcher,
    /// Exemptions for one port of a host, which the matcher does not support.
    exempt_ports: Vec<(String, u16)>,
}

impl Proxies {
    pub(crate) fn from_env() -> Proxies {
        Proxies::parse(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }

    pub(crate) fn parse(variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let values = |name: &str| {
            let both = [variable(name), variable(&name.to_lowercase())];
            both.into_iter().flatten().filter(|value| !value.trim().is_empty())
        };
        let proxy = |name| values(name).next().map(|value| parse_url(&value).ok_or(InvalidProxy(name)));
        let services = METADATA_VARIABLES.iter().filter_map(|name| host_and_port(&parse_url(&variable(name)?)?));
        let (mut exempt_hosts, mut exempt_ports) = (vec![METADATA_SERVICES], Vec::from_iter(services));
        let no_proxy = values("NO_PROXY").collect::<Vec<_>>().join(",").to_lowercase();
        for entry in no_proxy.split([',', ' ']) {
            let with_port = entry.parse().ok().and_then(|it: Authority| Some((it.host().to_owned(), it.port_u16()?)));
            match with_port {
                Some(server) => exempt_ports.push(server),
                None if entry == "*" => exempt_hosts.push("*,0.0.0.0/0,::/0"),
                None => exempt_hosts.push(entry.trim_matches(['*', '[', ']'])),
            }
        }
        let hosts = Matcher::builder().all("proxy.invalid").no(exempt_hosts.join(",")).build_lossy();
        Proxies { http: proxy("HTTP_PROXY"), https: proxy("HTTPS_PROXY"), hosts, exempt_ports }
    }

    /// The proxy for a request to `url`, if it needs one.
    pub(crate) fn select(&self, url: &Url) -> Result<Option<&Url>, InvalidProxy> {
        let configured = if url.scheme() == "https" { &self.https } else { &self.http };
        let Some(proxy) = configured.as_ref().filter(|_| !self.is_exempt(url)) else { return Ok(None) };
        // To a proxy on another machine, a loopback address means that machine.
        if is_loopback(url) && !proxy.as_ref().is_ok_and(is_loopback) {
            return Ok(None);
        }
        proxy.as_ref().map(Some).map_err(Clone::clone)
    }

    fn is_exempt(&self, url: &Url) -> bool {
        host_and_port(url).is_some_and(|server| self.exempt_ports.contains(&server))
            || url.as_str().parse().is_ok_and(|uri: Uri| self.hosts.intercept(&uri).is_none())
    }
}

/// Parses an HTTP URL whose scheme may be left out.
fn parse_url(text: &str) -> Option<Url> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    Url::parse(&format!("{scheme}{}", text.trim())).ok().filter(|url| ["http", "https"].contains(&url.scheme()))
}

fn host_and_port(url: &Url) -> Option<(String, u16)> {
    Some((url.host_str()?.to_owned(), url.port_or_known_default()?))
}

/// A URL's host name, or its address without brackets.
pub(crate) fn bare_host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(url: &Url) -> bool {
    let host = bare_host(url);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.to_canonical().is_loopback())
}

/// These tests call only the decision, so nothing is resolved or dialled.
#[cfg(test)]
mod tests {
    use super::*;

    const PROXY: (&str, &str) = ("HTTP_PROXY", "proxy.example.com:3128");

    fn select(variables: &[(&str, &str)], url: &str) -> Result<Option<String>, InvalidProxy> {
        let proxies = Proxies::parse(|name| variables.iter().find(|set| set.0 == name).map(|set| set.1.to_owned()));
        proxies.select(&url.parse().unwrap()).map(|proxy| proxy.map(Url::to_string))
    }

    fn is_proxied(variable: (&str, &str), host: &str) -> bool {
        select(&[PROXY, variable], &format!("http://{host}/")).unwrap().is_some()
    }

    #[test]
    fn each_scheme_has_its_own_variable_in_either_case() {
        let variables = [PROXY, ("HTTPS_PROXY", ""), ("https_proxy", " https://tls.example.com ")];
        assert_eq!(select(&variables, "http://example.com").unwrap().unwrap(), "http://proxy.example.com:3128/");
        assert_eq!(select(&variables, "https://example.com").unwrap().unwrap(), "https://tls.example.com/");
        assert_eq!(select(&[PROXY], "https://example.com"), Ok(None));
    }

    #[test]
    fn no_proxy_takes_the_usual_forms() {
        let list = ("no_proxy", "A.example, .b.example *.c.example,d.example:9000,192.0.2.0/24,2001:db8::1");
        for host in
            ["a.example", "x.a.example", "x.b.example", "x.c.example", "d.example:9000", "192.0.2.7", "[2001:db8::1]"]
        {
            assert!(!is_proxied(list, host), "{host}");
        }
        for host in ["xa.example", "d.example", "198.51.100.7", "[2001:db8::2]"] {
            assert!(is_proxied(list, host) && !is_proxied(("NO_PROXY", "*"), host), "{host}");
        }
    }

    #[test]
    fn credential_services_and_loopback_bypass_a_remote_proxy() {
        let moved = ("IDENTITY_ENDPOINT", "http://192.0.2.7:8081/token");
        let services =
            ["169.254.169.254", "169.254.170.2", "[fd00:ec2::23]", "metadata.google.internal", "192.0.2.7:8081"];
        for host in services.into_iter().chain(["localhost", "127.0.0.1:9000", "[::1]"]) {
            assert!(!is_proxied(moved, host), "{host}");
        }
        assert!(is_proxied(moved, "192.0.2.7:9000"));
    }

    #[test]
    fn unusable_variable_is_an_error_and_not_a_direct_connection() {
        for value in ["socks5://proxy.example.com", "http://", "proxy.example.com:port"] {
            assert_eq!(select(&[("HTTPS_PROXY", value)], "https://example.com"), Err(InvalidProxy("HTTPS_PROXY")));
        }
    }
}
