//! Single sign-on for registry users against a mock issuer, through the console and the credential helper's routes.

mod providers;

use domain::query::Query;
use serde_json::{Value, json};
use tests::client::HttpResponse;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::issuer::{CLIENT_SECRET, Issuer};
use tests::wait;

use crate::access::roles::{Login, cookie, create_robot, form, get, owner, parse, password, put, send, start, whoami};

/// Source: RFC 7636, appendix B.
const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";

struct Setup {
    cluster: Cluster,
    issuer: Issuer,
    /// The issuer's name in the cluster.
    name: String,
    /// The `sso create` command, without the options of one test.
    add: String,
}

/// The URL to which a page forwards the browser.
fn forwarded_url(page: &HttpResponse) -> String {
    let text = page.text();
    let (_, rest) = text.split_once("0; url=").unwrap_or_else(|| panic!("{text}"));
    rest.split('"').next().expect("a URL").replace("&amp;", "&")
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("no {field} in {value}"))
}

fn secret(credentials: &Value) -> Login {
    password(text(credentials, "username"), text(credentials, "secret"))
}

impl Setup {
    async fn new(regions: usize, options: &str) -> Setup {
        let cluster = start(regions).await;
        let (issuer, ca) = Issuer::start(cluster.directory()).await;
        let secret = cluster.directory().join("client-secret");
        std::fs::write(&secret, format!("{CLIENT_SECRET}\n")).expect("written");
        let (url, ca, secret) = (&issuer.url, ca.display(), secret.display());
        let add = format!(
            "sso create corp --issuer {url} --client-id longshore --ca-file {ca} --client-secret-file {secret} \
             --claim groups=staff --map-group cn=eng=dev"
        );
        owner(&cluster).run(format!("{add} {options}").trim()).await;
        let setup = Setup { cluster, issuer, name: "corp".to_owned(), add };
        setup.approve(json!({}));
        setup
    }

    /// Makes the issuer confirm the usual user, with these claims changed.
    fn approve(&self, changes: Value) {
        let mut user = json!({ "sub": "7", "preferred_username": "web-dev", "groups": ["staff", "cn=eng", "admins"] });
        user.as_object_mut().expect("claims").extend(changes.as_object().expect("claims").clone());
        self.issuer.approve_as(Some(user));
    }

    /// Starts a login in the last region. Returns the callback's path and the browser's cookie.
    async fn begin(&self, fields: &[(&str, &str)]) -> (String, Login) {
        let request = form("/console/sso/start", &[fields, &[("issuer", self.name.as_str())]].concat());
        let page = send(&self.cluster, self.cluster.regions.len() - 1, request).await;
        (format!("/console/sso/callback?{}", self.issuer.authorize(&forwarded_url(&page))), cookie(&page))
    }

    async fn log_in(&self, fields: &[(&str, &str)]) -> HttpResponse {
        let (callback, browser) = self.begin(fields).await;
        self.get(&callback, &browser).await
    }

    async fn get(&self, path: &str, login: &Login) -> HttpResponse {
        send(&self.cluster, 0, get(path, login)).await
    }

    async fn login_code(&self) -> String {
        let url = forwarded_url(&self.log_in(&[("code_challenge", CHALLENGE), ("state", "s"), ("port", "5555")]).await);
        let query = Query::parse(url.strip_prefix("http://127.0.0.1:5555/callback?state=s&").expect("a loopback URL"));
        query.get("code").expect("a code").to_owned()
    }

    async fn redeem(&self, region: usize, code: &str, verifier: &str) -> Value {
        let fields = [("grant_type", "authorization_code"), ("code", code), ("code_verifier", verifier)];
        parse(&send(&self.cluster, region, form("/console/sso/token", &fields)).await)
    }

    async fn helper_login(&self) -> Value {
        self.redeem(0, &self.login_code().await, VERIFIER).await
    }

