//! Tag lists and the catalog, with pagination.

use http::Method;
use tests::client::{HttpRequest, HttpResponse};

use crate::harness::{ALGORITHMS, ResponseAssertions, TestEnv, cases, names};

/// The path in the `Link` header, if there is a next page.
fn next_page(response: &HttpResponse) -> Option<String> {
    let links: Vec<_> = response.headers.get_all("link").iter().collect();
    assert!(links.len() <= 1, "one Link at most: {links:?}");
    let link = links.first()?.to_str().expect("a Link is text");
    let path = link.strip_prefix('<').and_then(|rest| rest.strip_suffix(">; rel=\"next\"")).expect("a next Link");
    assert!(path.starts_with("/v2/"), "a Link holds a path only: {path}");
    Some(path.to_owned())
}

/// Follows the pagination links and returns the names from all pages.
async fn list_all(env: &TestEnv, path: String, key: &str, page_size: usize) -> Vec<String> {
    let (mut found, mut path) = (Vec::new(), Some(path));
    while let Some(page) = path {
        let response = env.get(page).await.is(200);
        let page = names(&response, key);
        assert!(page.len() <= page_size, "{page:?}");
        found.extend(page);
        path = next_page(&response);
        assert!(found.len() < 100_000, "pagination does not terminate");
    }
    found
}

async fn repository_with_tags(env: &TestEnv, tags: &[&str]) -> String {
    let repository = env.repository();
    let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
    for tag in tags {
        env.tag(&repository, tag, &manifest_data).await;
    }
    repository
}

/// In byte order: upper case, then `_`, then lower case.
const TAGS: [&str; 7] = ["0.1", "A", "Z", "_x", "a", "b.1", "b_1"];

