//! A client that has not logged in learns no account's name.

use http::Method;
use serde_json::{Value, json};
use tests::api::tenants::{self, add_gate};
use tests::client::HttpRequest;
use tests::image::Image;

use crate::fixture::Fixture;

const USER: &str = "secret-user";
const ROBOT: &str = "secret-robot";

fn get(path: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, path)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn public_repository_names_no_account_on_any_route() {
    let fixture = Fixture::start().await;
    let robot = fixture.add_robot(ROBOT).await;
    fixture.set_role(ROBOT, "operate").await;
    fixture.grant(ROBOT, "admin", "payments").await;
    tenants::add_tenant(&robot, &fixture.receiver, "payments").await;
    add_gate(&robot, "payments").await;
    let user = fixture.add_user(USER, "push", "payments").await;
    let image = Image::new(9, &[100]);
    user.0.push_image("payments/api", "v1", &image).await.unwrap();
    let reason = json!({ "reason": "urgent", "ttl_ms": 86_400_000 });
    robot.create(&format!("/gate-overrides/payments%2Fapi/{}", image.manifest.digest), reason).await;
    fixture.grant("*", "pull", "payments").await;

    let pages = [
        "/api/v1/repositories/payments%2Fapi/images/v1/gate?tag=gated-1",
        "/console/repositories",
        "/console/repository?name=payments/api",
        "/console/image?repository=payments/api&reference=v1",
        "/console/image?repository=payments/api&reference=old",
        "/console/tag/history?repository=payments/api&tag=v1",
    ];
    let operations = tenants::operations(&fixture.operator, "payments").await;
    let reads = operations.into_iter().map(|operation| operation.request).filter(|read| read.method == Method::GET);
    let mut revealing = Vec::new();
    for request in reads.chain(pages.map(get)) {
        let anonymous = fixture.anonymous().send(request.clone()).await;
        assert!(!anonymous.text().contains("secret-"), "{}: {}", request.path, anonymous.text());
        if anonymous.status == 200 && user.send(request.clone()).await.text().contains("secret-") {
            revealing.push(request.path);
        }
    }
    for part in ["v1/events", "/tags", "/history", "v1/trash", "/exceptions", "/gate", "/console/image"] {
        assert!(revealing.iter().any(|path| path.contains(part)), "an account sees no name at {part}: {revealing:?}");
    }
    let issued = fixture
        .anonymous()
        .expect(200, get("/token?scope=registry:catalog:*&scope=repository:payments/api:pull"))
        .await;
    let bearer = format!("Bearer {}", issued["token"].as_str().unwrap());
    let feed = fixture.anonymous().expect(200, get("/v2/_events").header("authorization", &bearer)).await.to_string();
    assert!(feed.contains("tag-moved") && !feed.contains("secret-"), "{feed}");
    assert!(user.expect(200, get("/v2/_events")).await.to_string().contains(USER));
    let history = fixture.anonymous().get("/repositories/payments%2Fapi/tags/v1/history").await;
    assert_eq!(json!([history["moves"][0]["actor"], history["moves"][0]["actor_type"]]), json!(["", "user"]));
    assert_ne!(history["moves"][0]["digest"], Value::Null);
    fixture.stop().await;
}
