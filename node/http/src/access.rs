//! Translates an HTTP request for the `auth` crate: its credentials, the access that it requires, and its token realm.

use std::borrow::Cow;
use std::net::Ipv4Addr;
use std::sync::Arc;

use auth::{AccessRequest, Caller, Client, Credentials, DELETE, Exemptions, PULL, PUSH, RequiredAccess};
use domain::path::Resource;
use domain::query::Query;
use domain::{RepositoryName, fair_share};
use http::request::Parts;
use http::{HeaderMap, Method, header};
use state::access::AccessControl;
use state::rows::Actions;

use super::error::{ApiError, Cause};
use super::log_path::TICKET_PARAMETER;
use super::{HttpState, RequestContext, forwarded, request_source};

/// A DNS name, and a port.
const HOST_BYTES_MAX: usize = 253 + 6;
const CLIENT_HIDDEN: &str = "this pull needs a login, because network grants do not apply to a proxy's address; log \
    in, or ask an operator to check `http.trusted_proxies` and `http.proxy_protocol`";

/// Returns the client and the permissions used. `name` is the repository, if the path has a valid one, and
/// the name in the path if that was mapped.
pub(super) async fn authorize(
    shared: &HttpState,
    parts: &Parts,
    address: &fair_share::Client,
    resource: &Resource,
    name: Option<(&RepositoryName, Option<&str>)>,
) -> Result<(Client, Arc<AccessControl>), ApiError> {
    let request = AccessRequest {
        required: required_access(&parts.method, resource),
        name: name.map(|(local, _)| local),
        requested_name: name.and_then(|(_, requested)| requested),
        address: request_source::grant_address(&parts.extensions),
        mount_source: mount_source(parts, resource),
        continues_upload: matches!(resource, Resource::Upload(_)),
    };
    let mut caller = caller(parts, address);
    if let (&Method::GET, Resource::Blob(digest), Some(name)) = (&parts.method, resource, request.name)
        && let Some(query) = parts.uri.query().map(Query::parse)
        && let Some(ticket) = query.get(TICKET_PARAMETER)
    {
        let redeemed = Box::pin(shared.authorizer.redeem_ticket(&caller, ticket, name, digest)).await;
        if let Some(authorized) = redeemed.map_err(to_api_error(shared, parts))? {
            return Ok(authorized);
        }
    }
    if !matches!(caller.credentials, Credentials::Absent) && is_host_alias(shared, parts) {
        Box::pin(shared.authorizer.drop_foreign_credentials(&mut caller)).await;
    }
    shared.authorizer.authorize(&caller, &request).await.map_err(|error| {
        let is_anonymous = matches!(error, auth::Error::LoginRequired { .. });
        let mut error = to_api_error(shared, parts)(error);
        if is_anonymous && is_granted_only_to_proxy(shared, parts, &request) {
            error = error.with_message(CLIENT_HIDDEN);
        }
        if shared.authorizer.should_challenge_with_forbidden(&caller) {
            error.challenge_with_forbidden()
        } else {
            error
        }
    })
}

/// Whether a network grant would allow the pull if its address were not a proxy's.
fn is_granted_only_to_proxy(shared: &HttpState, parts: &Parts, request: &AccessRequest<'_>) -> bool {
    let source = parts.extensions.get::<request_source::RequestSource>();
    let Some((source, name)) = source.zip(request.name) else { return false };
    request.address.is_none()
        && request.required == RequiredAccess::Repository(PULL)
        && shared.registry.access().is_ok_and(|access| access.network_may_pull(source.address, name))
}

/// What the client of a manifest request is exempt from.
pub(super) async fn exemptions(request: &RequestContext, name: &RepositoryName) -> Result<Exemptions, ApiError> {
    let mut identified = None;
    if request.client.is_unrestricted() && request.headers.contains_key(header::AUTHORIZATION) {
        let address = fair_share::Client::from_address(request.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()));
        let caller =
            Caller { credentials: parse_authorization(&request.headers), address: &address, logged_name: None };
        identified = Box::pin(request.authorizer().identify_reader(&caller, name)).await;
    }
    Ok(request.authorizer().exemptions(identified.as_ref().unwrap_or(&request.client), name)?)
}

pub(super) fn to_api_error(shared: &HttpState, parts: &Parts) -> impl Fn(auth::Error) -> ApiError + Copy {
    move |error| ApiError::from_auth(error, &origin(parts), &shared.registry.service())
}

/// Adapts the error of an authorized request to its client. `write` is what the request tried to change.
pub(super) fn explain(
    request: &RequestContext,
    write: Option<(&RepositoryName, Actions)>,
    error: ApiError,
) -> ApiError {
    let account = request.client.name();
    // Only `apply` knows all tags that a write changes, and its refusal has no details.
    if let Some((name, actions)) = write
        && error.cause == Some(Cause::DeniedByApply)
        && let Ok(access) = request.registry().access()
    {
        return error.with_message(auth::describe_denial(&access, account, name, actions));
    }
    adapt_steps(&request.shared, account, error)
}

