//! Every disk is lost. A metadata backup and exports bring the cluster back.

use serde_json::json;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::source_registry::SourceRegistry;

use super::{RUNBOOK, options};
use crate::runbooks::Drill;

struct Site {
    drill: Drill,
    runbook: String,
    hub: SourceRegistry,
    _exports: tempfile::TempDir,
}

fn image(seed: u64) -> Image {
    Image::new(seed, &[3_000])
}

impl Site {
    /// Two regions with policies, images and a partly filled cache, after the full export.
    async fn start() -> Site {
        let exports = tempfile::tempdir().expect("a temporary directory");
        let mut options = options();
        options.settings.push(("import.directories", json!([exports.path()]).to_string()));
        let mut site = Site {
            drill: Drill::new(Cluster::start(2, options).await).await,
            runbook: RUNBOOK.replace(" /backup/", &format!(" {}/", exports.path().display())),
            hub: SourceRegistry::start().await,
            _exports: exports,
        };
        site.cli("policy set team --trash 7d --immutable-tags 'v*' --quota 20KB --retention last=9 --durability 2")
            .await;
        site.cli("policy set us --placement virginia").await;
        site.cli("robot create ci").await;
        site.hub.push_index("base", "v1", &[&image(20), &image(21)]).await;
        site.cli(&format!("upstream add hub --url {} {}", site.hub.url(), site.hub.allow_flags())).await;
        site.drill.cluster.at(0).manifest("hub/base", "v1").await.expect("the cache fetches the index");
        site.pull("hub/base", &image(20).manifest.digest, 20).await;
        for (repository, tag, seed) in
            [("team/app", "prod", 1), ("team/app", "v1", 2), ("team/leak", "v1", 3), ("team/app", "old", 4)]
        {
            site.push(repository, tag, seed).await;
        }
        let index = Manifest::index(&[&image(3).manifest]);
        site.drill.cluster.at(0).put_manifest("team/leak", "multi", &index).await.expect("a push");
        site.export("/full").await;
        site.cli("image delete team/app:old --yes").await;
        site
    }

    async fn cli(&mut self, arguments: &str) -> String {
        self.drill.run("owner", &format!("cluster-cli {arguments}")).await
    }

    /// Runs the runbook's first export command that contains `part`.
    async fn export(&mut self, part: &str) {
        let line = self.runbook.lines().find(|line| line.starts_with("cluster-cli export") && line.contains(part));
        self.drill.run("owner", line.expect(part)).await;
    }

    async fn push(&self, repository: &str, tag: &str, seed: u64) {
        self.drill.cluster.at(0).push_image_with_retries(repository, tag, &image(seed), WAIT_TIMEOUT).await.expect(tag);
    }

    async fn pull(&self, repository: &str, tag: &str, seed: u64) {
        self.drill.cluster.at(0).pull_image_with_retries(repository, tag, &image(seed), WAIT_TIMEOUT).await.expect(tag);
    }

    /// Makes changes that the earlier policy would refuse.
    async fn move_tags(&mut self) {
        self.cli("policy set team --immutable-tags 'x*' --quota 1MB").await;
        for (repository, tag, seed) in NEWEST {
            self.push(repository, tag, seed).await;
        }
    }

    async fn purge_leak(&mut self) {
        self.cli("repo delete team/leak --yes").await;
        self.cli("trash purge team/leak --yes").await;
    }

    fn lose_everything(&mut self) {
        (0..2).for_each(|index| self.drill.cluster.destroy(index));
        self.hub.set_down(true);
    }

    async fn rejoin_and_check(&mut self) {
        self.drill.start(1).await;
        self.drill.cluster.join(1, 0, None).await;
        self.drill.await_status("cluster-cli status --check", "virginia").await;
        self.drill.await_status("cluster-cli verify", "").await;
        for (repository, tag, seed) in NEWEST {
            self.pull(repository, tag, seed).await;
        }
        self.drill.cluster.at(0).manifest("team/leak", &image(3).manifest.digest).await.expect_err("it was purged");
        assert!(!self.cli("trash list").await.contains("leak"));
        assert!(!self.cli("repo list").await.contains("leak"));
        assert!(self.cli("robot list --json").await.contains(r#""ci""#));
        assert!(self.cli("policy explain us").await.contains("virginia"));
    }
}

const NEWEST: [(&str, &str, u64); 4] =
    [("team/app", "prod", 5), ("team/app", "v1", 6), ("team/new", "v1", 7), ("us/app", "v1", 8)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_export_decides_the_tags() {
    let mut site = Site::start().await;
    site.drill.follow("Take a backup").await;
    site.move_tags().await;
    site.purge_leak().await;
    site.export("--since").await;
    site.lose_everything();
    site.drill.follow_section(&site.runbook, "Restore after a total loss").await;
    site.rejoin_and_check().await;
    site.pull("hub/base", &image(20).manifest.digest, 20).await;
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_backup_decides_the_tags_and_names_what_no_export_has() {
    let mut site = Site::start().await;
    site.move_tags().await;
    site.push("team/app", "prod", 1).await;
    site.export("--since").await;
    site.push("team/app", "prod", 5).await;
    site.push("team/app", "late", 9).await;
    site.purge_leak().await;
    site.drill.follow("Take a backup").await;
    site.lose_everything();
    site.drill.follow("Restore from a backup").await;
    site.cli("wait --for ready=paris").await;
    let import = site.runbook.lines().find(|line| line.contains("--restore")).expect("the runbook imports");
    let failed = site.drill.attempt("owner", import).await.expect_err("one image is lost");
    assert!(failed.contains("team/app:late"), "{failed}");
    site.drill.attempt("owner", "cluster-cli import finish restore").await.expect_err("the loss is a difference");
    site.cli("policy set team --durability majority").await;
    site.cli("image delete team/app:late --yes").await;
    site.cli("import finish restore").await;
    site.rejoin_and_check().await;
    site.cli("trash restore team/app:old").await;
    site.pull("team/app", "old", 4).await;
    site.drill.cluster.finish().await;
}
