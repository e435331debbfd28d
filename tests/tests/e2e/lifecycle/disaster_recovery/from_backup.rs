//! A scheduled backup brings back a whole cluster, or one namespace.

use std::fs;
use std::path::{Path, PathBuf};

use http::{Method, StatusCode};
use tests::bucket::MinioServer;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::Image;
use tests::metrics::metric;
use tests::wait;

use super::{DESTINATION, options, runbook};
use crate::manual::runbooks::Drill;

const LAST_SUCCESS: &str = "longshore_backup_last_success_timestamp_seconds";

type Settings = Vec<(&'static str, String)>;

fn image(seed: u64) -> Image {
    Image::new(seed, &[1_200_000])
}

/// A cluster in which only paris takes backups.
struct Site {
    drill: Drill,
    runbook: String,
    /// How paris reaches the destination.
    access: Settings,
}

impl Site {
    async fn start(regions: usize, minio: Option<&MinioServer>) -> Site {
        let mut drill = Drill::new(Cluster::start(regions, options()).await).await;
        let (from, destination, access) = match minio {
            Some(server) => {
                let values = server.settings_via(server.address(), "backups", "longshore");
                let keys = ["backup.bucket", "backup.bucket_endpoint", "backup.bucket_credentials"];
                let mut access: Settings = keys.into_iter().zip(values).map(|(key, (_, value))| (key, value)).collect();
                (DESTINATION, access.remove(0), access)
            }
            None => {
                let directory = quoted(drill.cluster.directory().join("backups").display());
                ("backups", ("backup.directory", directory), Vec::new())
            }
        };
        let key = quoted(drill.cluster.directory().join("backup.key").display());
        let schedule =
            [("backup.interval", quoted("1s")), ("backup.keep", "1000".to_owned()), ("backup.key_file", key)];
        drill.cluster.stop(0).await;
        drill.cluster.configure(0, &[&access[..], &schedule[..], &[destination][..]].concat());
        drill.start(0).await;
        drill.cluster.await_ready().await;
        Site { drill, runbook: runbook().replace(DESTINATION, from), access }
    }

    async fn cli(&mut self, arguments: &str) -> String {
        self.drill.run("owner", &format!("cluster-cli {arguments}")).await
    }

    async fn push(&self, repository: &str, tag: &str, seed: u64) {
        self.drill.cluster.at(0).push_image_with_retries(repository, tag, &image(seed), WAIT_TIMEOUT).await.expect(tag);
    }

    async fn pull(&self, region: usize, repository: &str, tag: &str, seed: u64) {
        let registry = self.drill.cluster.at(region);
        registry.pull_image_with_retries(repository, tag, &image(seed), WAIT_TIMEOUT).await.expect(tag);
    }

    /// Waits for a backup that starts after this call. Returns a time that selects no backup with later changes.
    async fn await_backup(&self) -> String {
        let mut times = vec![0];
        for _ in 0..4 {
            let last = times[times.len() - 1];
            let next = wait::until("a backup", WAIT_TIMEOUT, || async {
                let time = metric(&self.drill.cluster.regions[0], LAST_SUCCESS).await?;
                if time > last { Ok(time) } else { Err(format!("the last is of {time}")) }
            });
            times.push(next.await);
        }
        domain::calendar::format_rfc3339(times[3] * 1000)
    }

    /// The new machine takes no backups, and copies blobs in the background at this rate.
    fn configure_paris(&self, bandwidth: Option<&str>) {
        let limit = bandwidth.map(|rate| ("replication.bandwidth", quoted(rate)));
        self.drill.cluster.configure(0, &self.access.iter().cloned().chain(limit).collect::<Settings>());
    }

    async fn restart_paris(&mut self) {
        self.drill.cluster.kill(0);
        self.drill.start(0).await;
    }

    /// The backups in the directory, oldest first.
    fn backups(&self) -> Vec<PathBuf> {
        let mut files = files_under(&self.drill.cluster.directory().join("backups"));
        files.retain(|file| file.extension().is_some_and(|extension| extension == "backup"));
        files
    }
}

fn files_under(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        files.extend(if path.is_dir() { files_under(&path) } else { vec![path] });
    }
    files.sort();
    files
}