/// Where login is required, a client without a role is referred to an operator instead of to `cluster-cli`.
pub(super) fn adapt_steps(shared: &HttpState, account: Option<&str>, mut error: ApiError) -> ApiError {
    let lacks_role =
        |access: Arc<AccessControl>| access.is_login_required && account.and_then(|name| access.role(name)).is_none();
    match error.message_without_cli.take() {
        Some(message) if shared.registry.access().is_ok_and(lacks_role) => error.with_message(message),
        _ => error,
    }
}

/// True for a pull or a listing.
pub(super) fn is_read(method: &Method, resource: &Resource) -> bool {
    [Method::GET, Method::HEAD].contains(method)
        && [RequiredAccess::Repository(PULL), RequiredAccess::Listing].contains(&required_access(method, resource))
}

pub(super) fn required_access(method: &Method, resource: &Resource) -> RequiredAccess {
    match resource {
        Resource::Base | Resource::BaseWithoutSlash => RequiredAccess::Login,
        Resource::Catalog => RequiredAccess::Listing,
        Resource::Uploads | Resource::Upload(_) => RequiredAccess::Repository(PUSH),
        // Security control: delete-route-permission
        Resource::Manifest(_) | Resource::Blob(_) if *method == Method::DELETE => RequiredAccess::Repository(DELETE),
        Resource::Manifest(_) if *method == Method::PUT => RequiredAccess::Repository(PUSH),
        Resource::Manifest(_) | Resource::Blob(_) | Resource::Tags | Resource::Referrers(_) => {
            RequiredAccess::Repository(PULL)
        }
    }
}

/// The source repository of a cross-repository blob mount.
fn mount_source(parts: &Parts, resource: &Resource) -> Option<RepositoryName> {
    let query = parts.uri.query().filter(|_| *resource == Resource::Uploads)?;
    let query = Query::parse(query);
    query.get("mount")?;
    RepositoryName::parse(query.get("from")?).ok()
}

pub(super) fn caller<'a>(parts: &'a Parts, address: &'a fair_share::Client) -> Caller<'a> {
    Caller { credentials: parse_authorization(&parts.headers), address, logged_name: parts.extensions.get() }
}

/// Duplicate headers are rejected, because a proxy might have checked the other one.
fn parse_authorization(headers: &HeaderMap) -> Credentials<'_> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter();
    let Some(value) = all.next() else { return Credentials::Absent };
    if all.next().is_some() {
        return Credentials::InvalidRequest("the request has more than one Authorization header");
    }
    let Ok(text) = value.to_str().map(str::trim) else { return Credentials::Unrecognized };
    let (scheme, rest) = text.split_once(' ').unwrap_or((text, ""));
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    match rest.trim() {
        _ if text.is_empty() => Credentials::Absent,
        _ if !is_bearer && !scheme.eq_ignore_ascii_case("basic") => Credentials::Unrecognized,
        // A script whose variable is unset sends only the scheme.
        "" => Credentials::Absent,
        token if is_bearer => Credentials::Bearer(token),
        encoded => credentials::decode_basic_auth(encoded)
            .map_or(Credentials::Unrecognized, |(name, secret)| Credentials::from_password(name, secret)),
    }
}

/// The unvalidated host and port that the client dialled, as a trusted proxy reports them if there is one.
pub(super) fn dialled_host(parts: &Parts) -> Cow<'_, str> {
    let host = parts.headers.get(header::HOST).and_then(|value| value.to_str().ok());
    let host = host.or_else(|| parts.uri.authority().map(|authority| authority.as_str())).unwrap_or("localhost");
    let proxy = parts.extensions.get::<request_source::RequestSource>().filter(|source| source.is_proxied);
    proxy.and_then(|_| forwarded::host(&parts.headers, host)).map_or(Cow::Borrowed(host), Cow::Owned)
}

/// Whether the client dialled the host alias of an upstream.
pub(super) fn is_host_alias(shared: &HttpState, parts: &Parts) -> bool {
    shared.cache.names().current().is_ok_and(|all| !all.is_empty() && all.by_alias(&dialled_host(parts)).is_some())
}

