//! The API and `cluster-cli --json` report the same figures.

use serde_json::Value;
use tests::api::without;
use tests::cluster::WAIT_TIMEOUT;
use tests::wait;

use super::fixture::Fixture;

/// A path and a JSON pointer into its response; a command and a pointer into the list of its output lines; and the
/// fields to compare, or nothing for all.
const FIGURES: &[(&str, &str, &str, &str, &str)] = &[
    ("/repositories", "", "repo list", "/0", ""),
    ("/repositories/web/api", "", "repo show web/api", "/0", ""),
    ("/repositories/web/api/tags", "", "tags list web/api", "/0", ""),
    ("/repositories/web/api/images", "", "image list web/api", "/0", ""),
    ("/repositories/web/api/images/v1", "", "image show web/api:v1", "/0", ""),
    ("/search?q=api", "", "search api", "/0", ""),
    ("/usage", "", "usage", "/0", "summary items"),
    ("/trash", "/items", "trash list", "", ""),
    ("/events", "/items", "events", "", ""),
    ("/policies/web", "", "policy show web/api", "/0", "prefix durability immutable_tags trash_ms"),
    ("/policies/web", "/usage", "policy show web/api", "/0/quotas/0/used", "bytes manifests tags repositories"),
    ("/webhooks/web", "", "webhook list", "/1", "name receiver state behind delivered failed gaps"),
    (
        "/audit?target=web/api:old",
        "/items/0",
        "audit --target web/api:old",
        "/0",
        "revision at_ms actor action target link",
    ),
    ("/status", "", "status", "/0", "cluster revision leader format_level writes_ok"),
    ("/status", "/regions/1", "status", "/0/regions/1", "name state paused backlog_blobs backlog_bytes"),
];

fn select(value: &Value, pointer: &str, fields: &str) -> Value {
    let part = |pointer: &str| {
        let found = value.pointer(pointer).filter(|part| part.as_array().is_none_or(|items| !items.is_empty()));
        without(found.unwrap_or_else(|| panic!("nothing at {pointer} in {value}")).clone(), &["as_of"])
    };
    if fields.is_empty() {
        part(pointer)
    } else {
        fields.split(' ').map(|name| part(&format!("{pointer}/{name}"))).collect()
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn figures_equal_those_of_the_cli_at_the_same_revision() {
    let fixture = Fixture::start(2).await;
    // These give the second region a backlog that stays.
    fixture.cli.run("policy set  --durability local --immutable-tags release --yes").await;
    fixture.cli.run("pause virginia").await;
    fixture.add_tenant("payments").await;
    fixture.add_tenant("web").await;
    let mut different = String::new();
    for (path, in_response, command, in_output, fields) in FIGURES {
        let read_both = async || {
            let response = fixture.operator.get(path).await;
            let output = Value::from(fixture.cli.json(command).await.unwrap());
            let is_same_revision = fixture.operator.get("/whoami").await["as_of"] == response["as_of"];
            is_same_revision.then_some((response, output)).ok_or(format!("of {path}"))
        };
        let (response, output) = wait::until("two reads at one revision", WAIT_TIMEOUT, read_both).await;
        let (response, output) = (select(&response, in_response, fields), select(&output, in_output, fields));
        different.extend((response != output).then(|| format!("{path}: {response}\n{command}: {output}\n")));
    }
    assert!(different.is_empty(), "{different}");
}
