//! The API and the console accept the start of a digest, unless it is ambiguous.

use std::collections::HashMap;

use serde_json::Value::Null;
use serde_json::json;
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

/// Two manifests whose digests have the same first 8 digits.
fn similar_manifests() -> [Manifest; 2] {
    let mut seen = HashMap::new();
    for number in 0..1_000_000 {
        let manifest = Manifest::padded_index(number, 16);
        if let Some(earlier) = seen.insert(manifest.digest[..15].to_owned(), number) {
            return [Manifest::padded_index(earlier, 16), manifest];
        }
    }
    unreachable!("32 bits collide after about 80,000 attempts")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_digest_names_a_stored_trashed_or_blocked_image() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let image = Image::new(1, &[100]);
    api.0.push_image("team/app", "v1", &image).await.unwrap();
    let digest = &image.manifest.digest;
    let short = &digest[..19];
    for reference in [short.to_owned(), format!("{}%E2%80%A6", &digest[..16])] {
        assert_eq!(api.get(&format!("/repositories/team%2Fapp/images/{reference}")).await["image"]["digest"], *digest);
    }
    fixture.add_user("alice", "pull", "team").await;
    let page = fixture.browser("alice").open(&format!("image?repository=team/app&reference={short}")).await;
    assert!(page.contains(digest), "{page}");
    api.call(400, &format!("GET /repositories/team%2Fapp/images/{}", &digest[..14]), Null).await;
    api.call(404, &format!("GET /repositories/team%2Fother/images/{short}"), Null).await;

    api.call(200, &format!("DELETE /repositories/team%2Fapp/images/{short}"), Null).await;
    api.call(200, "POST /trash/team%2Fapp/restore", json!({ "reference": short })).await;
    assert_eq!(api.0.tags("team/app").await.unwrap(), ["v1"]);

    let layer = image.blobs[1].digest();
    let unknown = format!("sha256:{}", "1".repeat(64));
    for (name, expected) in [(short, digest), (&layer[..19], &layer), (&unknown, &unknown)] {
        let blocked = api.call(200, "POST /blocks", json!({ "image": name, "reason": "test" })).await;
        assert_eq!(blocked["result"]["digest"], *expected);
        api.call(200, &format!("DELETE /blocks/{}", &expected[..19]), Null).await;
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambiguous_short_digest_changes_nothing_and_reveals_no_hidden_image() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let [own, other] = similar_manifests();
    let short = &own.digest[..15];
    let admin = fixture.add_user("alice", "admin", "team").await;
    api.0.put_manifest("team/app", "own", &own).await.unwrap();
    api.0.put_manifest("hidden/app", "other", &other).await.unwrap();

    let refusal = api.call(409, "POST /blocks", json!({ "image": short, "reason": "test" })).await;
    assert!([&own, &other].iter().all(|it| refusal["hint"].as_str().unwrap().contains(&it.digest)), "{refusal}");
    assert_eq!(api.get("/blocks").await["items"], json!([]));
    admin.get(&format!("/pulls?image={short}")).await;
    let hidden = admin.call(404, &format!("GET /repositories/hidden%2Fapp/images/{short}"), Null).await;
    assert!(!hidden.to_string().contains(&other.digest), "{hidden}");

    // The trash counts too, because the same text could be meant for either image.
    api.0.put_manifest("team/app", "other", &other).await.unwrap();
    api.call(200, "DELETE /repositories/team%2Fapp/images/other", Null).await;
    admin.call(409, &format!("DELETE /repositories/team%2Fapp/images/{short}"), Null).await;
    assert_eq!(api.0.tags("team/app").await.unwrap(), ["own"]);
    admin.call(200, &format!("DELETE /repositories/team%2Fapp/images/{}", &own.digest[..19]), Null).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_for_a_digest_lists_the_image_before_its_signature() {
    let fixture = Fixture::open().await;
    let api = fixture.anonymous();
    let image = Image::new(1, &[100]);
    let hex = &image.manifest.digest[7..];
    api.0.push_image("app", "v1", &image).await.unwrap();
    api.0.push_image("app", &format!("sha256-{hex}.sig"), &Image::new(2, &[100])).await.unwrap();
    for text in [&hex[..12], hex] {
        let first = api.get(&format!("/search?q={text}&limit=1")).await;
        assert_eq!([&first["items"][0]["kind"], &first["items"][0]["digest"]], ["manifest", &image.manifest.digest]);
        let second = api.get(&format!("/search?q={text}&after={}", first["next"].as_str().unwrap())).await;
        assert_eq!(second["items"][0]["kind"], "tag");
    }
    fixture.stop().await;
}