/// `destination` is where the backups are on this machine's disk.
async fn practise_and_restore(mut site: Site, destination: &Path) {
    for seed in 1..=8 {
        site.push("team/app", &format!("v{seed}"), seed).await;
    }
    site.await_backup().await;
    (0..2).for_each(|index| site.drill.cluster.destroy(index));
    site.configure_paris(Some("1kB/s"));
    let before = files_under(destination);
    let as_paris = site.runbook.replace("# spare", "# paris").replace("unix:", "unix:$PWD/");
    site.drill.follow_section(&as_paris, "Practise a restore").await;
    site.pull(0, "team/app", "v1", 1).await;
    site.drill.cluster.destroy(0);
    assert_eq!(files_under(destination), before, "a drill only reads");

    site.drill.follow_section(&site.runbook, "Restore from a backup").await;
    site.pull(0, "team/app", "v1", 1).await;
    let on_new_machine: String = site.runbook.split_inclusive('\n').filter(|line| !line.contains(" reset ")).collect();
    site.drill.follow_section(&on_new_machine, "Rejoin the other regions").await;
    site.pull(1, "team/app", "v2", 2).await;
    // A client that finds its layers sends only the manifest.
    for (region, seed) in [(0, 3), (1, 4)] {
        let registry = site.drill.cluster.at(region);
        for blob in &image(seed).blobs {
            let head = HttpRequest::new(Method::HEAD, format!("/v2/team/app/blobs/{}", blob.digest()));
            registry.expect(head, StatusCode::OK).await.expect("the backup has the blob");
        }
        let put = || async {
            registry
                .put_manifest("team/app", "again", &image(seed).manifest)
                .await
                .map_err(|error| format!("{error:?}"))
        };
        wait::until("the manifest to be accepted", WAIT_TIMEOUT, put).await;
    }
    site.cli("tags copy team/app:v5 prod/app:v5").await;
    site.restart_paris().await;
    site.drill.await_status("cluster-cli status --json --endpoint 10.1.0.4:7000", "of 16 blobs").await;
    site.drill.await_status("cluster-cli status --check --endpoint 10.1.0.4:7000", "restoring blobs from").await;
    let early = site.drill.attempt("owner", "cluster-cli verify").await.expect_err("blobs have no replica yet");
    assert!(early.contains("wait --for synced"), "{early}");
    let is_pinned = || files_under(destination).iter().any(|file| file.to_string_lossy().contains(".pin"));
    assert!(is_pinned(), "pruning must spare the backup");

    site.configure_paris(None);
    site.restart_paris().await;
    site.drill.cluster.await_ready().await;
    site.drill.follow_section(&site.runbook, "Finish a restore or recovery").await;
    assert!(!site.cli("status --json").await.contains("restore_running"));
    fs::remove_dir_all(destination).expect("the backup can be deleted");
    for seed in 1..=8 {
        site.pull(1, "team/app", &format!("v{seed}"), seed).await;
    }
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn cluster_serves_while_it_is_restored_from_a_directory() {
    let site = Site::start(2, None).await;
    let destination = site.drill.cluster.directory().join("backups");
    practise_and_restore(site, &destination).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cluster_serves_while_it_is_restored_from_a_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["backups"]) else { return };
    let site = Site::start(2, Some(&server)).await;
    practise_and_restore(site, &directory.path().join("objects/backups/longshore")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_takes_the_newest_intact_backup_up_to_a_time() {
    let mut site = Site::start(1, None).await;
    site.push("team/app", "prod", 1).await;
    let earlier = site.await_backup().await;
    site.push("team/app", "prod", 2).await;
    site.await_backup().await;
    // The store survives the first loss, but without the files that the backup's rows name.
    site.drill.cluster.kill(0);
    site.drill.run("paris", "longshore-node reset --yes --config node.toml").await;
    for file in files_under(&site.drill.cluster.regions[0].data().join("blobs/data")) {
        fs::remove_file(file).expect("a replica can be deleted");
    }
    site.configure_paris(None);
    let newest = site.backups().pop().expect("a backup");
    let bytes = fs::read(&newest).expect("a backup");
    fs::write(&newest, &bytes[..bytes.len() - 10]).expect("a truncated backup");
    fs::write(site.drill.cluster.directory().join("wrong.key"), "x".repeat(64)).expect("a key file");
    let restore = "longshore-node restore --region paris --config node.toml";
    for (options, cause) in [
        (format!("{} --key-file backup.key", newest.display()), "truncated"),
        ("--from backups --key-file wrong.key".to_owned(), "wrong.key"),
        ("--from backups --key-file backup.key --at 30d".to_owned(), "the oldest is of"),
    ] {
        let refused = site.drill.attempt("paris", &format!("{restore} {options}")).await.expect_err(cause);
        assert!(refused.lines().any(|line| line.starts_with("error") && line.contains(cause)), "{refused}");
    }
    for (options, seed) in [(String::new(), 2), (format!("--at {earlier}"), 1)] {
        site.drill.run("paris", &format!("{restore} --from backups --key-file backup.key {options}")).await;
        site.drill.start(0).await;
        site.drill.cluster.await_ready().await;
        // The first restore rotates the keys that the second one brings back.
        site.drill.follow("Log in again").await;
        site.cli("wait --for synced").await;
        site.cli("verify").await;
        site.pull(0, "team/app", "prod", seed).await;
        site.drill.cluster.destroy(0);
    }
    let cluster = newest.to_string_lossy().rsplit('-').nth(2).expect("a cluster id").to_owned();
    fs::write(newest.to_string_lossy().replace(&cluster, &"ab".repeat(16)), bytes).expect("another cluster's backup");
    let command = format!("{restore} --key-file backup.key");
    let refused = site.drill.attempt("paris", &format!("{command} --from backups")).await.expect_err("two clusters");
    assert_eq!(refused.lines().filter(|line| line.starts_with("  --from ")).count(), 2, "{refused}");
    let named = site.backups().into_iter().rfind(|file| file.to_string_lossy().contains(&cluster) && *file != newest);
    site.drill.run("paris", &format!("{command} --from {}", named.expect("a backup").display())).await;
    site.drill.start(0).await;
    site.pull(0, "team/app", "prod", 2).await;
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn namespace_returns_as_it_was_and_nothing_else_changes() {
    let mut site = Site::start(1, None).await;
    for (repository, tag, seed) in [("payments/api", "prod", 1), ("payments/web", "v1", 2), ("payments-2/api", "v1", 3)]
    {
        site.push(repository, tag, seed).await;
    }
    let time = site.await_backup().await;
    site.cli("repo delete payments/web --yes").await;
    site.cli("trash purge payments/web --yes").await;
    for (repository, tag) in [("payments/api", "prod"), ("payments/api", "v3"), ("payments-2/api", "v1")] {
        site.push(repository, tag, 4).await;
    }
    site.await_backup().await;
    let refused = site.drill.attempt("owner", "cluster-cli restore payments/web").await.expect_err("it was deleted");
    assert!(refused.contains("no such repository"), "{refused}");
    let command = format!("cluster-cli restore payments --at {time}");
    let refused = site.drill.attempt("owner", &command).await.expect_err("a tag would move");
    assert!(refused.contains("--yes"), "{refused}");
    site.drill.run("owner", &format!("{command} --dry-run")).await;
    site.pull(0, "payments/api", "prod", 4).await;
    site.drill.cluster.at(0).manifest("payments/web", "v1").await.expect_err("nothing has changed yet");

    let runbook = runbook().replace("--at 3h", &format!("--at {time}"));
    let printed = site.drill.follow_section(&runbook, "Restore a namespace").await;
    for line in ["move     payments/api:prod", "keep     payments/api:v3", "restore  payments/web:v1"] {
        assert!(printed.contains(line), "{printed}");
    }
    for (repository, tag, seed) in
        [("payments/api", "prod", 1), ("payments/web", "v1", 2), ("payments/api", "v3", 4), ("payments-2/api", "v1", 4)]
    {
        site.pull(0, repository, tag, seed).await;
    }
    assert_eq!(site.cli("import list --json").await.trim(), "");
    site.push("payments/web", "v2", 5).await;
    site.cli("image delete payments/web:v1 --yes").await;
    site.cli(&format!("restore payments/web --at {time}")).await;
    site.pull(0, "payments/web", "v1", 2).await;
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn changes_between_the_backup_and_the_time_are_not_undone() {
    let mut site = Site::start(1, None).await;
    for tag in ["prod", "stable", "old"] {
        site.push("app", tag, 1).await;
    }
    site.await_backup().await;
    site.drill.cluster.stop(0).await;
    let directory = quoted(site.drill.cluster.directory().join("backups").display());
    site.drill.cluster.configure(0, &[("backup.directory", directory)]);
    site.drill.start(0).await;
    site.push("app", "prod", 2).await;
    site.push("app", "stable", 2).await;
    site.cli("tags delete app:old --yes").await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    site.push("app", "prod", 3).await;

    site.cli(&format!("restore app --at {} --yes", domain::calendar::format_rfc3339(now * 1000))).await;
    site.pull(0, "app", "prod", 2).await;
    site.pull(0, "app", "stable", 2).await;
    site.drill.cluster.at(0).manifest("app", "old").await.expect_err("it was already deleted then");
    site.drill.cluster.finish().await;
}
