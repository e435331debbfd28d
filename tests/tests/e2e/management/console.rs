//! The console's headers, cookies, escaping, actions and live updates, over HTTP. Browser tests are in tests/console.

mod actions;
mod fixture;
mod live;
mod routes;

use serde_json::json;
use tests::cluster::HttpTransport;
use tests::console::{between, encode};
use tests::image::{INDEX, Manifest};

use self::fixture::Site;

#[tokio::test]
async fn root_leads_to_a_console_that_serves_its_own_assets() {
    let site = Site::open().await;
    let visitor = site.anonymous();
    assert_eq!(visitor.get("/").await.header("location"), "/console");
    assert_eq!(visitor.get("/console/admin").await.header("location"), "/console/admin/policies");
    let page = visitor.get("/console").await.text();
    for (start, media_type) in [("stylesheet\" href=\"", "text/css"), ("<script src=\"", "text/javascript")] {
        let url = between(&page, start, "\"");
        let asset = visitor.get(url).await;
        assert!(asset.header("content-type").starts_with(media_type), "{url}");
        assert!(asset.header("cache-control").contains("immutable"));
        assert_eq!(visitor.get(&format!("{url}0")).await.header("cache-control"), "no-store", "another version");
    }
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn session_cookie_is_http_only_same_site_and_secure_over_tls() {
    for (transport, is_tls) in [(HttpTransport::Plain, false), (HttpTransport::Http2, true)] {
        let site = Site::with_login(transport).await;
        let user = site.user("web-dev").await;
        let attributes: Vec<&str> = user.set_cookie.split("; ").collect();
        assert!(attributes.contains(&"HttpOnly") && attributes.contains(&"SameSite=Lax"), "{attributes:?}");
        assert_eq!((attributes.contains(&"Secure"), attributes[0].starts_with("__Host-")), (is_tls, is_tls));
        assert_eq!(user.get("/console/account").await.status, 200);
        site.cluster.finish().await;
    }
}

#[tokio::test]
async fn markup_and_direction_marks_stay_text() {
    const TEXT: &str = "\"><marquee>\u{202e}";
    let site = Site::open().await;
    let child = site.push("web/app", "1", 1).await;
    let index = json!({
        "schemaVersion": 2,
        "mediaType": INDEX,
        "manifests": [{
            "mediaType": child.media_type,
            "digest": child.digest,
            "size": child.body.len(),
            "platform": {"os": TEXT, "architecture": "amd64"},
        }],
        "annotations": {TEXT: TEXT, "org.opencontainers.image.description": TEXT},
    });
    site.cluster.at(0).put_manifest("web/app", "2", &Manifest::new(INDEX, index.to_string().into())).await.unwrap();
    for url in [
        "/console/image?repository=web/app&reference=2",
        "/console/repository?name=web/app",
        &format!("/console/repositories?q={}", encode(TEXT)),
    ] {
        let visitor = site.anonymous();
        for html in [visitor.get(url).await.text(), visitor.watch(url).await.next_update().await] {
            assert!(html.contains("&quot;&gt;&lt;marquee&gt;") && html.contains("u{202e}"), "{url}: {html}");
            assert!(!html.contains("<marquee") && !html.contains('\u{202e}'), "{url}: {html}");
        }
    }
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn next_page_continues_a_filtered_list() {
    let site = Site::open().await;
    let (manifest, registry) = (site.push("web/app", "z", 1).await, site.cluster.at(0));
    let tags: Vec<String> = (0..=50).map(|number| format!("build-{number:02}")).collect();
    let pushes = tags.iter().map(|tag| registry.put_manifest("web/app", tag, &manifest));
    futures_util::future::try_join_all(pushes).await.unwrap();
    let first = site.anonymous().get("/console/repository?name=web/app&view=name&q=build").await.text();
    let second =
        site.anonymous().get(&between(&first, "rel=\"next\" href=\"", "\"").replace("&amp;", "&")).await.text();
    assert_eq!([&first, &second].map(|page| page.matches("reference=").count()), [50, 1]);
    assert!(second.contains("reference=build-50") && !second.contains("rel=\"next\""));
    site.cluster.finish().await;
}
