//! Every route of the console, with every role.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;
use tests::api::request;
use tests::api::tenants::source_with_image;
use tests::client::HttpResponse;
use tests::cluster::HttpTransport;
use tests::console::{confirmation, form};

use super::fixture::{Site, Visitor};
use crate::management::management_api::fixture::add_commands;

/// Who gets the page.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Needs {
    Nothing,
    Login,
    /// The role `view`, or `admin` on the namespace that the URL names.
    ViewOrAdmin,
    View,
    OperateOrAdmin,
    Operate,
}

impl Needs {
    fn is_met(self, has: Needs, is_namespace_admin: bool) -> bool {
        has >= self || (is_namespace_admin && matches!(self, Needs::ViewOrAdmin | Needs::OperateOrAdmin))
    }
}

/// Paths below `/console`, and the parameters to request them with.
const ROUTES: &[(Needs, &str, &str)] = &[
    (Needs::Nothing, "/ /admin /login /logout /sso/start /sso/callback /sso/cli /sso/info /sso/token /sso/revoke", ""),
    (Needs::Nothing, "/assets/ /live", "page=/unknown"),
    // These lead to another page, which depends on the visitor.
    (Needs::Nothing, "", ""),
    (Needs::Nothing, "/open", "name=payments/api"),
    (Needs::Login, "/regions /namespaces /account/password", ""),
    (Needs::Operate, "/namespaces/new", "name=new"),
    (Needs::Operate, "/namespace/remove", "name=payments&force=on"),
    (Needs::ViewOrAdmin, "/namespace /namespace/members /namespace/robots /namespace/policy", "name=payments"),
    (Needs::ViewOrAdmin, "/namespace/webhooks /namespace/activity /namespace/trash", "name=payments"),
    (Needs::ViewOrAdmin, "/namespace/vulnerabilities", "name=payments&advisory=CVE-2099-0001"),
    (Needs::Operate, "/exception/new /exception/import /exception/remove", "advisory=CVE-2099-0001&scope=payments"),
    (Needs::OperateOrAdmin, "/namespace/policy/edit /namespace/policy/remove", "name=payments"),
    (Needs::OperateOrAdmin, "/namespace/gate/edit /namespace/gate/remove", "name=payments&deny=high"),
    (Needs::ViewOrAdmin, "/image/manifest", "repository=payments/api&reference=1"),
    (Needs::OperateOrAdmin, "/repository/describe", "repository=payments/api&description=API"),
    (Needs::Login, "/repositories /trash /account /account/robot/new", ""),
    (Needs::Login, "/repositories", "q=api"),
    (Needs::ViewOrAdmin, "/pulls", "image=payments/api"),
    (Needs::ViewOrAdmin, "/repository", "name=payments/api"),
    (Needs::ViewOrAdmin, "/image /tag/history", "repository=payments/api&reference=1&tag=1"),
    (Needs::View, "/admin/policies /admin/people /admin/webhooks /admin/audit /admin/regions /admin/regions/add", ""),
    (Needs::View, "/admin/regions/name", ""),
    (Needs::Login, "/region", "name=paris"),
    (Needs::View, "/admin/user", "name=payments-dev"),
    (Needs::View, "/robot /admin/webhook", "name=payments-ci"),
    (Needs::OperateOrAdmin, "/tag/rollback /tag/delete /repository/delete", "repository=payments/api&tag=1"),
    (Needs::OperateOrAdmin, "/tags/delete /image/retag", "repository=payments/api&reference=1&tag=1"),
    (Needs::OperateOrAdmin, "/image/delete", "repository=payments/api&digest=DIGEST"),
    (Needs::OperateOrAdmin, "/trash/restore /trash/purge", "repository=payments/old"),
    (
        Needs::OperateOrAdmin,
        "/grant/new /grant/edit /grant/revoke",
        "prefix=payments&grantee=payments-dev&permissions=pull",
    ),
    (Needs::Operate, "/admin/policies/new /admin/policies/edit /admin/policies/remove", "prefix=payments"),
    (Needs::Operate, "/admin/user/new /admin/group/new /admin/robot/new /admin/webhook/new", "name=new"),
    (Needs::Operate, "/admin/user/edit /admin/user/delete /admin/user/disable /admin/user/enable", "name=payments-dev"),
    (Needs::Operate, "/admin/group/edit /admin/group/delete", "name=payments"),
    (Needs::Operate, "/admin/limit/new /admin/limit/edit /admin/limit/remove", "name=payments-dev"),
    (Needs::View, "/admin/gates /admin/signers /admin/overrides /admin/scanning", ""),
    (Needs::Operate, "/admin/gate/new /admin/gate/edit /admin/gate/remove", "prefix=payments&deny=high"),
    (Needs::Operate, "/admin/signer/new /admin/signer/replace /admin/signer/remove", "name=payments"),
    (Needs::Operate, "/admin/override/new /admin/override/revoke", "repository=payments/api&digest=DIGEST"),
    (Needs::Operate, "/admin/scanning/database /admin/scanning/remove /admin/scanning/retry", "artifact=tools/db:3"),
    (Needs::Operate, "/admin/scanning/accept", "digest=DIGEST"),
    (Needs::View, "/admin/blocks /admin/block", "digest=BLOCKED"),
    (Needs::Operate, "/admin/block/new /admin/block/remove", "digest=BLOCKED&image=payments/api:1&reason=test"),
    (Needs::ViewOrAdmin, "/image/derived", "repository=payments/api&reference=1"),
    (Needs::Login, "/deployed", ""),
    (Needs::View, "/deployed/reporter", "reporter=prod"),
    (Needs::Operate, "/deployed/remove", "reporter=prod"),
    (Needs::View, "/admin/people", "tab=limits"),
    (Needs::View, "/admin/people", "tab=issuers"),
    (Needs::View, "/admin/people", "tab=sso"),
    (Needs::Operate, "/admin/issuer/approve /admin/issuer/withdraw", "prefix=payments&url=https://ci.example.com"),
    (Needs::OperateOrAdmin, "/robot/new /admin/group/new /admin/webhook/new", "namespace=payments&name=new"),
    (Needs::ViewOrAdmin, "/robot /admin/webhook", "name=payments/own"),
    (Needs::Operate, "/robot/edit", "name=payments/own"),
    (Needs::OperateOrAdmin, "/robot/renew /robot/delete /admin/group/edit /admin/group/delete", "name=payments/own"),
    (Needs::OperateOrAdmin, "/admin/webhook/edit /admin/webhook/delete /admin/webhook/discard", "name=payments/own"),
    (Needs::OperateOrAdmin, "/admin/webhook/pause /admin/webhook/resume /admin/webhook/redeliver", "name=payments/own"),
    (Needs::OperateOrAdmin, "/admin/webhook/replay /admin/webhook/rotate /admin/webhook/test", "name=payments/own"),
    (Needs::OperateOrAdmin, "/robot/disable /robot/enable", "name=payments/own"),
    (Needs::Operate, "/robot/edit /robot/renew /robot/disable /robot/enable /robot/delete", "name=payments-ci"),
    (Needs::Operate, "/admin/webhook/edit /admin/webhook/delete /admin/webhook/discard", "name=payments-ci"),
    (Needs::Operate, "/admin/webhook/pause /admin/webhook/resume /admin/webhook/redeliver", "name=payments-ci"),
    (Needs::Operate, "/admin/webhook/replay /admin/webhook/rotate /admin/webhook/test", "name=payments-ci"),
    (Needs::View, "/admin/upstreams /admin/imports /admin/mirrors /admin/exports /admin/sites", ""),
    (Needs::Operate, "/admin/site/remove", "name=payments&account=tests"),
    (Needs::View, "/admin/upstream /admin/import /admin/mirror", "name=payments"),
    (Needs::Operate, "/admin/upstream/new /admin/import/new /admin/mirror/new /admin/export/new", "name=new"),
    (Needs::Operate, "/admin/upstream/edit /admin/upstream/remove /admin/upstream/warm", "name=payments"),
    (
        Needs::Operate,
        "/admin/import/edit /admin/import/remove /admin/import/sync /admin/import/verify",
        "name=payments",
    ),
    (Needs::Operate, "/admin/import/cutover /admin/import/finish /admin/import/pause", "name=payments"),
    (Needs::Operate, "/admin/import/resume /admin/mirror/edit /admin/mirror/remove", "name=payments"),
    (Needs::Operate, "/admin/mirror/pause /admin/mirror/resume /admin/mirror/sync", "name=payments"),
    (Needs::Operate, "/admin/regions/cordon /admin/regions/uncordon", "name=paris"),
    (Needs::Operate, "/admin/regions/pause /admin/regions/resume", "name=paris"),
];

