//! Executes the commands in docs/operating/disaster-recovery.md, and the commands that the programs print.

mod from_backup;
mod outside;
mod total_loss;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::resolver::{self, RecordType};
use tests::stolen_keys::StolenKeys;
use tests::wait;

use crate::manual::runbooks::Drill;
use crate::observability::webhooks;
use crate::regions::geo_dns;

const PAGE: &str = include_str!("../../../../docs/operating/disaster-recovery.md");
const DESTINATION: &str = "s3://backups/longshore";
const DNS_NAME: &str = "registry.example.com";

/// The page for nodes that the test configures and starts itself. `setup` tests the restore on an empty machine.
fn runbook() -> String {
    let without_systemd = |line: &str| {
        let Some((command, machine)) = line.strip_prefix("sudo ").and_then(|rest| rest.rsplit_once(" # ")) else {
            return format!("{line}\n");
        };
        let configured = format!("{command} --config node.toml # {machine}\n");
        let start = format!("longshore-node --config node.toml # {machine}\n");
        match command.split(' ').take(2).collect::<Vec<_>>()[..] {
            ["longshore-node", "restore"] => configured + &start,
            ["longshore-node", _] => configured,
            ["systemctl", _] => start,
            [_, "join"] => format!("{command} --node 10.2.0.4:7000 # {machine}\n"),
            _ => format!("{command} # {machine}\n"),
        }
    };
    PAGE.lines().map(without_systemd).collect()
}

impl Drill {
    async fn new(cluster: Cluster) -> Drill {
        fs::write(cluster.directory().join("backup.key"), "0123456789abcdef".repeat(4)).expect("a key file");
        let mut drill = Drill { cluster, last_output: String::new() };
        drill.follow("Log in again").await;
        drill
    }

    async fn follow(&mut self, heading: &str) -> String {
        self.follow_section(&runbook(), heading).await
    }

    async fn take_backup(&mut self) {
        self.run("owner", "cluster-cli backup longshore.backup --key-file backup.key").await;
    }

    /// Follows a section with the file of [`Drill::take_backup`] in place of a destination.
    async fn follow_with_file(&mut self, page: &str, heading: &str) -> String {
        self.follow_section(&page.replace(&format!("--from {DESTINATION}"), "longshore.backup"), heading).await
    }

    /// Executes the commands that a program printed, except those for one region.
    async fn follow_printed(&mut self, printed: &str, skipped_region: &str) {
        for line in printed.lines().filter(|line| line.starts_with("  cluster-cli ") && !line.contains(skipped_region))
        {
            let machine = if line.contains("owner's") || line.contains("an owner") { "owner" } else { "elsewhere" };
            // An operator would answer this question on a terminal.
            self.run(machine, &line.replace("recover --confirm", "recover --confirm --yes")).await;
        }
    }

    async fn await_status(&self, line: &str, part: &str) {
        wait::until(part, WAIT_TIMEOUT, || async {
            let status = self.attempt("owner", line).await?;
            if status.contains(part) { Ok(()) } else { Err(status) }
        })
        .await;
    }

