//! Token authentication: the challenge, the token endpoint, and the `Location` paths by which clients look up cached
//! tokens.

use domain::query::escape;
use http::Method;
use tests::client::{HttpRequest, HttpResponse, bearer, parameter};

use crate::harness::{ALGORITHMS, ResponseAssertions, TestEnv, blob_path, cases, manifest_path, uploads_path};

/// Sends `request` without credentials and returns the `WWW-Authenticate` header.
async fn challenge(env: &TestEnv, request: HttpRequest) -> String {
    let response: HttpResponse = env.new_client().logged_out().send(request).await.expect("a response");
    assert_eq!(response.headers.get_all("www-authenticate").iter().count(), 1);
    response.refused(401, "UNAUTHORIZED").header("www-authenticate").to_owned()
}

/// Requests a token from the challenge's realm, passing all scopes in one parameter.
async fn token(env: &TestEnv, challenge: &str) -> String {
    let client = env.new_client();
    let (_, path) = parameter(challenge, "realm").split_once(client.address()).expect("the host that was dialled");
    let [service, scope] = ["service", "scope"].map(|name| escape(parameter(challenge, name)));
    let request = HttpRequest::new(Method::GET, format!("{path}?service={service}&scope={scope}"));
    let request = request.header("authorization", client.authorization().expect("a login"));
    bearer(&client.logged_out().send(request).await.expect("a response").is(200)).expect("a token")
}

cases! {
    async fn challenge_is_one_line_of_quoted_parameters(env) {
        let repository = env.repository();
        for (method, path) in [
            (Method::GET, "/v2/".to_owned()),
            (Method::GET, "/v2/_catalog".to_owned()),
            (Method::GET, manifest_path(&repository, "latest")),
            (Method::POST, uploads_path(&repository)),
            (Method::DELETE, manifest_path(&repository, "latest")),
        ] {
            let challenge = challenge(&env, HttpRequest::new(method, path)).await;
            let parameters = challenge.strip_prefix("Bearer ").and_then(|rest| rest.strip_suffix('"')).expect("a scheme");
            for one in parameters.split("\",") {
                let (name, value) = one.split_once("=\"").expect("a name, and a value in quotes");
                assert!(["realm", "service", "scope"].contains(&name) && !value.contains('"'), "{challenge}");
            }
            assert!(["basic", "bearer"].iter().all(|word| !parameters.to_lowercase().contains(word)), "{challenge}");
            assert!(parameter(&challenge, "realm").ends_with("/token"), "no query: {challenge}");
        }
    }

    async fn realm_issues_token_for_challenge_scope(env) {
        let (from, to, client) = (env.repository(), env.repository(), env.new_client().logged_out());
        let digest = env.push(&from, &env.bytes(100), ALGORITHMS[0]).await;
        let mount = || HttpRequest::new(Method::POST, format!("{}?mount={digest}&from={from}", uploads_path(&to)));
        let narrow = token(&env, &challenge(&env, mount()).await).await;
        let response = client.send(mount().header("authorization", narrow)).await.expect("a response").is(401);
        let wider = response.header("www-authenticate");
        assert!(parameter(wider, "scope").contains(' '), "two scopes: {wider}");
        let both = token(&env, wider).await;
        client.send(mount().header("authorization", both)).await.expect("a response").created(&digest);
    }

    async fn every_location_is_under_its_repository(env) {
        let (repository, bytes) = (env.repository(), env.bytes(100));
        let assert_upload_path = |location: &str| {
            let id = location.strip_prefix(&uploads_path(&repository));
            assert!(id.is_some_and(|id| !id.is_empty() && !id.contains(['/', '?'])), "{location}");
        };
        let opened = env.start_upload(&repository).await;
        assert_upload_path(&opened);
        let patched = env.patch(&opened, 0, &bytes).await.is(202).location();
        assert_upload_path(&patched);
        assert_upload_path(&env.get(&patched).await.is(204).location());
        let digest = ALGORITHMS[0].digest(&bytes);
        assert_eq!(env.finish_upload(&patched, &digest, b"").await.created(&digest).location(), blob_path(&repository, &digest));
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        assert_eq!(env.tag(&repository, "v1", &manifest_data).await.location(), manifest_path(&repository, &manifest_data.digest));
    }
}