    async fn await_refusal(&self, login: &Login) -> String {
        wait::until("the credentials are refused", WAIT_TIMEOUT, || async {
            let response = self.get("/token", login).await;
            if response.status == 401 { Ok(response.text()) } else { Err(response.text()) }
        })
        .await
    }
}

async fn renew(cluster: &Cluster, credentials: &Value) -> Value {
    let fields = [("grant_type", "refresh_token"), ("refresh_token", text(credentials, "refresh_token"))];
    parse(&send(cluster, 0, form("/console/sso/token", &fields)).await)
}

#[track_caller]
fn assert_refused(page: &HttpResponse, reason: &str) {
    assert!(page.status == 403 && page.text().contains(reason), "{}: {}", page.status, page.text());
    assert!(!page.header("set-cookie").contains("session"));
}

#[tokio::test]
async fn first_login_creates_a_user_with_mapped_groups() {
    let setup = Setup::new(1, "").await;
    owner(&setup.cluster).run("role set @dev view").await;
    owner(&setup.cluster).run("role set @admins operate").await;
    let finished = setup.log_in(&[("next", "/console/repositories")]).await;
    assert_eq!(finished.header("location"), "/console/repositories");
    let user = whoami(&setup.cluster, 0, &cookie(&finished)).await;
    assert_eq!(
        json!([user["name"], user["kind"], user["groups"], user["role"]]),
        json!(["web-dev", "user", ["dev"], "view"])
    );
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn callback_counts_only_for_the_login_that_this_browser_started() {
    let setup = Setup::new(1, "").await;
    let ((callback, browser), (_, other_browser)) = (setup.begin(&[]).await, setup.begin(&[]).await);
    assert_refused(&setup.get(&callback, &other_browser).await, "another browser");
    assert_refused(
        &setup.get(&format!("{callback}&iss=https://id.example.com"), &browser).await,
        "another identity provider",
    );
    assert_eq!(setup.get(&callback, &browser).await.status, 303);
    assert_refused(&setup.get(&callback, &browser).await, "no longer accepts");
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn unacceptable_id_token_creates_no_user() {
    let setup = Setup::new(1, "").await;
    for (claims, reason) in [
        (json!({ "nonce": "other" }), "another login"),
        (json!({ "azp": "other" }), "another login"),
        (json!({ "aud": "other" }), "audience"),
        (json!({ "exp": 1 }), "expired"),
        (json!({ "groups": ["cn=eng"] }), "does not allow you"),
        (json!({ "preferred_username": "<b>" }), "&lt;b&gt;"),
    ] {
        setup.approve(claims);
        assert_refused(&setup.log_in(&[]).await, reason);
    }
    assert_eq!(owner(&setup.cluster).json("user list").await, Ok(vec![]));
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn existing_account_is_reached_only_through_a_link() {
    let setup = Setup::new(1, "").await;
    let robot = password("ci", &create_robot(&setup.cluster, "operate").await);
    let user = json!({ "password": "correct horse", "groups": ["web"] });
    assert!(send(&setup.cluster, 0, put("/api/v1/users/web-dev", &robot, &user)).await.status.is_success());
    assert_refused(&setup.log_in(&[]).await, "cluster-cli sso link");
    owner(&setup.cluster).run("sso link web-dev --issuer corp --subject 7").await;
    setup.approve(json!({ "preferred_username": "renamed" }));
    let user = whoami(&setup.cluster, 0, &cookie(&setup.log_in(&[]).await)).await;
    assert_eq!(json!([user["name"], user["groups"]]), json!(["web-dev", ["web", "dev"]]));
    assert_eq!(setup.get("/v2/", &password("web-dev", "correct horse")).await.status, 401);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn login_code_works_once_in_any_region_and_only_with_its_verifier() {
    let setup = Setup::new(2, "").await;
    let code = setup.login_code().await;
    assert_eq!(setup.redeem(0, &code, CHALLENGE).await["error"], "invalid_grant");
    let credentials = setup.redeem(1, &code, VERIFIER).await;
    assert_eq!(setup.get("/v2/", &secret(&credentials)).await.status, 200);
    assert_eq!(setup.redeem(0, &code, VERIFIER).await["error"], "invalid_grant");
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn without_quorum_only_users_who_lost_no_group_log_in() {
    let mut setup = Setup::new(2, "").await;
    setup.log_in(&[]).await;
    let (unchanged, demoted) = (setup.begin(&[]).await, setup.begin(&[]).await);
    setup.cluster.kill(1);
    let session = cookie(&setup.get(&unchanged.0, &unchanged.1).await);
    assert_eq!(whoami(&setup.cluster, 0, &session).await["name"], "web-dev");
    setup.approve(json!({ "groups": ["staff"] }));
    assert_eq!(setup.get(&demoted.0, &demoted.1).await.status, 503);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn renewal_applies_the_current_claims_to_all_sessions() {
    let setup = Setup::new(1, "").await;
    owner(&setup.cluster).run("grant @dev pull team").await;
    let first = setup.helper_login().await;
    let status = async || setup.get("/v2/team/app/tags/list", &secret(&first)).await.status;
    assert_eq!(status().await, 404);
    setup.approve(json!({ "groups": ["staff"] }));
    let second = renew(&setup.cluster, &first).await;
    assert_eq!(status().await, 403);
    setup.approve(json!({ "groups": [] }));
    assert_eq!(renew(&setup.cluster, &second).await["error"], "invalid_grant");
    assert_eq!(status().await, 401);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn secret_works_while_the_issuer_is_down() {
    let setup = Setup::new(1, "").await;
    let credentials = setup.helper_login().await;
    let Setup { cluster, issuer, .. } = setup;
    drop(issuer);
    assert_eq!(renew(&cluster, &credentials).await["error"], "temporarily_unavailable");
    assert_eq!(send(&cluster, 0, get("/token", &secret(&credentials))).await.status, 200);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn expired_login_names_the_command_and_can_be_renewed() {
    let setup = Setup::new(1, "--login-ttl 1s").await;
    let (session, credentials) = (cookie(&setup.log_in(&[]).await), setup.helper_login().await);
    let refusal = setup.await_refusal(&secret(&credentials)).await;
    assert!(refusal.contains("expired; run `docker-credential-longshore login http://127."), "{refusal}");
    assert_eq!(whoami(&setup.cluster, 0, &session).await["name"], Value::Null);
    assert_eq!(renew(&setup.cluster, &credentials).await["expires_in"], 1);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn revoked_login_leaves_nothing_that_works() {
    let setup = Setup::new(1, "").await;
    let first = setup.helper_login().await;
    let exchange = form("/console/login", &[("username", "web-dev"), ("password", text(&first, "secret"))]);
    assert_eq!(send(&setup.cluster, 0, exchange).await.status, 401, "a console session would outlive the secret");
    let second = renew(&setup.cluster, &first).await;
    send(&setup.cluster, 0, form("/console/sso/revoke", &[("token", text(&second, "refresh_token"))])).await;
    assert_eq!(setup.get("/v2/", &secret(&first)).await.status, 401);
    assert_eq!(renew(&setup.cluster, &second).await["error"], "invalid_grant");
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn disabled_user_loses_every_kind_of_access_at_once() {
    let setup = Setup::new(1, "").await;
    let session = cookie(&setup.log_in(&[]).await);
    let credentials = setup.helper_login().await;
    let helper = secret(&credentials);
    let robot = parse(&send(&setup.cluster, 0, put("/account/robots/ci", &helper, &json!({}))).await);
    let robot = password("web-dev+ci", text(&robot, "secret"));
    let token = parse(&setup.get("/token", &helper).await);
    let bearer = ("authorization", format!("Bearer {}", text(&token, "token")));
    let code = setup.login_code().await;
    for login in [&helper, &robot, &bearer] {
        assert_eq!(setup.get("/v2/", login).await.status, 200);
    }

    owner(&setup.cluster).run("user disable web-dev").await;
    for login in [&helper, &robot, &bearer] {
        assert_eq!(setup.get("/v2/", login).await.status, 401);
    }
    assert_eq!(whoami(&setup.cluster, 0, &session).await["name"], Value::Null);
    assert_eq!(renew(&setup.cluster, &credentials).await["error"], "invalid_grant");
    assert_eq!(setup.redeem(0, &code, VERIFIER).await["error"], "invalid_grant");
    assert_refused(&setup.log_in(&[]).await, "is disabled");

    owner(&setup.cluster).run("user enable web-dev").await;
    assert_eq!(setup.log_in(&[]).await.status, 303);
    for (login, status) in [(&helper, 401), (&bearer, 401), (&robot, 200)] {
        assert_eq!(setup.get("/v2/", login).await.status, status);
    }
    assert_eq!(whoami(&setup.cluster, 0, &session).await["name"], Value::Null);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn robot_lapses_while_its_owner_stays_away() {
    let setup = Setup::new(1, "--robot-grace 1s").await;
    let user = secret(&setup.helper_login().await);
    let robot = parse(&send(&setup.cluster, 0, put("/account/robots/ci", &user, &json!({}))).await);
    let robot = password("web-dev+ci", text(&robot, "secret"));
    setup.await_refusal(&robot).await;
    // The login below needs the client secret, the CA and the claim, which this keeps.
    owner(&setup.cluster).run("sso create corp --replace --clear robot-grace").await;
    setup.log_in(&[]).await;
    assert_eq!(setup.get("/token", &robot).await.status, 200);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn key_rotation_ends_logins_and_keeps_the_client_secret_sealed() {
    let setup = Setup::new(1, "").await;
    let credentials = setup.helper_login().await;
    owner(&setup.cluster).run("rotate-keys").await;
    setup.await_refusal(&secret(&credentials)).await;
    assert_eq!(setup.log_in(&[]).await.status, 303);
    for file in setup.cluster.regions[0].files("") {
        let content = std::fs::read(&file).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&content).contains(CLIENT_SECRET), "{}", file.display());
    }
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn client_secret_outlives_the_key_that_sealed_it() {
    // A node keeps its first cluster key, and this many later ones.
    const KEYS_KEPT: usize = 32;
    let setup = Setup::new(1, "").await;
    let robot = password("ci", &create_robot(&setup.cluster, "view").await);
    let rotate = async || {
        let token = parse(&setup.get("/token", &robot).await);
        let bearer = ("authorization", format!("Bearer {}", text(&token, "token")));
        owner(&setup.cluster).run("rotate-keys").await;
        wait::until("the keys are rotated", WAIT_TIMEOUT, || async {
            let status = setup.get("/v2/", &bearer).await.status;
            if status == 401 { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    };
    rotate().await;
    owner(&setup.cluster).run(&format!("{} --replace", setup.add)).await;
    for _ in 0..=KEYS_KEPT {
        rotate().await;
    }
    assert_eq!(setup.log_in(&[]).await.status, 303);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn operators_see_the_claims_of_a_refused_login() {
    let setup = Setup::new(1, "").await;
    setup.approve(json!({ "groups": ["guests"], "phone_number": "private" }));
    assert_refused(&setup.log_in(&[]).await, "does not allow you");
    let listed = wait::until("the login is recorded", WAIT_TIMEOUT, || async {
        let listed = owner(&setup.cluster).run("sso list").await;
        if listed.contains(r#"groups: ["guests"]"#) { Ok(listed) } else { Err(listed) }
    })
    .await;
    assert!(listed.contains("phone_number") && !listed.contains("private"), "{listed}");
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn issuer_without_a_logout_can_be_asked_for_another_account() {
    let setup = Setup::new(1, "").await;
    let press = async |button: &str| send(&setup.cluster, 0, form("/console/sso/start", &[(button, "corp")])).await;
    let page = press("logout").await.text();
    assert!(page.contains("own website") && page.contains("Use another account"), "{page}");
    assert!(forwarded_url(&press("switch").await).contains("prompt=login"));
    setup.cluster.finish().await;
}
