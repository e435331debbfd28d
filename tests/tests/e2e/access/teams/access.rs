//! A namespace's members, team groups and team robots, and what a grant says about its effects.

use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::{Api, PASSWORD, json_of, request};
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::console::{Visitor, code_after};
use tests::image::Image;
use tests::issuer::Issuer;
use tests::wait;

use crate::management::management_api::fixture::Fixture;

async fn add_user(fixture: &Fixture, name: &str) -> Api {
    fixture.operator.create(&format!("/users/{name}"), json!({ "password": PASSWORD })).await;
    fixture.login(name, PASSWORD)
}

/// Creates the user `lead`, who is the only admin of `payments`.
async fn add_lead(fixture: &Fixture) -> Api {
    let lead = add_user(fixture, "lead").await;
    fixture.cli.run("grant lead admin payments").await;
    lead
}

/// One field of every item in a listing.
async fn column(api: &Api, path: &str, field: &str) -> Value {
    let page = api.get(path).await;
    page["items"].as_array().expect("items").iter().map(|item| item[field].clone()).collect()
}

fn warns(change: &Value, text: &str) -> bool {
    change["warnings"].to_string().contains(text)
}

fn pull() -> Value {
    json!({ "permissions": ["pull"] })
}

#[tokio::test]
async fn lead_manages_robots_and_groups_that_stay_in_the_namespace() {
    let fixture = Fixture::start(1).await;
    let lead = add_lead(&fixture).await;
    let dev = add_user(&fixture, "dev").await;
    fixture.operator.create("/robots/web%2Fci", json!({})).await;

    let created = lead.create("/robots/payments%2Fci", json!({ "permissions": ["push"] })).await;
    let secret = created["result"]["secret"].as_str().unwrap();
    let host = fixture.cluster.regions[0].http;
    let login = format!("echo {secret} | docker login {host} --username payments/ci --password-stdin");
    assert_eq!(created["result"]["docker_login"], login);
    assert!(created["result"]["pull_secret"].as_str().unwrap().contains("name: payments-ci-pull-secret"));
    let robot = fixture.login("payments/ci", secret);
    robot.0.push_image("payments/api", "v1", &Image::new(1, &[10])).await.unwrap();
    assert_eq!(robot.get("/whoami").await["may_pull"], json!(["payments"]));

    lead.create("/groups/payments%2Fdevs", json!({ "members": ["dev"] })).await;
    lead.create("/grants/payments/@payments%2Fdevs", pull()).await;
    assert_eq!(dev.get("/whoami").await["may_pull"], json!(["payments"]));
    fixture.cli.run("group add payments/devs payments/ci").await;
    assert_eq!(column(&lead, "/namespaces/payments/groups", "members").await, json!([["dev", "payments/ci"]]));
    assert!(fixture.cli.run("access explain dev payments/api").await.contains("@payments/devs"));

    for (status, line, body) in [
        (403, "PUT /robots/web%2Fci", json!({})),
        (403, "POST /robots/web%2Fci/renew", Null),
        (404, "GET /robots/web%2Fci", Null),
        (403, "PUT /robots/payments%2Fci", json!({ "groups": ["operators"] })),
        (403, "PUT /robots/payments%2Fnew", json!({ "permissions": ["pull"], "prefix": "web" })),
        (403, "PUT /groups/web%2Fdevs", json!({ "members": ["lead"] })),
        (409, "PUT /groups/payments%2Fdevs", json!({ "members": ["web/ci"] })),
        (403, "GET /namespaces/web/robots", Null),
        (403, "GET /namespaces/web/members", Null),
    ] {
        lead.call(status, line, body).await;
    }
    assert_eq!(column(&lead, "/robots", "name").await, json!(["payments/ci"]));
    lead.call(403, "PUT /grants/web/payments%2Fci", pull()).await;
    dev.call(403, "DELETE /robots/payments%2Fci", Null).await;

    let renewed = lead.call(200, "POST /robots/payments%2Fci/renew", Null).await;
    robot.call(401, "GET /whoami", Null).await;
    let removal = fixture.operator.call(200, "DELETE /users/lead", Null).await;
    assert!(warns(&removal, "last admin of `payments`"), "{removal}");
    let robot = fixture.login("payments/ci", renewed["result"]["secret"].as_str().unwrap());
    assert_eq!(robot.get("/whoami").await["may_pull"], json!(["payments"]), "the robot outlives its creator");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn team_ci_identity_needs_an_approved_issuer() {
    let folder = tempfile::tempdir().unwrap();
    let (issuer, ca) = Issuer::start(folder.path()).await;
    let settings = vec![("http.issuer_ca_file", format!("{:?}", ca.display().to_string()))];
    let options = Options { login: true, settings, ..Options::default() };
    let (cluster, cli, receiver) = crate::observability::webhooks::start(1, options).await;
    cli.run("role set tests operate").await;
    let fixture = Fixture { operator: Api(cluster.at(0)), cluster, cli, receiver };
    let lead = add_lead(&fixture).await;
    let federation = json!({ "issuer": issuer.url, "audience": "registry", "claims": { "repository": "example/app" } });
    let robot = json!({ "federation": federation, "permissions": ["push"] });
    let approval = json!({ "url": issuer.url, "prefix": "payments" });
    let job = fixture.login("payments/ci", &issuer.sign(&issuer.claims("registry"), "one"));

    fixture.cli.run(&format!("robot issuer approve {} web", issuer.url)).await;
    lead.call(403, "POST /ci-issuers/approve", approval.clone()).await;
    lead.call(409, "PUT /robots/payments%2Fci", robot.clone()).await;
    job.call(401, "GET /whoami", Null).await;
    assert_eq!(issuer.jwks_requests(), 0);

    fixture.operator.call(200, "POST /ci-issuers/approve", approval.clone()).await;
    assert_eq!(column(&lead, "/namespaces/payments/issuers", "prefix").await, json!(["payments"]));
    let result = lead.create("/robots/payments%2Fci", robot).await["result"].take();
    assert!(result["secret"].is_null() && result["audience"] == "registry", "{result}");
    assert!(result["docker_login"].as_str().unwrap().starts_with("echo \"$ID_TOKEN\" | docker login"));
    assert_eq!(job.get("/whoami").await["may_pull"], json!(["payments"]));

    let withdrawal = fixture.operator.call(200, "POST /ci-issuers/withdraw", approval).await;
    assert!(warns(&withdrawal, "payments/ci"), "{withdrawal}");
    job.call(401, "GET /whoami", Null).await;
    assert_eq!(lead.get("/robots/payments%2Fci").await["issuer_withdrawn"], true);
    let (code, errors) = fixture.cli.exit_code_and_errors("access explain payments/ci payments/api push").await;
    assert!(code == Some(1) && errors.contains("identity provider not approved"), "{errors}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn members_are_listed_as_their_grants_take_effect() {
    let fixture = Fixture::start(1).await;
    let lead = add_lead(&fixture).await;
    let outsider = add_user(&fixture, "eve").await;
    outsider.create("/robots/eve+ci", json!({})).await;
    for prefix in ["_", "payments", "payments%2Fapi"] {
        outsider.create(&format!("/grants/{prefix}/eve+ci"), json!({ "permissions": ["admin"] })).await;
    }
    let members = "/namespaces/payments/members";
    assert_eq!(column(&lead, members, "grantee").await, json!(["tests", "lead"]));
    assert_eq!(column(&lead, members, "inherited").await, json!([true, false]));
    assert_eq!(column(&lead, "/grants", "grantee").await, json!(["lead"]));
    lead.call(404, "GET /grants/payments/eve+ci", Null).await;

    lead.create("/grants/payments/eve", pull()).await;
    assert_eq!(lead.get("/grants/payments/eve+ci").await["permissions"], json!(["pull"]));

    let mistyped = lead.create("/grants/payments/evee", pull()).await;
    assert!(warns(&mistyped, "unclaimed"), "{mistyped}");
    assert_eq!(column(&lead, &format!("{members}?q=evee"), "unclaimed").await, json!([true]));
    assert!(fixture.cli.run("access show").await.contains("evee (unclaimed)"));

    let leaving = "DELETE /grants/payments/lead?dry_run=true";
    assert!(warns(&lead.call(200, leaving, Null).await, "last admin"));
    lead.call(200, "PUT /grants/payments/eve", json!({ "permissions": ["admin"] })).await;
    assert!(!warns(&lead.call(200, leaving, Null).await, "last admin"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn anonymous_grant_counts_the_repositories_that_it_opens() {
    let fixture = Fixture::start(1).await;
    let lead = add_lead(&fixture).await;
    for repository in ["payments", "payments-eu/api", "payments/api", "payments/docs", "web/app"] {
        fixture.operator.0.push_image(repository, "v1", &Image::new(1, &[10])).await.unwrap();
    }
    let opened = lead.create("/grants/payments%2Fdocs/*", pull()).await;
    assert!(warns(&opened, "1 repository becomes readable without a login"), "{opened}");
    for grantee in ["*", "net:0.0.0.0%2F0", "net:10.0.0.0%2F8"] {
        let plan = lead.call(200, &format!("PUT /grants/payments/{grantee}?dry_run=true"), pull()).await;
        assert!(warns(&plan, "2 repositories become readable without a login"), "{plan}");
    }
    assert_eq!(column(&lead, "/repositories", "public").await, json!([false, false, true]));

    let browser = Visitor::new(&fixture.cluster, &format!("lead:{PASSWORD}"));
    let preview = browser.preview("grant/new?prefix=payments", "grantee=*").await;
    assert!(preview.contains("2 repositories become readable") && preview.contains("name=\"_confirm\""), "{preview}");
    browser.confirm(&preview, "payments").await;
    assert!(browser.open("namespace/members?name=payments").await.contains(">Public<"));

    let (_, errors) = fixture.cli.exit_code_and_errors("access open --yes").await;
    assert!(errors.contains("2 repositories become readable without a login"), "{errors}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn lead_creates_a_group_and_a_robot_in_the_console() {
    let fixture = Fixture::start(1).await;
    let lead = add_lead(&fixture).await;
    let browser = Visitor::new(&fixture.cluster, &format!("lead:{PASSWORD}"));
    let preview = browser.preview("robot/new?namespace=payments", "name=ci&permissions=push").await;
    let result = browser.confirm(&preview, "").await;
    assert!(code_after(&result, "imagePullSecrets</code>").contains("kubernetes.io/dockerconfigjson"));
    let robot = fixture.login("payments/ci", &code_after(&result, "id=\"secret\""));
    assert_eq!(robot.get("/whoami").await["may_pull"], json!(["payments"]));

    let preview = browser.preview("admin/group/new?namespace=payments", "name=devs&members=lead payments/ci").await;
    browser.confirm(&preview, "").await;
    assert_eq!(lead.get("/groups/payments%2Fdevs").await["members"], json!(["lead", "payments/ci"]));
    assert!(browser.open("namespace/members?name=payments").await.contains("@payments/devs"));
    assert!(browser.open("namespace/robots?name=payments").await.contains("Groups: payments/devs"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn team_robot_pulls_what_another_team_shares() {
    let fixture = Fixture::start(1).await;
    let lead = add_lead(&fixture).await;
    let maintainer = add_user(&fixture, "maintainer").await;
    fixture.cli.run("grant maintainer admin base").await;
    maintainer.0.push_image("base/os", "v1", &Image::new(1, &[10])).await.unwrap();
    let created = lead.create("/robots/payments%2Fci", json!({})).await;
    let robot = fixture.login("payments/ci", created["result"]["secret"].as_str().unwrap());
    let granted = maintainer.create("/grants/base/payments%2Fci", pull()).await;
    assert!(warns(&granted, "admins of `payments`"), "{granted}");
    robot.get("/repositories/base%2Fos/tags").await;
    assert!(fixture.cli.run("access explain payments/ci base/os").await.contains("GRANTEE"));
    assert_eq!(lead.get("/grants/base/payments%2Fci").await["editable"], false);
    fixture.cli.run("revoke payments/ci base").await;
    robot.call(404, "GET /repositories/base%2Fos/tags", Null).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn previous_secret_works_only_during_the_overlap() {
    let fixture = Fixture::start(1).await;
    let first = fixture.add_robot("ci").await;
    let renew = async |flags: &str| {
        let renewed = fixture.cli.json(&format!("robot renew ci {flags}")).await.unwrap();
        fixture.login("ci", renewed[0]["secret"].as_str().unwrap())
    };
    let second = renew("--overlap 1h").await;
    first.get("/whoami").await;
    second.get("/whoami").await;
    let robot = fixture.operator.get("/robots/ci").await;
    assert!(robot["last_used_ms"].is_u64() && robot["previous_secret"]["last_used_ms"].is_u64(), "{robot}");
    assert!(fixture.cli.run("robot list").await.contains("previous secret"));
    fixture.add_robot("deploy").await;
    let (_, notes) = fixture.cli.exit_code_and_errors("robot renew deploy --overlap 1h").await;
    assert!(notes.contains("the previous secret expires in") && !notes.contains("is extended"), "{notes}");

    let third = renew("--ttl 1d").await;
    first.call(401, "GET /whoami", Null).await;
    second.call(401, "GET /whoami", Null).await;
    renew("--overlap 1s").await;
    wait::until("the overlap ends", WAIT_TIMEOUT, || async {
        let robot = fixture.operator.get("/robots/ci").await;
        if robot["previous_secret"].is_null() { Ok(()) } else { Err(robot.to_string()) }
    })
    .await;
    third.call(401, "GET /whoami", Null).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn last_use_reaches_the_other_regions() {
    let fixture = Fixture::start(2).await;
    fixture.add_robot("ci").await.get("/whoami").await;
    let elsewhere = Api(fixture.cluster.at(1));
    wait::until("the login is reported", WAIT_TIMEOUT + std::time::Duration::from_secs(30), || async {
        let robot = json_of(&elsewhere.send(request("GET /robots/ci", &Null)).await);
        if robot["last_used_ms"].is_u64() { Ok(()) } else { Err(robot.to_string()) }
    })
    .await;
}