fn routes() -> impl Iterator<Item = (Needs, &'static str, &'static str)> {
    ROUTES.iter().flat_map(|&(needs, paths, query)| paths.split(' ').map(move |path| (needs, path, query)))
}

/// The paths below `/console` in the string literals of a file or directory.
fn paths_in(source: &Path) -> BTreeSet<String> {
    if let Ok(entries) = source.read_dir() {
        return entries.flatten().flat_map(|entry| paths_in(&entry.path())).collect();
    }
    let text = std::fs::read_to_string(source).expect("sources are readable");
    let literals = text.split("#[cfg(test)]").take(1).flat_map(|code| code.split("\"/console").skip(1));
    literals
        .filter_map(|rest| rest.split(['"', '?', '#']).next())
        .filter(|path| !path.contains('{'))
        .map(str::to_owned)
        .collect()
}

#[test]
fn table_lists_every_path_in_the_sources() {
    let mut paths = paths_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/crates/management/web/src"));
    assert!(paths.contains("/image"));
    paths.retain(|path| routes().all(|(_, listed, _)| listed != path));
    assert!(paths.is_empty(), "add these to ROUTES: {paths:?}");
}

/// Creates everything that the URLs name, and returns the image's digest.
async fn add_payments(site: &Site) -> String {
    let lead = site.user("payments-dev").await;
    site.push("payments/old", "1", 1).await;
    site.push("payments/api", "1", 1).await;
    for command in [
        "policy set payments --trash 7d --quota 1GB",
        "repo delete payments/old --yes",
        "robot create payments-ci",
        "group add payments payments-dev",
        "grant payments-dev admin payments",
        "limit set payments-dev --requests 50/s",
        "scan exception create CVE-2099-0001 payments --ttl 30d --reason planned",
        "signer create payments --issuer https://ci.test --identity ci@example.com",
        "gate set payments --tags gated-* --signed-by payments",
        "gate set payments --team --tags team-* --signed-by payments",
        "webhook allow --network 127.0.0.0/8 --port 9 --http",
        // Nothing happens under this prefix, so nothing is sent.
        "webhook create payments-ci http://127.0.0.1:9/ --prefix payments/none --kind tag-moved",
    ] {
        site.cli(command).await;
    }
    for (line, body) in [
        ("PUT /namespaces/payments/policy", json!({ "immutable_tags": ["release-*"] })),
        ("PUT /robots/payments%2Fown", json!({})),
        ("PUT /groups/payments%2Fown", json!({ "members": ["payments/own"] })),
        ("PUT /webhooks/payments%2Fown", json!({ "url": "http://127.0.0.1:9/", "prefix": "payments/none" })),
    ] {
        let response = lead.send(request(line, &body)).await;
        assert!(response.status.is_success(), "{line}: {}", response.text());
    }
    let source = source_with_image().await;
    for command in add_commands(&source, "payments") {
        site.cli(&command).await;
    }
    crate::remotes::sites::add_site(&site.cluster, "payments").await;
    site.push("payments/api", "1", 2).await.digest
}

