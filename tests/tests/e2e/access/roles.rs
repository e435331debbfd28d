//! Console sessions, and the roles and groups of registry accounts.

use domain::query::escape;
use http::Method;
use serde_json::{Value, json};
use tests::client::{Client, HttpRequest, HttpResponse, Payload, basic};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::issuer::Issuer;
use tests::operator::Operator;
use tests::wait;

/// A request header that carries credentials.
pub(crate) type Login = (&'static str, String);

pub(crate) async fn start(regions: usize) -> Cluster {
    let allowed = vec!["sso_issuer_failed", "sso_claim_withheld"];
    let cluster = Cluster::start(regions, Options { allowed, ..Options::default() }).await;
    owner(&cluster).run("access require-login").await;
    cluster
}

pub(crate) fn owner(cluster: &Cluster) -> Operator {
    Operator(cluster.regions[0].endpoint())
}

pub(crate) async fn send(cluster: &Cluster, region: usize, request: HttpRequest) -> HttpResponse {
    Client::new(cluster.regions[region].registry()).send(request).await.expect("a response")
}

pub(crate) fn get(path: &str, login: &Login) -> HttpRequest {
    HttpRequest::new(Method::GET, path).header(login.0, &login.1)
}

pub(crate) fn put(path: &str, login: &Login, body: &Value) -> HttpRequest {
    let request = HttpRequest::new(Method::PUT, path).header(login.0, &login.1);
    request.header("content-type", "application/json").payload(Payload::Literal(body.to_string().into()))
}

pub(crate) fn form(path: &str, fields: &[(&str, &str)]) -> HttpRequest {
    let fields: Vec<_> = fields.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
    HttpRequest::new(Method::POST, path).payload(Payload::Literal(fields.join("&").into()))
}

pub(crate) fn parse(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("not JSON: {}", response.text()))
}

/// The first cookie that a response sets.
pub(crate) fn cookie(response: &HttpResponse) -> Login {
    let (cookie, attributes) =
        response.header("set-cookie").split_once(';').unwrap_or_else(|| panic!("{}", response.text()));
    assert!(attributes.contains("HttpOnly") && attributes.contains("SameSite"), "{attributes}");
    ("cookie", cookie.to_owned())
}

pub(crate) fn password(name: &str, secret: &str) -> Login {
    ("authorization", basic(&format!("{name}:{secret}")))
}

pub(crate) async fn whoami(cluster: &Cluster, region: usize, login: &Login) -> Value {
    parse(&send(cluster, region, get("/api/v1/whoami", login)).await)
}

/// Creates the robot `ci` with a role, and returns its secret.
pub(crate) async fn create_robot(cluster: &Cluster, role: &str) -> String {
    let created = owner(cluster).json("robot create ci").await.expect("a robot");
    owner(cluster).run(&format!("role set ci {role}")).await;
    created[0]["secret"].as_str().expect("a secret").to_owned()
}

async fn log_in(cluster: &Cluster, secret: &str) -> Login {
    cookie(&send(cluster, 0, form("/console/login", &[("username", "ci"), ("password", secret)])).await)
}

