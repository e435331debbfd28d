//! Namespaces, accounts, and what the registry tells people who have no role.

use http::Method;
use serde_json::Value::Null;
use serde_json::json;
use tests::api::{Api, PASSWORD, json_of, request};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::WAIT_TIMEOUT;
use tests::console::form;
use tests::image::Image;
use tests::wait;

use crate::fixture::Fixture;

fn get(path: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, path)
}

fn cookie(response: &HttpResponse) -> String {
    response.header("set-cookie").split(';').next().unwrap_or_default().to_owned()
}

async fn log_in(fixture: &Fixture, name: &str, password: &str) -> HttpResponse {
    fixture.anonymous().send(form("/console/login", &[("username", name), ("password", password)])).await
}

/// Follows redirects as a browser does. Returns the last address and its response.
async fn browse(fixture: &Fixture, session: &str, path: &str) -> (String, HttpResponse) {
    let mut path = path.to_owned();
    for _ in 0..5 {
        let request = get(&path).header("accept", "text/html").header("cookie", session);
        let response = fixture.anonymous().send(request).await;
        if response.status != 303 {
            return (path, response);
        }
        response.header("location").clone_into(&mut path);
    }
    panic!("too many redirects, the last to {path}");
}

async fn push(fixture: &Fixture, repository: &str, tag: &str) {
    fixture.operator.0.push_image(repository, tag, &Image::new(1, &[10])).await.expect("a push");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_namespace_is_visible_only_to_its_admin() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "pull", "base").await;
    fixture.operator.call(200, "DELETE /grants/base/lead", Null).await;
    let outsider = fixture.add_user("outsider", "admin", "web").await;
    let hidden = outsider.call(403, "GET /namespaces/shop/eu", Null).await;
    let body = json!({ "namespace": "shop/eu", "admin": "lead", "quota": { "tags": 5 } });
    lead.call(403, "POST /namespaces", body.clone()).await;
    fixture.operator.call(200, "POST /namespaces?dry_run=true", body.clone()).await;
    assert_eq!(lead.get("/namespaces").await["items"], json!([]));
    fixture.operator.call(200, "POST /namespaces", body.clone()).await;
    fixture.operator.call(409, "POST /namespaces", body).await;
    push(&fixture, "shop/eu/api", "v1").await;

    let listed = json!([
        {
            "name": "shop/eu", "admins": ["lead"], "public": false, "state": "active", "created": true,
            "limited": false,
        },
    ]);
    assert_eq!(lead.get("/namespaces").await["items"], listed);
    let overview = lead.get("/namespaces/shop%2Feu").await;
    assert!(overview["repositories"] == 1 && overview["quotas"][0]["limit"] == 5, "{overview}");
    lead.call(403, "GET /namespaces/shop", Null).await;
    assert_eq!(outsider.call(403, "GET /namespaces/shop/eu", Null).await, hidden);
    assert!(!outsider.get("/namespaces").await.to_string().contains("shop"));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn password_change_needs_the_current_password_and_keeps_the_browser_logged_in() {
    const NEW: &str = "a newer password";
    let fixture = Fixture::start().await;
    let user = fixture.add_user("dev", "pull", "shop").await;
    let change = |current: &str| json!({ "current_password": current, "new_password": NEW });
    user.call(403, "POST /whoami/password", change("a wrong password")).await;
    fixture.operator.call(409, "POST /whoami/password", change(PASSWORD)).await;
    let old_session = cookie(&log_in(&fixture, "dev", PASSWORD).await);
    user.call(200, "POST /whoami/password", change(PASSWORD)).await;
    user.call(401, "GET /whoami", Null).await;
    assert!(browse(&fixture, &old_session, "/console/account").await.0.starts_with("/console/login"));

    let session = cookie(&log_in(&fixture, "dev", NEW).await);
    let fields = [("current_password", NEW), ("new_password", PASSWORD), ("repeated_password", PASSWORD)];
    let changed = fixture.anonymous().send(form("/console/account/password", &fields).header("cookie", session)).await;
    let (_, page) = browse(&fixture, &cookie(&changed), changed.header("location")).await;
    assert!(page.text().contains("Your password was changed"), "{}", page.text());
    assert_eq!(user.get("/whoami").await["name"], "dev");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_and_console_agree_on_password_changes() {
    let fixture = Fixture::start().await;
    let user = fixture.add_user("by-api", "pull", "shop").await;
    fixture.add_user("by-form", "pull", "shop").await;
    let session = cookie(&log_in(&fixture, "by-form", PASSWORD).await);
    let change = async |current: &str, new: &str| {
        let body = json!({ "current_password": current, "new_password": new });
        let fields = [("current_password", current), ("new_password", new), ("repeated_password", new)];
        let posted = form("/console/account/password", &fields).header("cookie", session.as_str());
        [user.send(request("POST /whoami/password", &body)).await, fixture.anonymous().send(posted).await]
    };
    let new = " spaces & ümlauts+% ";
    let too_long = "p".repeat(1025);
    for (current, new, reason) in [
        ("a wrong password", new, "current password"),
        (PASSWORD, "short", "at least 8"),
        (PASSWORD, too_long.as_str(), "at most 1024"),
    ] {
        let [api, console] = change(current, new).await;
        assert!(api.status.is_client_error() && api.status == console.status, "{}: {}", console.status, api.text());
        for text in [api.text(), console.text()] {
            assert!(text.contains(reason), "{text}");
        }
    }
    assert_eq!(change(PASSWORD, new).await.map(|response| response.status.as_u16()), [200, 303]);
    for name in ["by-api", "by-form"] {
        assert_eq!(fixture.login(name, new).get("/whoami").await["name"], name);
        fixture.login(name, PASSWORD).call(401, "GET /whoami", Null).await;
    }
    fixture.stop().await;
}

/// The answers of every endpoint that takes a secret.
async fn login_answers(fixture: &Fixture, name: &str, secret: &str) -> Vec<String> {
    let client = fixture.login(name, secret);
    let mut responses = vec![log_in(fixture, name, secret).await];
    for path in ["/token", "/v2/", "/api/v1/whoami"] {
        responses.push(client.send(get(path)).await);
    }
    assert!(responses.iter().all(|response| response.status == 401), "{name}");
    responses.iter().map(HttpResponse::text).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inactive_account_is_explained_only_to_its_correct_secret() {
    let fixture = Fixture::start().await;
    let user = fixture.add_user("dev", "pull", "shop").await;
    let owned = user.create("/robots/dev+ci", json!({})).await;
    let expiring = fixture.operator.create("/robots/brief", json!({ "ttl_ms": 1000 })).await;
    let secret = |created: &serde_json::Value| created["result"]["secret"].as_str().expect("a secret").to_owned();
    let session = cookie(&log_in(&fixture, "dev", PASSWORD).await);
    let token = json_of(&user.send(get("/token")).await)["token"].as_str().unwrap().to_owned();
    let bearer = Api(fixture.anonymous().0.with_authorization(format!("Bearer {token}")));
    assert_eq!(bearer.send(get("/v2/")).await.status, 200);

    fixture.operator.call(200, "PUT /users/dev", json!({ "disabled": true })).await;
    assert_eq!(fixture.operator.get("/users/dev").await["disabled"], true);
    assert_eq!(bearer.send(get("/v2/")).await.status, 401);
    let brief = fixture.login("brief", &secret(&expiring));
    let has_expired = async || (brief.send(get("/v2/")).await.status == 401).then_some(()).ok_or(String::new());
    wait::until("the robot to expire", WAIT_TIMEOUT, has_expired).await;
    for (name, secret, cause) in [
        ("dev", PASSWORD.to_owned(), "is disabled"),
        ("dev+ci", secret(&owned), "is inactive"),
        ("brief", secret(&expiring), "can renew it"),
    ] {
        for answer in login_answers(&fixture, name, &secret).await {
            assert!(answer.contains(cause), "{name}: {answer}");
        }
        for answer in login_answers(&fixture, name, "a wrong secret").await {
            assert!(!answer.contains(cause), "{name}: {answer}");
        }
    }

    fixture.operator.call(200, "PUT /users/dev", json!({ "disabled": false })).await;
    assert_eq!(user.get("/whoami").await["may_pull"], json!(["shop"]));
    assert!(browse(&fixture, &session, "/console/account").await.0.starts_with("/console/login"));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_names_the_account_and_what_it_lacks() {
    let fixture = Fixture::start().await;
    let user = fixture.add_user("dev", "pull", "shop").await;
    fixture.operator.create("/grants/shop%2Fapi/dev", json!({ "permissions": ["push"], "tags": ["v*"] })).await;
    push(&fixture, "shop/api", "v1").await;
    let manifest = Image::new(1, &[10]).manifest;
    let put = HttpRequest::new(Method::PUT, "/v2/shop/api/manifests/latest")
        .header("content-type", manifest.media_type)
        .payload(Payload::Literal(manifest.body));
    for (request, expected) in [
        (HttpRequest::new(Method::POST, "/v2/shop/web/blobs/uploads/"), "`dev` does not have permission to push in"),
        (HttpRequest::new(Method::DELETE, "/v2/shop/api/manifests/v1"), "`dev` does not have permission to delete in"),
        (put, "`dev` may push only tags that match `v*`"),
    ] {
        let error = user.expect(403, request).await;
        assert!(error["errors"][0]["message"].to_string().contains(expected), "{error}");
    }

    let missing = user.call(404, "GET /repositories/shop%2Fapi/images/v2", Null).await;
    let preview = user.call(200, "PUT /robots/dev+ci?dry_run=true", json!({})).await;
    assert!(!format!("{missing}{preview}").contains("cluster-cli"), "{missing} {preview}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browser_is_led_to_the_page_or_through_the_login() {
    let fixture = Fixture::start().await;
    fixture.add_user("dev", "pull", "shop").await;
    fixture.grant("*", "pull", "public").await;
    for repository in ["shop/api", "public/base", "secret/api"] {
        push(&fixture, repository, "v1").await;
    }
    let session = cookie(&log_in(&fixture, "dev", PASSWORD).await);
    for (path, page, status) in [
        ("/", "/console/repositories", 200),
        ("/shop", "/console/repositories?prefix=shop", 200),
        ("/shop/api", "/console/repository?name=shop/api", 200),
        ("/shop/api:v1", "/console/image?repository=shop/api&reference=v1", 200),
        ("/secret/api", "/console/repository?name=secret/api", 404),
        ("/secret", "/console/repository?name=secret", 404),
        ("/missing", "/console/repository?name=missing", 404),
    ] {
        let (reached, response) = browse(&fixture, &session, path).await;
        assert_eq!((reached.as_str(), response.status.as_u16()), (page, status), "{path}");
    }
    for path in ["/shop", "/shop/api", "/shop/api:v1", "/missing", "/console/repositories?prefix=shop"] {
        let (reached, _) = browse(&fixture, "", path).await;
        assert!(reached.starts_with("/console/login?next=/console/"), "{path}: {reached}");
    }
    assert_eq!(browse(&fixture, "", "/public/base:v1").await.1.status, 200);
    assert_eq!(fixture.anonymous().send(get("/public/base")).await.code(), "UNSUPPORTED");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_with_an_ambiguous_path_is_refused() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    push(&fixture, "shop", "base").await;
    api.call(200, "DELETE /repositories/shop/images/base?dry_run=true", Null).await;
    for repository in ["shop/images/base", "shop/tags/base"] {
        push(&fixture, repository, "v1").await;
        api.call(409, &format!("DELETE /repositories/{repository}"), Null).await;
    }
    api.call(200, "DELETE /repositories/shop%2Fimages%2Fbase", Null).await;
    api.call(200, "DELETE /repositories/%73hop/tags/base", Null).await;
    assert_eq!(api.0.tags("shop/tags/base").await.unwrap(), ["v1"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_input_gets_a_short_answer() {
    let fixture = Fixture::start().await;
    let user = fixture.add_user("dev", "admin", "shop").await;
    let long = "a".repeat(60_000);
    let account =
        |body: String| HttpRequest::new(Method::PUT, "/account/grants").payload(Payload::Literal(body.into()));
    for request in [
        account(json!({ long.as_str(): 1 }).to_string()),
        account(json!({ "to": "dev", "below": "shop", "rights": long }).to_string()),
        request("PUT /robots/dev+ci", &json!({ long.as_str(): 1 })),
        request(&format!("GET /robots?q={}", &long[..10_000]), &Null),
        form("/console/login", &[("username", long.as_str()), ("password", "x")]),
        form("/console/grant/new", &[("grantee", long.as_str()), ("prefix", "shop")]),
    ] {
        let response = user.send(request).await;
        assert!(response.status == 400 && !response.text().contains(&long[..2000]), "{:.500}", response.text());
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_secret_or_password_replaces_the_old_one() {
    let fixture = Fixture::start().await;
    let (api, robot) = (&fixture.operator, fixture.add_robot("ci").await);
    let renewed = api.call(200, "POST /robots/ci/renew", Null).await;
    api.create("/users/dev", json!({ "password": PASSWORD })).await;
    api.call(200, "PUT /users/dev", json!({ "password": "another password" })).await;
    for (old, name, secret) in [
        (robot, "ci", renewed["result"]["secret"].as_str().unwrap()),
        (fixture.login("dev", PASSWORD), "dev", "another password"),
    ] {
        old.call(401, "GET /whoami", Null).await;
        assert_eq!(fixture.login(name, secret).get("/whoami").await["name"], name);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_and_their_robots_share_one_rate_limit() {
    let fixture = Fixture::start().await;
    push(&fixture, "app", "v1").await;
    fixture.grant("*", "pull", "app").await;
    let user = fixture.add_user("dev", "pull", "shop").await;
    let robot = fixture.add_robot("dev+deploy").await;
    fixture.operator.create("/limits/dev", json!({ "requests_per_hour": 1, "burst": 1 })).await;

    user.0.manifest("app", "v1").await.expect("the first request");
    assert_eq!(robot.send(get("/v2/app/manifests/v1")).await.status, 429);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespaces_are_listed_for_those_who_may_pull_or_push_there() {
    let fixture = Fixture::start().await;
    fixture.add_user("lead", "pull", "base").await;
    for name in ["docs", "pay", "shop", "web"] {
        fixture.operator.call(200, "POST /namespaces", json!({ "namespace": name, "admin": "lead" })).await;
    }
    let dev = fixture.add_user("dev", "push", "pay").await;
    fixture.grant("dev", "pull", "shop/api").await;
    let limited = |name: &str| {
        let admins: [&str; 0] = [];
        json!({ "name": name, "admins": admins, "public": false, "state": "active", "created": false, "limited": true })
    };
    assert_eq!(dev.get("/namespaces").await["items"], json!([limited("pay"), limited("shop")]));
    fixture.grant("dev", "push", "tools/ci").await;
    assert_eq!(dev.get("/namespaces").await["items"], json!([limited("pay"), limited("shop"), limited("tools")]));
    dev.call(403, "GET /namespaces/pay", Null).await;
    let page = fixture.browser("dev").open("namespaces").await;
    assert!(page.contains("/console/repositories?prefix=pay") && !page.contains("namespace-web"), "{page}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_with_images_is_listed_as_a_namespace_without_being_created() {
    let fixture = Fixture::start().await;
    fixture.add_user("lead", "admin", "org/eu").await;
    for name in ["alpine", "app", "app-x/api", "app/api", "app/web", "app0/api", "org/eu/api"] {
        push(&fixture, name, "v1").await;
    }
    let names = async |caller: &Api| {
        let listed = caller.get("/namespaces").await;
        Vec::from_iter(listed["items"].as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap().to_owned()))
    };
    assert_eq!(names(&fixture.operator).await, ["app", "app-x", "app0", "org/eu"]);
    assert_eq!(fixture.operator.get("/namespaces/app").await["state"], "active");
    assert_eq!(names(&fixture.add_user("dev", "pull", "app/api").await).await, ["app"]);
    push(&fixture, "org/us/api", "v1").await;
    assert_eq!(names(&fixture.operator).await, ["app", "app-x", "app0", "org", "org/eu"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn robot_is_disabled_by_its_team_and_stays_so_if_an_operator_says_so() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "pay").await;
    let created = lead.create("/robots/pay%2Fci", json!({ "permissions": ["push"] })).await;
    let robot = fixture.login("pay/ci", created["result"]["secret"].as_str().unwrap());
    let switch = async |caller: &Api, status, disabled: bool| {
        caller.call(status, "PUT /robots/pay%2Fci", json!({ "disabled": disabled })).await
    };
    switch(&lead, 200, true).await;
    assert!(robot.call(401, "GET /whoami", Null).await.to_string().contains("the robot `pay/ci` is disabled"));
    assert_eq!(lead.get("/robots/pay%2Fci").await["disabled"], true);
    assert_eq!(switch(&lead, 200, false).await["warnings"], json!([]), "a disabled robot has not expired");
    assert_eq!(robot.get("/whoami").await["name"], "pay/ci");

    switch(&lead, 200, true).await;
    assert_eq!(switch(&fixture.operator, 200, true).await["changed"], true);
    switch(&lead, 403, false).await;
    switch(&fixture.operator, 200, false).await;
    assert_eq!(robot.get("/whoami").await["name"], "pay/ci");
    lead.call(409, "PUT /robots/pay%2Ftypo", json!({ "disabled": true })).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_by_a_team_says_that_the_operators_setting_stays() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_tenant("pay").await;
    tests::api::tenants::add_gate(&fixture.operator, "pay").await;
    for setting in ["gate", "policy"] {
        // The second request finds only the operators' setting.
        for status in [200, 404] {
            let answer = lead.call(status, &format!("DELETE /namespaces/pay/{setting}"), Null).await.to_string();
            assert!(answer.contains(&format!("the operators' {setting} for `pay` stays")), "{answer}");
        }
    }
    fixture.stop().await;
}