fn assert_security_headers(url: &str, response: &HttpResponse) {
    let policy = response.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none'") && policy.contains("frame-ancestors 'none'"), "{url}: {policy}");
    assert!(!policy.contains("unsafe-"), "{url}: {policy}");
    assert_eq!(["x-content-type-options", "cache-control"].map(|name| response.header(name)), ["nosniff", "no-store"]);
}

/// Submits the URL's parameters, and confirms if the console offers that.
async fn attempt_change(visitor: &Visitor, url: &str, query: &str) -> HttpResponse {
    let fields: Vec<(&str, &str)> = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
    let preview = visitor.send(form(url, &fields)).await;
    if preview.status == 200 { visitor.send(confirmation(url, &preview, fields[0].1)).await } else { preview }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_route_answers_each_role_as_listed() {
    let site = Site::with_login(HttpTransport::Plain).await;
    let visitors = [
        ("nobody", Needs::Nothing, site.anonymous()),
        ("web-dev", Needs::Login, site.user("web-dev").await),
        ("lead", Needs::Login, site.user("lead").await),
        ("auditor", Needs::View, site.user("auditor").await),
        ("admin", Needs::Operate, site.user("admin").await),
    ];
    for command in
        ["grant web-dev admin web", "grant lead admin payments", "role set auditor view", "role set admin operate"]
    {
        site.cli(command).await;
    }
    let digest = add_payments(&site).await;
    site.cli(&format!("gate override payments/api@{digest} --ttl 1h --reason urgent --yes")).await;
    site.cli("scan database set tools/db:2").await;
    let blocked = site.push("running", "1", 3).await.digest;
    let report = site.cluster.directory().join("report");
    std::fs::write(&report, "running:1").unwrap();
    site.cli(&format!("deployed report prod -f {}", report.display())).await;
    site.cli("block create running:1 --reason test").await;
    let mut wrong = Vec::new();
    for (needs, path, query) in routes() {
        let query = query.replace("DIGEST", &digest).replace("BLOCKED", &blocked);
        let url = format!("/console{path}?{query}");
        for (name, has, visitor) in &visitors {
            let is_allowed = needs.is_met(*has, *name == "lead");
            // The export form changes nothing, and so takes no POST.
            let is_refused_change = needs >= Needs::OperateOrAdmin && !is_allowed && path != "/admin/export/new";
            let response =
                if is_refused_change { attempt_change(visitor, &url, &query).await } else { visitor.get(&url).await };
            assert_security_headers(&url, &response);
            let is_expected = match response.status.as_u16() {
                status if needs == Needs::Nothing => status < 500,
                _ if *has == Needs::Nothing => response.header("location").starts_with("/console/login?next="),
                // The cluster's state can rule out a change, such as a redelivery without failed deliveries.
                200 | 409 => is_allowed,
                403 | 404 => !is_allowed,
                _ => false,
            };
            wrong.extend((!is_expected).then(|| format!("{url} as {name}: {}", response.status)));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    site.cluster.finish().await;
}

fn without_times(html: &str) -> String {
    html.split("<time").map(|part| part.split_once("</time>").map_or(part, |(_, rest)| rest)).collect()
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pages_of_a_tenant_are_the_same_with_and_without_another_tenant() {
    let site = Site::with_login(HttpTransport::Plain).await;
    let tenant = site.user("web-dev").await;
    site.cli("grant web-dev admin web").await;
    // Both tenants get the same image, so all of its layers are shared.
    let digest = site.push("web/api", "1", 2).await.digest;
    tests::wait::until("the node to read the config blob", tests::cluster::WAIT_TIMEOUT, || async {
        let shown = tenant.get("/api/v1/repositories/web/api/images/1").await.text();
        if shown.contains(r#""state":"ready""#) { Ok(()) } else { Err(shown) }
    })
    .await;
    let own = [
        "/repository?name=web/api",
        "/image?repository=web/api&reference=1",
        "/repositories?q=DIGEST",
        "/repositories?prefix=payments",
    ];
    let urls = routes().map(|(_, path, query)| format!("{path}?{query}")).chain(own.map(str::to_owned));
    let mut before = Vec::new();
    for url in urls.map(|url| format!("/console{}", url.replace("DIGEST", &digest))) {
        before.push((without_times(&tenant.get(&url).await.text()), url));
    }
    add_payments(&site).await;
    for (page, url) in before {
        assert_eq!(without_times(&tenant.get(&url).await.text()), page, "{url}");
    }
    site.cluster.finish().await;
}