#[tokio::test]
#[ignore = "runs by area"]
async fn login_and_logout_work_without_quorum_and_reach_other_regions() {
    let mut cluster = start(2).await;
    let secret = create_robot(&cluster, "view").await;
    cluster.kill(1);
    let (ended, other) = (log_in(&cluster, &secret).await, log_in(&cluster, &secret).await);
    assert_eq!(whoami(&cluster, 0, &ended).await["role"], "view");
    send(&cluster, 0, form("/console/logout", &[]).header(ended.0, &ended.1)).await;
    assert_eq!(whoami(&cluster, 0, &ended).await["name"], Value::Null);
    cluster.restart(1);
    cluster.await_ready().await;
    wait::until("the logout is replicated", WAIT_TIMEOUT, || async {
        let names = json!([whoami(&cluster, 1, &other).await["name"], whoami(&cluster, 1, &ended).await["name"]]);
        if names == json!(["ci", null]) { Ok(()) } else { Err(names.to_string()) }
    })
    .await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn session_ends_with_a_new_secret_but_not_with_other_changes() {
    let cluster = start(1).await;
    let session = log_in(&cluster, &create_robot(&cluster, "view").await).await;
    owner(&cluster).run("user groups ci dev").await;
    assert_eq!(whoami(&cluster, 0, &session).await["groups"], json!(["dev"]));
    owner(&cluster).run("robot renew ci").await;
    assert_eq!(whoami(&cluster, 0, &session).await["name"], Value::Null);
    cluster.finish().await;
}

#[tokio::test]
async fn roles_and_sessions_are_separate_from_registry_access() {
    let cluster = start(1).await;
    let secret = create_robot(&cluster, "operate").await;
    let (robot, session) = (password("ci", &secret), log_in(&cluster, &secret).await);
    let token = parse(&send(&cluster, 0, get("/token?scope=registry:catalog:*", &robot)).await);
    let bearer = ("authorization", format!("Bearer {}", token["token"].as_str().expect("a token")));
    let cookie_as_password = password("ci", &session.1.replace("longshore-session=lsw1-", "lss1-"));
    for (path, login, status) in [
        ("/api/v1/roles", &robot, 200),
        ("/api/v1/roles", &session, 200),
        ("/api/v1/roles", &bearer, 401),
        ("/v2/team/app/tags/list", &robot, 403),
        ("/v2/", &session, 401),
        ("/v2/", &cookie_as_password, 401),
    ] {
        assert_eq!(send(&cluster, 0, get(path, login)).await.status, status, "{path} with {login:?}");
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn concurrent_group_edits_are_all_applied() {
    let cluster = start(1).await;
    let robot = password("ci", &create_robot(&cluster, "view").await);
    let groups = ["a", "b", "c", "d", "e", "f"];
    futures_util::future::join_all(
        groups.map(async |group| owner(&cluster).run(&format!("group add {group} ci")).await),
    )
    .await;
    assert_eq!(whoami(&cluster, 0, &robot).await["groups"], json!(groups));
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn ci_identity_has_its_role_only_with_a_valid_id_token() {
    let folder = tempfile::tempdir().expect("a folder");
    let (issuer, ca) = Issuer::start(folder.path()).await;
    let settings = vec![("http.issuer_ca_file", format!("{:?}", ca.display().to_string()))];
    let cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    owner(&cluster).run("access require-login").await;
    let create = format!("robot create ci --issuer {} --audience registry --claim ref=refs/heads/main", issuer.url);
    owner(&cluster).run(&create).await;
    let token_with = |claim: &str, value: Value| {
        let mut claims = issuer.claims("registry");
        claims[claim] = value;
        issuer.sign(&claims, "one")
    };
    let statuses = async |token: &str| {
        let login = password("ci", token);
        let change = put("/api/v1/policies/team", &login, &json!({ "trash_ms": 3_600_000 }));
        [send(&cluster, 0, get("/api/v1/policies", &login)).await.status, send(&cluster, 0, change).await.status]
    };
    let valid = issuer.sign(&issuer.claims("registry"), "one");
    assert_eq!(statuses(&valid).await, [403, 403]);
    for (role, expected) in [("view", [200, 403]), ("operate", [200, 201])] {
        owner(&cluster).run(&format!("role set ci {role}")).await;
        assert_eq!(statuses(&valid).await, expected, "{role}");
    }
    for invalid in [token_with("ref", json!("refs/heads/other")), token_with("exp", json!(1))] {
        assert_eq!(statuses(&invalid).await, [401, 401]);
    }
    let exchange = form("/console/login", &[("username", "ci"), ("password", &valid)]);
    assert_eq!(send(&cluster, 0, exchange).await.status, 401, "a console session would outlive the token");
    cluster.finish().await;
}