    async fn await_fenced(&self, index: usize) {
        wait::until("the old node to stop serving", WAIT_TIMEOUT, || async {
            let response = self.cluster.at(index).send(HttpRequest::new(Method::GET, "/v2/app/manifests/v1")).await;
            let response = response.map_err(|failure| format!("{failure:?}"))?;
            let is_fenced =
                response.status == StatusCode::SERVICE_UNAVAILABLE && response.text().contains("longshore-node reset");
            if is_fenced { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }
}

fn options() -> Options {
    Options { allowed: vec![tests::logs::ANY_CODE], ..Options::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn recovery_follows_the_runbook_and_fences_machines_that_return() {
    let mut drill = Drill::new(geo_dns::start(options(), |_, _| Vec::new()).await).await;
    drill.run("owner", &format!("cluster-cli dns set {DNS_NAME}")).await;
    let image = Image::new(1, &[50_000]);
    drill.cluster.at(0).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    drill.cluster.kill(1);
    drill.cluster.kill(2);
    drill.await_status("cluster-cli recover", "--token").await;
    let refused =
        drill.attempt("stranger", "cluster-cli recover --endpoint 10.1.0.4:7000").await.expect_err("no login");
    assert!(refused.contains("cluster-cli login") && !refused.contains("restore"), "{refused}");
    let printed = drill.follow("Recover from a survivor").await;
    drill.follow("Rejoin the other regions").await;
    drill.run("owner", "cluster-cli verify --endpoint 10.1.0.4:7000").await;

    // The only node that tokyo can reach has a key and a CA that tokyo has never seen.
    drill.cluster.kill(0);
    drill.start(2).await;
    drill.await_fenced(2).await;
    let response = resolver::query_udp(geo_dns::server(&drill.cluster, 2), DNS_NAME, RecordType::A, None).await;
    assert_eq!(response.expect("a DNS response").records, [""; 0]);
    drill.start(0).await;
    drill.await_status("cluster-cli status", "node 3 of tokyo").await;
    drill.await_status("cluster-cli status --endpoint 10.3.0.4:7000", "longshore-node reset").await;

    drill.cluster.stop(2).await;
    drill.run("tokyo", "longshore-node reset --yes --config node.toml").await;
    drill.start(2).await;
    drill.cluster.await_pushable(&drill.cluster.regions[0]).await;
    drill.follow_printed(&printed, "virginia").await;
    drill.await_status("cluster-cli status --check --endpoint 10.3.0.4:7000", "tokyo").await;
    drill.cluster.at(2).pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("tokyo serves again");
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn old_nodes_with_a_quorum_of_their_own_stop_serving_and_leave_dns() {
    let mut drill = Drill::new(geo_dns::start(options(), |_, _| Vec::new()).await).await;
    drill.run("owner", &format!("cluster-cli dns set {DNS_NAME}")).await;
    (0..3).for_each(|index| drill.cluster.kill(index));
    drill.run("paris", "longshore-node recover --yes --config node.toml").await;
    drill.start(1).await;
    drill.start(2).await;
    drill.cluster.await_pushable(&drill.cluster.regions[1]).await;
    let server = geo_dns::server(&drill.cluster, 1);
    let await_dns = |has_addresses: bool| {
        wait::until("DNS answers to change", WAIT_TIMEOUT, move || async move {
            let records = resolver::query_udp(server, DNS_NAME, RecordType::A, None).await?.records;
            if records.is_empty() == has_addresses { Err(format!("{records:?}")) } else { Ok(()) }
        })
    };
    await_dns(true).await;
    drill.start(0).await;
    drill.await_fenced(1).await;
    drill.await_fenced(2).await;
    await_dns(false).await;
    drill.cluster.kill(0);
    drill.cluster.stop(1).await;
    drill.start(1).await;
    drill.await_fenced(1).await;
    drill.cluster.finish().await;
}

/// Two regions with a webhook and DNSSEC. After a backup, paris loses everything and virginia is down.
async fn lose_metadata() -> (Drill, tests::receiver::Receiver) {
    let (cluster, _, receiver) = webhooks::start(2, options()).await;
    let mut drill = Drill::new(cluster).await;
    drill.run("owner", &format!("cluster-cli webhook create deploy {}/hook --kind tag-moved", receiver.url)).await;
    drill.run("owner", &format!("cluster-cli dns set {DNS_NAME} && cluster-cli dns create-key")).await;
    drill.take_backup().await;
    let backup = fs::metadata(drill.cluster.directory().join("longshore.backup")).expect("a backup");
    assert_eq!(backup.permissions().mode() & 0o777, 0o600);
    let key = StolenKeys::from_data_dir(&drill.cluster.regions[0].data()).expect("the node's keys").cluster_key;
    let bytes = fs::read(drill.cluster.directory().join("longshore.backup")).expect("a backup");
    assert!(!bytes.windows(key.len()).any(|window| window == key), "the keys are encrypted");
    drill.cluster.kill(1);
    drill.cluster.destroy(0);
    (drill, receiver)
}

const RESTORE: &str = "longshore-node restore longshore.backup --region paris --config node.toml";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_with_keys_keeps_logins_webhooks_and_dnssec() {
    let (mut drill, receiver) = lose_metadata().await;
    fs::write(drill.cluster.directory().join("wrong.key"), "x".repeat(64)).expect("a key file");
    for (flags, named) in [("", "--key-file"), ("--key-file wrong.key", "wrong.key")] {
        let refused = drill
            .attempt("paris", &format!("{RESTORE} {flags}"))
            .await
            .expect_err("the backup's keys cannot be decrypted");
        assert!(refused.lines().skip(1).any(|line| line.contains(named)), "{refused}");
    }
    assert!(drill.follow_with_file(&runbook(), "Restore from a backup").await.contains("revocations"));
    drill.start(1).await;
    drill.await_fenced(1).await;
    drill.cluster.stop(1).await;
    let refused = drill.attempt("virginia", RESTORE).await.expect_err("the node still has metadata");
    assert!(refused.contains("longshore-node reset --yes"), "{refused}");
    let hint = refused.split('`').find(|command| command.starts_with("longshore-node reset")).expect(&refused);
    let printed = drill.run("virginia", &hint.replace("virginia/node.toml", "node.toml")).await;
    drill.start(1).await;
    drill.follow_printed(&printed.replace("ADDRESS", "10.1.0.4:7000"), "tokyo").await;
    drill.await_status("cluster-cli status --check", "virginia").await;
    drill.await_status("cluster-cli dns show --json --endpoint 10.2.0.4:7000", r#""signs":true"#).await;
    let image = Image { blobs: Vec::new(), manifest: Manifest::padded_index(1, 100) };
    drill.cluster.at(1).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    wait::until("a delivery", WAIT_TIMEOUT, || async { receiver.events("/hook").pop().ok_or_else(String::new) }).await;
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_without_keys_names_what_is_lost_and_how_to_log_in() {
    let (mut drill, receiver) = lose_metadata().await;
    let printed = drill.run("paris", &format!("{RESTORE} --without-keys")).await;
    drill.start(0).await;
    drill.follow_printed(&printed, "virginia").await;
    drill.start(1).await;
    drill.await_fenced(1).await;
    drill.follow("Rejoin the other regions").await;
    drill.await_status("cluster-cli status", "webhook create deploy").await;
    let failed = drill.attempt("owner", "cluster-cli status --check").await.expect_err("secrets are lost");
    let repairs =
        printed.lines().filter(|line| line.starts_with("  - ")).flat_map(|line| line.split('`').skip(1).step_by(2));
    assert_eq!(repairs.clone().count(), 3, "{printed}");
    for repair in repairs {
        assert!(failed.contains(repair), "{failed}");
        drill.run("owner", &repair.replace("URL", &receiver.url)).await;
    }
    drill.await_status("cluster-cli status --check", "virginia").await;
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn owner_who_was_away_stays_logged_in_after_every_node_changed() {
    let mut drill = Drill::new(Cluster::start_with_spare(1, 2, options()).await).await;
    for (old, new) in [(0, 1), (1, 2)] {
        drill.start(new).await;
        drill.cluster.join(new, old, None).await;
        drill.cluster.await_ready().await;
        let (name, endpoint) = (drill.cluster.regions[old].name, drill.cluster.regions[new].endpoint());
        drill.run("elsewhere", &format!("cluster-cli leave {name} --yes --endpoint {endpoint}")).await;
        drill.cluster.stop(old).await;
        drill.cluster.await_ready().await;
    }
    drill.run("owner", "cluster-cli status --endpoint 10.3.0.4:7000").await;
    assert!(
        drill.run("owner", "cluster-cli whoami --json").await.contains(r#""name":"owner""#),
        "the endpoint is remembered"
    );
    drill.cluster.finish().await;
}