/// The scheme and host that the client dialled. Using them keeps the token realm the same whichever region responds.
pub(super) fn origin(parts: &Parts) -> String {
    let source = parts.extensions.get::<request_source::RequestSource>();
    // Plain HTTP would expose the password, and the address that was dialled may not speak TLS.
    if let Some(url) = source.and_then(|source| source.secure_url.as_deref()) {
        // Security control: realm-https
        return url.to_owned();
    }
    let host = &*dialled_host(parts);
    // Prevents header injection through the host.
    let is_host = (1..=HOST_BYTES_MAX).contains(&host.len())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]_".contains(&byte));
    let scheme = if source.is_some_and(|source| source.is_encrypted) { "https" } else { "http" };
    // Security control: realm-host-validation
    format!("{scheme}://{}", if is_host { host } else { "localhost" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Settings, endpoint};

    /// Pins the access required by every resource and method.
    #[test]
    fn every_route_requires_expected_access() {
        let text = String::new;
        let resources = [
            Resource::Base,
            Resource::BaseWithoutSlash,
            Resource::Catalog,
            Resource::Tags,
            Resource::Manifest(text()),
            Resource::Blob(text()),
            Resource::Uploads,
            Resource::Upload(text()),
            Resource::Referrers(text()),
        ];
        let mut table = String::new();
        for resource in &resources {
            let methods = endpoint::allowed_methods(resource).iter();
            let permissions = methods.map(|method| match required_access(method, resource) {
                RequiredAccess::Login => format!("{method} login"),
                RequiredAccess::Listing => format!("{method} listing"),
                RequiredAccess::Repository(actions) => {
                    format!("{method} {}", Vec::from_iter(actions.names()).join(","))
                }
            });
            let name = format!("{resource:?}");
            let name = name.split('(').next().unwrap_or_default();
            table.push_str(&format!("{name}: {}\n", permissions.collect::<Vec<_>>().join(", ")));
        }
        let expected = "\
Base: GET login, HEAD login
BaseWithoutSlash: GET login, HEAD login
Catalog: GET listing, HEAD listing
Tags: GET pull, HEAD pull
Manifest: GET pull, HEAD pull, PUT pull,push, DELETE delete
Blob: GET pull, HEAD pull, DELETE delete
Uploads: POST pull,push
Upload: GET pull,push, HEAD pull,push, PATCH pull,push, PUT pull,push, DELETE pull,push
Referrers: GET pull, HEAD pull
";
        assert_eq!(table, expected);
    }

    #[test]
    fn realm_uses_dialled_host() {
        let parts =
            |host: &str| http::Request::builder().header("host", host).body(()).expect("valid request").into_parts().0;
        assert_eq!(origin(&parts("registry.example.com:5000")), "http://registry.example.com:5000");
        assert_eq!(origin(&parts("[::1]:5000")), "http://[::1]:5000");
        assert_eq!(origin(&parts("a\",error=\"x")), "http://localhost");
        assert_eq!(origin(&parts(&"a".repeat(60_000))), "http://localhost");
    }

    /// The origin of a plain request from a peer that is a trusted proxy or not. `lines` are headers, separated by `|`.
    fn origin_of(lines: &str, is_trusted: bool, public_url: Option<&str>) -> String {
        let headers = lines.split('|').filter_map(|line| line.split_once(": ")).chain([("host", "node.example")]);
        let request = headers.fold(http::Request::builder(), |request, (name, value)| request.header(name, value));
        let mut parts = request.body(()).expect("valid request").into_parts().0;
        let trusted_proxies = Vec::from_iter(is_trusted.then(|| "10.0.0.0/8".parse().expect("valid network")));
        let settings = Settings { trusted_proxies, public_url: public_url.map(Arc::from), ..Settings::default() };
        parts.extensions.insert(request_source::RequestSource::new(
            [10, 0, 0, 1].into(),
            false,
            &parts.headers,
            &settings,
        ));
        origin(&parts)
    }

    #[test]
    fn realm_follows_the_forwarding_headers_of_trusted_proxies_only() {
        for (lines, expected) in [
            ("X-Forwarded-Proto: https, https", "https://node.example"),
            ("X-Forwarded-Proto: HTTPS,http|X-Forwarded-Port: 80", "https://node.example"),
            ("X-Forwarded-Proto: http|X-Forwarded-Proto: https", "https://node.example"),
            ("X-Forwarded-Ssl: on|X-Forwarded-Port: 8443, 80", "https://node.example:8443"),
            ("X-Forwarded-Host: a.example, b.example|X-Forwarded-Port: 81", "http://a.example:81"),
            ("X-Forwarded-Host: [2001:db8::1]:82|X-Forwarded-Port: 81", "http://[2001:db8::1]:82"),
            (r#"Forwarded: for=192.0.2.1;Proto="https";host="a.example:8443", host=b"#, "https://a.example:8443"),
            (r#"X-Forwarded-Host: a"b|X-Forwarded-Port: x"#, "http://node.example"),
        ] {
            assert_eq!(origin_of(lines, true, None), expected, "{lines}");
            assert_eq!(origin_of(lines, false, None), "http://node.example", "{lines}");
        }
        assert_eq!(origin_of("Host: a.example:81|X-Forwarded-Host: a.example", true, None), "http://a.example:81");
    }

    #[test]
    fn realm_is_never_less_secure_than_the_public_url() {
        let url = "https://paris.example";
        for (lines, is_trusted) in [("", true), ("X-Forwarded-Proto: http", true), ("X-Forwarded-Proto: https", false)]
        {
            assert_eq!(origin_of(lines, is_trusted, Some(url)), url, "{lines}");
        }
        assert_eq!(origin_of("X-Forwarded-Proto: https", true, Some(url)), "https://node.example");
        assert_eq!(origin_of("", true, Some("http://paris.example")), "http://node.example");
    }
}