cases! {
    async fn tag_list_of_unknown_repository_is_404(env) {
        env.get(format!("/v2/{}/tags/list", env.repository())).await.refused(404, "NAME_UNKNOWN");
        env.head(format!("/v2/{}/tags/list", env.repository())).await.is(404);
    }

    async fn tag_list_contains_every_tag(env) {
        let repository = repository_with_tags(&env, &TAGS).await;
        let response = env.get(format!("/v2/{repository}/tags/list")).await.is(200).has("content-type", "application/json");
        assert_eq!(names(&response, "tags"), TAGS);
        let body: serde_json::Value = serde_json::from_slice(&response.body).expect("JSON");
        assert_eq!(body["name"], repository);
    }

    async fn last_without_n_returns_remaining_tags(env) {
        let repository = repository_with_tags(&env, &TAGS).await;
        let response = env.get(format!("/v2/{repository}/tags/list?last=Z")).await.is(200);
        assert_eq!(names(&response, "tags"), TAGS[3..]);
        let response = env.get(format!("/v2/{repository}/tags/list?last=b_1")).await.is(200);
        assert!(names(&response, "tags").is_empty());
    }

    async fn tag_pages_cover_list_in_byte_order(env) {
        let mixed = ["b.1", "a", "_x", "Z", "b_1", "A", "0.1"];
        let repository = repository_with_tags(&env, &mixed).await;
        let first = env.get(format!("/v2/{repository}/tags/list?n=2")).await.is(200);
        assert_eq!(names(&first, "tags"), TAGS[..2]);
        assert!(next_page(&first).is_some());
        assert_eq!(list_all(&env, format!("/v2/{repository}/tags/list?n=2"), "tags", 2).await, TAGS);
        // The page with the last tag has no `Link` header.
        let full_list = env.get(format!("/v2/{repository}/tags/list?n=7")).await.is(200);
        assert_eq!((names(&full_list, "tags").len(), next_page(&full_list)), (7, None));
    }

    async fn catalog_is_paginated(env) {
        let mut created = Vec::new();
        for _ in 0..5 {
            let repository = env.repository();
            env.push(&repository, b"{}", ALGORITHMS[0]).await;
            created.push(repository);
        }
        created.sort();
        // Other cases create repositories concurrently, so start at this case's prefix.
        let first = format!("/v2/_catalog?n=2&last={}", created[0].trim_end_matches('0'));
        let (mut found, mut path) = (Vec::new(), Some(first));
        while let Some(page) = path.filter(|_| found.len() < created.len()) {
            let response = env.get(page).await.is(200).has("content-type", "application/json");
            let page = names(&response, "repositories");
            assert!(page.len() <= 2, "{page:?}");
            found.extend(page);
            path = next_page(&response);
        }
        found.truncate(created.len());
        assert_eq!(found, created);
        let full_list = list_all(&env, "/v2/_catalog?n=50".to_owned(), "repositories", 50).await;
        assert!(full_list.is_sorted(), "{full_list:?}");
        assert!(created.iter().all(|name| full_list.contains(name)), "{full_list:?}");
    }

    async fn catalog_is_in_byte_order(env) {
        let prefix = env.repository();
        // Byte order differs here from ordering by length, by locale collation and by path component.
        let sorted = ["a", "a--b", "a-b", "a.b", "a/b", "a/b/c", "a0", "a00", "a_b", "ab", "b"];
        for name in ["ab", "a/b/c", "b", "a0", "a", "a_b", "a--b", "a/b", "a00", "a-b", "a.b"] {
            env.push(&format!("{prefix}/{name}"), b"{}", ALGORITHMS[0]).await;
        }
        for n in [1, 2, 3, 11] {
            let (mut found, mut path) = (Vec::new(), Some(format!("/v2/_catalog?n={n}&last={prefix}")));
            while let Some(page) = path.filter(|_| found.len() < sorted.len()) {
                let response = env.get(page).await.is(200);
                found.extend(names(&response, "repositories"));
                path = next_page(&response);
            }
            found.truncate(sorted.len());
            assert_eq!(found, sorted.map(|name| format!("{prefix}/{name}")));
        }
        for (index, name) in sorted.iter().enumerate() {
            let response = env.get(format!("/v2/_catalog?n=1&last={prefix}/{name}")).await.is(200);
            let after: Vec<String> = names(&response, "repositories");
            let expected = sorted.get(index + 1).map(|next| format!("{prefix}/{next}"));
            assert!(expected.is_none_or(|expected| after == [expected]), "after {name}: {after:?}");
        }
    }

    async fn n_of_zero_is_an_empty_page_without_link(env) {
        let repository = repository_with_tags(&env, &["a"]).await;
        for (path, key) in [(format!("/v2/{repository}/tags/list"), "tags"), ("/v2/_catalog".to_owned(), "repositories")] {
            let response = env.get(format!("{path}?n=0")).await.is(200);
            assert!(names(&response, key).is_empty());
            assert_eq!(next_page(&response), None);
        }
    }

    async fn page_has_1000_tags_unless_the_client_asks_for_more(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let tags: Vec<String> = (0..1001).map(|number| format!("t{number:04}")).collect();
        for batch in tags.chunks(100) {
            let query = batch.iter().map(|tag| format!("tag={tag}")).collect::<Vec<_>>().join("&");
            let reference = format!("{}?{query}", manifest_data.digest);
            env.put(&repository, &reference, manifest_data.media_type, &manifest_data.body).await.created(&manifest_data.digest);
        }
        let response = env.get(format!("/v2/{repository}/tags/list")).await.is(200);
        assert_eq!(names(&response, "tags"), tags[..1000]);
        let rest = env.get(next_page(&response).expect("a next page")).await.is(200);
        assert_eq!((names(&rest, "tags"), next_page(&rest)), (tags[1000..].to_vec(), None));
        // Renovate asks for 10,000, and reads at most 20 pages.
        for query in ["?n=10000", "?n=99999999999999999999"] {
            let all = env.get(format!("/v2/{repository}/tags/list{query}")).await.is(200);
            assert_eq!((names(&all, "tags"), next_page(&all)), (tags.clone(), None));
        }
    }

    async fn invalid_n_is_400(env) {
        let repository = repository_with_tags(&env, &["a"]).await;
        for n in ["-1", "x", "1.5", ""] {
            env.get(format!("/v2/{repository}/tags/list?n={n}")).await.refused(400, "UNSUPPORTED");
            env.get(format!("/v2/_catalog?n={n}")).await.refused(400, "UNSUPPORTED");
        }
    }

    async fn last_need_not_be_an_existing_tag(env) {
        let repository = repository_with_tags(&env, &["a", "c"]).await;
        for (last, rest) in [("b", &["c"][..]), ("", &["a", "c"]), ("zzz", &[]), ("%20not/a~tag", &["a", "c"])] {
            let response = env.get(format!("/v2/{repository}/tags/list?last={last}")).await.is(200);
            assert_eq!(names(&response, "tags"), rest, "{last}");
        }
    }

    async fn repository_without_tags_has_an_empty_list(env) {
        let repository = repository_with_tags(&env, &["a", "b"]).await;
        for tag in ["a", "b"] {
            env.delete(crate::harness::manifest_path(&repository, tag)).await.is(202);
        }
        let response = env.get(format!("/v2/{repository}/tags/list")).await.is(200);
        assert!(names(&response, "tags").is_empty());
        assert_eq!(next_page(&response), None);
    }

    async fn pagination_lists_stable_tags_once_during_writes(env) {
        let stable: Vec<String> = (0..30).map(|number| format!("k{number:02}")).collect();
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        for tag in &stable {
            env.tag(&repository, tag, &manifest_data).await;
        }
        let (mut found, mut path) = (Vec::new(), Some(format!("/v2/{repository}/tags/list?n=4")));
        let mut number = 0;
        while let Some(page) = path {
            let transient = format!("k{:02}-passing", (number * 7) % 30);
            env.tag(&repository, &transient, &manifest_data).await;
            let response = env.get(page).await.is(200);
            found.extend(names(&response, "tags"));
            path = next_page(&response);
            let request = HttpRequest::new(Method::DELETE, crate::harness::manifest_path(&repository, &transient));
            env.send(request).await.is(202);
            number += 1;
            assert!(number < 100, "pagination does not terminate: {found:?}");
        }
        assert!(found.is_sorted(), "{found:?}");
        let listed_stable: Vec<&String> = found.iter().filter(|tag| !tag.ends_with("passing")).collect();
        assert_eq!(listed_stable, stable.iter().collect::<Vec<_>>());
    }
}
