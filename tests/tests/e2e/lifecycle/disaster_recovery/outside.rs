//! What a restored cluster and a drill do to other systems.

use std::fs;

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::image::Image;
use tests::issuer::Issuer;
use tests::source_registry::{Match, SourceRegistry};
use tests::tripwire::Tripwire;

use super::{RESTORE, options, runbook};
use crate::manual::runbooks::Drill;

/// Adds a mirror, a pruning import and an upstream, each with a password. Returns the commands.
async fn connect(drill: &mut Drill, other: &SourceRegistry) -> Vec<String> {
    fs::write(drill.cluster.directory().join("secret"), "sesame").expect("a file");
    for tag in ["v1", "v2"] {
        other.push_image("vendor/app", tag, &Image::new(9, &[100])).await;
    }
    let connection = format!("{} {} --username ci --password-file secret", other.url(), other.allow_flags());
    let commands = [
        "mirror create team --prune",
        "import start vendor --include 'vendor/*' --prune --every 1s --from",
        "upstream create hub --include '*' --url",
    ];
    let commands = commands.map(|command| format!("cluster-cli {command} {connection}"));
    for command in &commands {
        drill.run("owner", command).await;
    }
    drill.run("owner", "cluster-cli import status vendor --wait").await;
    commands.into()
}

async fn publish(drill: &mut Drill, tag: &str, image: &Image) {
    drill.cluster.at(0).push_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await.expect("a push");
    drill.run("owner", "cluster-cli mirror status team --wait").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_without_keys_pauses_jobs_and_names_their_lost_secrets() {
    let mut drill = Drill::new(Cluster::start(1, options()).await).await;
    let other = SourceRegistry::start().await;
    let mut commands = connect(&mut drill, &other).await;
    let (issuer, ca) = Issuer::start(drill.cluster.directory()).await;
    let sso = "cluster-cli sso create corp --client-id longshore --client-secret-file secret --claim groups=staff";
    commands.push(format!("{sso} --issuer {} --ca-file {}", issuer.url, ca.display()));
    drill.run("owner", &commands[3]).await;
    let [old, new] = [1, 2].map(|seed| Image::new(seed, &[100]));
    publish(&mut drill, "prod", &old).await;
    publish(&mut drill, "stable", &old).await;
    drill.run("owner", "cluster-cli tags delete team/app stable").await;
    let backup = drill.run("owner", "cluster-cli backup longshore.backup").await;
    publish(&mut drill, "prod", &new).await;
    publish(&mut drill, "stable", &old).await;
    drill.cluster.destroy(0);
    other.delete_tag("vendor/app", "v2").await;

    let restore = drill.run("paris", RESTORE).await;
    drill.start(0).await;
    drill.cluster.await_pushable(&drill.cluster.regions[0]).await;
    drill.follow("Log in again").await;
    drill.await_status("cluster-cli status --json", "secret_lost").await;
    let status = drill.run("owner", "cluster-cli status --json").await;
    for owner in ["mirror team", "import vendor", "upstream hub", "identity provider corp"] {
        let loss = format!("{owner} does not work");
        assert!(
            backup.contains(owner) && restore.contains(&loss) && status.contains(&loss),
            "{backup}{restore}{status}"
        );
    }
    for command in commands {
        drill.run("owner", &format!("{command} --replace")).await;
    }
    let status = drill.run("owner", "cluster-cli status --json").await;
    assert!(status.contains("paused_after_restore") && !status.contains("secret_lost"), "{status}");
    for (resume, change) in [("mirror resume team", "team/app:prod"), ("import resume vendor", "vendor/app:v2")] {
        assert!(restore.contains(resume) && status.contains(resume), "{restore}{status}");
        let preview = drill.run("owner", &format!("cluster-cli {resume} --dry-run")).await;
        assert!(preview.contains(change), "{preview}");
    }
    assert_eq!(other.digest("team/app", "prod").await.as_ref(), Some(&new.manifest.digest));
    assert_eq!(drill.cluster.at(0).tags("vendor/app").await.expect("a list"), ["v1", "v2"]);
    drill.follow_section(&runbook().replace("resume payments", "resume team"), "Resume mirrors and imports").await;
    drill.await_status("cluster-cli mirror status team", "cluster-cli mirror sync team").await;
    assert_eq!(other.digest("team/app", "prod").await.as_ref(), Some(&new.manifest.digest));
    drill.run("owner", "cluster-cli mirror sync team --yes --wait").await;
    for tag in ["prod", "stable"] {
        assert_eq!(other.digest("team/app", tag).await.as_ref(), Some(&old.manifest.digest));
    }
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn drill_contacts_nothing_and_fences_nobody() {
    let mut drill = Drill::new(Cluster::start(2, options()).await).await;
    let other = SourceRegistry::start().await;
    connect(&mut drill, &other).await;
    drill.run("owner", "cluster-cli policy set us --placement virginia --residency strict").await;
    let resident = Image::new(2, &[100]);
    drill.cluster.at(1).push_image_with_retries("us/app", "v1", &resident, WAIT_TIMEOUT).await.expect("a push");
    drill.take_backup().await;
    drill.cluster.kill(1);
    drill.cluster.destroy(0);
    let outside = Tripwire::listen();
    let url = json!(format!("http://{}", outside.address())).to_string();
    let [backups, blobs, credentials] =
        ["scheduled", "blobs", "credentials"].map(|name| drill.cluster.directory().join(name));
    fs::write(&credentials, "aws_access_key_id = a\naws_secret_access_key = b\n").expect("a file");
    let production = [
        ("storage.bucket", json!("s3://production/blobs").to_string()),
        ("storage.bucket_endpoint", url.clone()),
        ("storage.bucket_credentials", json!(credentials).to_string()),
        ("storage.blobs", json!(blobs).to_string()),
        ("backup.directory", json!(backups).to_string()),
        ("tracing.endpoint", url),
        ("tracing.sample_ratio", "1.0".to_owned()),
    ];
    drill.cluster.configure(0, &production);
    // The drill takes the address of paris, where virginia looks for a later incarnation.
    let runbook = runbook().replace("# spare", "# paris").replace("unix:", "unix:$PWD/");
    drill.follow_with_file(&runbook, "Practise a restore").await;
    other.clear_log();
    drill.cluster.stop(0).await;
    drill.start(0).await;
    drill.await_status("cluster-cli status --json", "restore_drill").await;
    drill.run("owner", "cluster-cli mirror resume team --yes && cluster-cli import resume vendor --yes").await;
    drill
        .cluster
        .at(0)
        .push_image_with_retries("team/app", "v1", &Image::new(1, &[100]), WAIT_TIMEOUT)
        .await
        .expect("a push");
    drill.cluster.at(0).manifest("hub/vendor/app", "v1").await.expect_err("the upstream is out of reach");
    let layer = HttpRequest::new(Method::GET, format!("/v2/us/app/blobs/{}", resident.blobs[0].digest()));
    drill.cluster.at(0).expect(layer, StatusCode::FORBIDDEN).await.expect("no redirect to the real cluster");
    drill.await_status("cluster-cli mirror status team", "restore drill").await;
    drill.start(1).await;
    drill.cluster.at(1).manifest("vendor/app", "v1").await.expect("the real cluster still serves");
    drill.cluster.stop(0).await;
    drill.run("owner", "cluster-cli status --endpoint 10.2.0.4:7000").await;
    outside.assert_untouched();
    assert_eq!(other.count(Match::any()), 0);
    assert_eq!([backups, blobs].iter().flat_map(fs::read_dir).flatten().count(), 0);
    drill.cluster.finish().await;
}
