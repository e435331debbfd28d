//! Tokens, passwords, credential helpers, and who receives them.

use std::os::unix::fs::PermissionsExt as _;

use futures_util::future::try_join_all;

use super::*;

/// Issues `token-0`, `token-1` and so on.
fn realm() -> Server {
    Server::start(|request| reply(200, "", format!(r#"{{"access_token":"token-{}"}}"#, request.index)))
}

fn challenge(realm: &Server) -> String {
    format!(r#"www-authenticate: Bearer realm="{}/token",service="test""#, realm.url())
}

/// Challenges requests without credentials.
fn registry(realm: &Server, script: impl Fn(&Received) -> Reply + Send + 'static) -> (Server, Endpoint) {
    let challenge = challenge(realm);
    let server = Server::start(move |request| match request.header("authorization") {
        "" => reply(401, &challenge, ""),
        _ => script(request),
    });
    let endpoint = Endpoint { realm: format!("{}/token", realm.url()), ..server.endpoint(&[realm]) };
    (server, endpoint)
}

fn accept(_: &Received) -> Reply {
    reply(200, "", "{}")
}

#[tokio::test]
async fn concurrent_requests_share_one_token() {
    let realm = realm();
    let (registry, endpoint) = registry(&realm, accept);
    let client = logged_in(&endpoint);
    try_join_all((0..20).map(|_| pull(&client))).await.unwrap();
    let [request] = &realm.requests()[..] else { panic!("more than one token request") };
    assert_eq!((request.header("authorization"), &*request.parameter("scope")), (BASIC, "repository:app:pull"));
    assert_eq!(registry.requests().len(), 21);
}

#[tokio::test]
async fn rejected_token_is_replaced_with_the_demanded_scope() {
    let realm = realm();
    let demand = format!(r#"{},scope="aws""#, challenge(&realm));
    let status = |request: &Received| if request.header("authorization") == "Bearer token-1" { 200 } else { 401 };
    pull(&logged_in(&registry(&realm, move |request| reply(status(request), &demand, "{}")).1)).await.unwrap();
    assert_eq!(realm.requests()[1].parameter("scope"), "repository:app:pull aws");
}

#[tokio::test]
async fn hidden_repository_differs_from_a_rejected_token() {
    for (reason, ping, is_hidden) in
        [("insufficient_scope", 401, true), ("invalid_token", 401, false), ("", 200, true), ("", 401, false)]
    {
        let realm = realm();
        let demand = format!(r#"{},error="{reason}""#, challenge(&realm));
        let script = move |request: &Received| reply(if request.is("GET /v2/ ") { ping } else { 401 }, &demand, "");
        let error = pull(&logged_in(&registry(&realm, script).1)).await.unwrap_err();
        assert_eq!(
            (error.kind, error.is_repository_hidden(), realm.requests().len()),
            (ErrorKind::Denied, is_hidden, 2)
        );
    }
}

#[tokio::test]
async fn any_denial_is_checked_on_the_base_route() {
    const DENIED: &str = r#"{"errors":[{"code":"DENIED"}]}"#;
    for (status, demand) in [(401, ""), (401, "www-authenticate: Basic realm=a"), (403, "")] {
        let script =
            move |request: &Received| reply(if request.is("GET /v2/ ") { 200 } else { status }, demand, DENIED);
        let error = pull(&logged_in(&registry(&realm(), script).1)).await.unwrap_err();
        assert!(error.is_repository_hidden() && !error.is_login_rejected(), "{status} {demand}: {error}");
    }
}

#[tokio::test]
async fn denial_of_the_realm_is_checked_without_a_scope() {
    for (unscoped, is_hidden) in [(200, true), (401, false)] {
        let status = move |request: &Received| if request.parameter("scope").is_empty() { unscoped } else { 403 };
        let realm = Server::start(move |request| reply(status(request), "", r#"{"token":"a"}"#));
        let error = pull(&logged_in(&registry(&realm, accept).1)).await.unwrap_err();
        assert_eq!((error.is_repository_hidden(), error.is_login_rejected()), (is_hidden, !is_hidden));
    }
}

#[tokio::test]
async fn expired_token_is_renewed_without_a_bearer_challenge() {
    for (status, demand) in [(400, ""), (403, ""), (401, ""), (401, "www-authenticate: Basic realm=a")] {
        let is_expired = |request: &Received| request.index > 1 && request.header("authorization") == "Bearer token-0";
        let script = move |request: &Received| reply(if is_expired(request) { status } else { 200 }, demand, "{}");
        let client = logged_in(&registry(&realm(), script).1);
        for _ in 0..2 {
            assert!(pull(&client).await.is_ok(), "{status} {demand}");
        }
    }
}

#[tokio::test]
async fn scope_that_the_realm_does_not_know_is_replaced() {
    let realm = Server::start(|request| {
        let scope = request.parameter("scope");
        let is_known = !scope.contains("catalog") && !scope.contains("delete");
        reply(if is_known { 200 } else { 400 }, "", format!(r#"{{"token":"for-{scope}"}}"#))
    });
    let (_, endpoint) = registry(&realm, |request| {
        let needed = if request.is("DELETE") { "Bearer for-repository:app:pull,push" } else { "Bearer for-" };
        reply(if request.header("authorization") == needed { 200 } else { 401 }, "", r#"{"repositories":["app"]}"#)
    });
    let client = logged_in(&endpoint);
    assert_eq!(client.repositories(&crate::Catalog::Registry).collect().await.unwrap(), ["app"]);
    assert_eq!(client.delete_manifest(&app(), &latest()).await, Ok(()));
}

#[tokio::test]
async fn vendor_api_gets_the_password_only_on_the_host_of_the_realm() {
    let server = Server::start(|request| reply(200, "", format!("{:?}", request.header("authorization"))));
    for (realm, expected) in [(format!("{}/token", server.url()), BASIC), ("http://localhost/token".into(), "")] {
        let client = logged_in(&Endpoint { realm, ..server.endpoint(&[]) });
        assert_eq!(client.get_json("/api/projects?page=2").await.unwrap(), expected);
    }
    assert!(server.requests().iter().all(|request| request.is("GET /api/projects?page=2 ")));
}

#[tokio::test]
async fn password_goes_only_to_the_recorded_realm() {
    let (recorded, other) = (realm(), realm());
    for demand in [challenge(&other), "www-authenticate: Basic".to_owned()] {
        let (registry, mut endpoint) = registry(&recorded, move |_| reply(401, &demand, ""));
        endpoint.egress.ports.push(other.address.port());
        assert_fails(pull(&logged_in(&endpoint)).await, ErrorKind::Misconfigured, "not the recorded realm");
        assert!(other.requests().is_empty() && registry.requests().iter().all(|it| !it.head.contains(BASIC)));
    }
}

#[tokio::test]
async fn missing_realm_is_not_a_missing_image() {
    let (_, endpoint) = registry(&Server::start(|_| reply(404, "", "")), accept);
    assert_fails(logged_in(&endpoint).referrers_api(&app(), &digest(b"")).await, ErrorKind::Unavailable, "token");
}

#[tokio::test]
async fn redirect_and_link_targets_get_no_credentials_even_if_they_ask() {
    let realm = realm();
    for status in [307, 200] {
        let (target, _) = registry(&realm, accept);
        let headers = format!("location: {0}/a?signature=b|link: <{0}/a>; rel=next", target.url());
        let (_, mut endpoint) = registry(&realm, move |_| reply(status, &headers, r#"{"tags":["a"]}"#));
        endpoint.egress.ports.push(target.address.port());
        assert_fails(logged_in(&endpoint).tags(&app()).collect().await, ErrorKind::Denied, "401");
        assert_eq!(Vec::from_iter(target.requests().iter().map(|it| it.header("authorization"))), [""]);
    }
}

#[tokio::test]
async fn redirect_within_the_registry_keeps_the_token() {
    let script = |request: &Received| reply(if request.is("GET /moved") { 200 } else { 302 }, "location: /moved", "{}");
    assert_eq!(pull(&logged_in(&registry(&realm(), script).1)).await.unwrap().body, "{}");
}

#[tokio::test]
async fn address_rules_apply_to_realm_redirect_and_link() {
    let forbidden = realm();
    for status in [401, 307, 200] {
        let headers =
            format!("{}|location: {url}|link: <{url}>; rel=next", challenge(&forbidden), url = forbidden.url());
        let client = Server::start(move |_| reply(status, &headers, r#"{"tags":["a"]}"#)).client();
        assert_fails(client.tags(&app()).collect().await, ErrorKind::Blocked, "--allow-port");
    }
    assert!(forbidden.requests().is_empty());
}

#[tokio::test]
async fn host_name_is_dialled_on_the_port_of_the_url() {
    let server = Server::start(accept);
    let url = format!("http://localhost:{}", server.address.port());
    assert_eq!(logged_in(&Endpoint { url, ..server.endpoint(&[]) }).ping().await, Ok(()));
}

#[tokio::test]
async fn error_text_that_repeats_a_secret_is_dropped() {
    for (text, is_shown) in [("account locked", true), (PASSWORD, false), (BASIC, false), (r"\u00733cret", false)] {
        let realm = Server::start(move |_| reply(401, "", format!(r#"{{"errors":[{{"message":"echo {text}"}}]}}"#)));
        let error = pull(&logged_in(&registry(&realm, accept).1)).await.unwrap_err();
        assert_eq!(error.message.contains("echo"), is_shown, "{error}");
    }
}

/// Pulls twice with a helper that runs `script`.
async fn pull_with_helper(endpoint: Endpoint, script: &str) -> Result<(), Error> {
    // A script cannot start while a concurrently forked process still has it open for writing.
    static SERIAL: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let (_guard, directory) = (SERIAL.lock().await, tempfile::tempdir().unwrap());
    let program = directory.path().join("docker-credential-test");
    std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    let node = NodeSettings { credential_helpers: vec![program.display().to_string()], ..Default::default() };
    let client = Client::new(&Endpoint { credential_helper: "test".into(), ..endpoint }, Secrets::default(), &node)?;
    pull(&client).await?;
    pull(&client).await.map(drop)
}

#[tokio::test]
async fn helper_runs_again_only_after_its_password_is_rejected() {
    let status = |request: &Received| if request.header("authorization") == BASIC { 200 } else { 401 };
    let server = Server::start(move |request| reply(status(request), "www-authenticate: Basic", "{}"));
    let script = r#"if [ -e "$0.ran" ]; then s=s3cret; rm "$0"; else s=expired; : > "$0.ran"; fi
        echo "{\"Username\":\"ci\",\"Secret\":\"$s\"}""#;
    assert_eq!(pull_with_helper(server.endpoint(&[]), script).await, Ok(()));
}

#[tokio::test]
async fn identity_token_of_a_helper_is_exchanged_by_post() {
    let realm = realm();
    let (registry, endpoint) = registry(&realm, accept);
    pull_with_helper(endpoint, r#"read -r host; echo "{\"Username\":\"<token>\",\"Secret\":\"$1-$host\"}""#)
        .await
        .unwrap();
    let form = Query::parse(&String::from_utf8_lossy(&realm.requests()[0].body));
    assert_eq!(form.get("refresh_token").unwrap(), format!("get-{}", registry.address));
}

#[tokio::test]
async fn failed_helper_is_reported_without_its_output() {
    for (end, reason) in [("exit 3", "exit status: 3"), ("", "not JSON"), ("printf %70000s", "64 KiB")] {
        let error =
            pull_with_helper(registry(&realm(), accept).1, &format!("echo {PASSWORD}; {end}")).await.unwrap_err();
        assert!(error.message.contains(reason) && !error.message.contains(PASSWORD), "{error}");
    }
}

#[test]
fn unlisted_helper_is_refused() {
    let endpoint = Endpoint { credential_helper: "other".to_owned(), ..realm().endpoint(&[]) };
    let result = Client::new(&endpoint, Secrets::default(), &NodeSettings::default());
    assert_fails(result, ErrorKind::Misconfigured, "upstream.credential_helpers");
}

#[tokio::test]
async fn failing_realm_is_asked_again() {
    let realm = Server::start(|request| reply(if request.index < 3 { 503 } else { 200 }, "", r#"{"token":"a"}"#));
    pull(&logged_in(&registry(&realm, accept).1)).await.unwrap();
}

#[tokio::test]
async fn failing_helper_runs_again() {
    let script = r#"[ -e "$0.ran" ] || { : > "$0.ran"; exit 1; }; echo '{"Username":"ci","Secret":"s"}'"#;
    assert_eq!(pull_with_helper(registry(&realm(), accept).1, script).await, Ok(()));
}
