//! Every disk is lost. A metadata backup and exports bring the cluster back.

use serde_json::json;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::source_registry::SourceRegistry;

use super::{options, runbook};
use crate::manual::runbooks::Drill;

const EXPORTS: &str = include_str!("../../../../../docs/operating/export.md");

struct Site {
    drill: Drill,
    runbook: String,
    hub: SourceRegistry,
    exports: tempfile::TempDir,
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
            runbook: EXPORTS.replace(" /backup/", &format!(" {}/", exports.path().display())),
            hub: SourceRegistry::start().await,
            exports,
        };
        site.cli(
            "policy set team --trash 7d --immutable-tags 'v*' --quota 20KB --retention last=9 --durability 2 --yes",
        )
        .await;
        site.cli("policy set us --placement virginia").await;
        site.cli("robot create ci").await;
        site.hub.push_index("base", "v1", &[&image(20), &image(21)]).await;
        site.cli(&format!("upstream create hub --url {} {}", site.hub.url(), site.hub.allow_flags())).await;
        site.drill.cluster.at(0).manifest("hub/base", "v1").await.expect("the cache fetches the index");
        site.pull("hub/base", &image(20).manifest.digest, 20).await;
        for (repository, tag, seed) in
            [("team/app", "prod", 1), ("team/app", "v1", 2), ("team/leak", "v1", 3), ("team/app", "old", 4)]
        {
            site.push(repository, tag, seed).await;
        }
        let index = Manifest::index(&[&image(3).manifest]);
        site.drill.cluster.at(0).put_manifest("team/leak", "multi", &index).await.expect("a push");
        site.export("--output /backup/full").await;
        site.cli("image delete team/app:old --yes").await;
        site
    }

    async fn cli(&mut self, arguments: &str) -> String {
        self.drill.run("owner", &format!("cluster-cli {arguments}")).await
    }

    async fn export(&mut self, options: &str) {
        self.attempt(&format!("export / {options}")).await.expect("an export");
    }

    async fn push(&self, repository: &str, tag: &str, seed: u64) {
        self.drill.cluster.at(0).push_image_with_retries(repository, tag, &image(seed), WAIT_TIMEOUT).await.expect(tag);
    }

    async fn pull(&self, repository: &str, tag: &str, seed: u64) {
        self.drill.cluster.at(0).pull_image_with_retries(repository, tag, &image(seed), WAIT_TIMEOUT).await.expect(tag);
    }

    /// Makes changes that the earlier policy would refuse.
    async fn move_tags(&mut self) {
        self.cli("policy set team --immutable-tags 'x*' --quota 1MB --yes").await;
        for (repository, tag, seed) in NEWEST {
            self.push(repository, tag, seed).await;
        }
    }

    async fn purge_leak(&mut self) {
        self.cli("repo delete team/leak --yes").await;
        self.cli("trash purge team/leak --yes").await;
    }

    /// Runs a command whose paths start with `/backup/`.
    async fn attempt(&mut self, arguments: &str) -> Result<String, String> {
        let arguments = arguments.replace(" /backup/", &format!(" {}/", self.exports.path().display()));
        self.drill.attempt("owner", &format!("cluster-cli {arguments} 2>&1")).await
    }

    async fn restore_metadata(&mut self) {
        self.lose_everything();
        self.drill.follow_with_file(&runbook(), "Restore from a backup").await;
        self.cli("wait --for ready=paris").await;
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
#[ignore = "runs in CI"]
async fn newer_export_decides_the_tags() {
    let mut site = Site::start().await;
    site.drill.take_backup().await;
    site.move_tags().await;
    site.purge_leak().await;
    site.export("--output /backup/monday --since /backup/full").await;
    site.restore_metadata().await;
    site.drill.follow_section(&site.runbook, "Restore from exports").await;
    site.rejoin_and_check().await;
    site.pull("hub/base", &image(20).manifest.digest, 20).await;
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn newer_backup_decides_the_tags_and_names_what_no_export_has() {
    let mut site = Site::start().await;
    site.move_tags().await;
    site.push("team/app", "prod", 1).await;
    site.export("--output /backup/monday --since /backup/full").await;
    site.push("team/app", "prod", 5).await;
    site.push("team/app", "late", 9).await;
    site.purge_leak().await;
    site.drill.take_backup().await;
    site.restore_metadata().await;
    let import = site.runbook.lines().find(|line| line.contains("--restore")).expect("the runbook imports");
    let failed = site.drill.attempt("owner", import).await.expect_err("one image is lost");
    assert!(failed.contains("team/app:late"), "{failed}");
    site.drill.attempt("owner", "cluster-cli import finish restore").await.expect_err("the loss is a difference");
    site.cli("policy set team --durability majority").await;
    site.cli("image delete team/app:late --yes").await;
    site.cli("import finish restore --yes").await;
    site.rejoin_and_check().await;
    site.cli("trash restore team/app:old").await;
    site.pull("team/app", "old", 4).await;
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn older_export_does_not_undo_a_newer_one() {
    let mut site = Site::start().await;
    site.drill.take_backup().await;
    site.push("team/leak", "again", 3).await;
    site.attempt("export / --output /backup/older").await.expect("an export");
    site.move_tags().await;
    site.purge_leak().await;
    site.export("--output /backup/monday --since /backup/full").await;
    site.restore_metadata().await;
    site.attempt("import start first --restore --from /backup/older --wait").await.expect("an import");
    let newest = "import start restore --restore --from /backup/monday --base /backup/full --wait";
    let announced = site.attempt(newest).await.expect("an import");
    assert!(announced.contains("deletes team/leak:v1") && announced.contains("moves team/app:prod"), "{announced}");
    site.cli("policy set team --durability majority").await;
    site.cli("trash purge team/leak --yes").await;
    site.cli("import finish restore --yes").await;
    site.cli("import finish first --yes").await;
    for name in ["second", "restore"] {
        site.attempt(&format!("import start {name} --restore --from /backup/older --wait")).await.expect(name);
        site.cli(&format!("import finish {name} --yes")).await;
    }
    site.rejoin_and_check().await;
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn retention_keeps_the_newest_tags_after_a_restore() {
    let mut site = Site::start().await;
    site.cli("policy set ci --retention last=9 --yes").await;
    site.push("ci/app", "repeated", 30).await;
    site.push("ci/app", "first", 31).await;
    site.drill.take_backup().await;
    site.push("ci/app", "second", 32).await;
    site.push("ci/app", "third", 33).await;
    site.attempt("export / --output /backup/sunday --since /backup/full").await.expect("an export");
    site.push("ci/app", "fourth", 34).await;
    site.push("ci/app", "repeated", 30).await;
    site.attempt("export / --output /backup/monday --since /backup/sunday").await.expect("an export");
    site.restore_metadata().await;
    site.push("ci/app", "afterwards", 35).await;
    let import = "import start restore --restore --from /backup/monday --base /backup/full --wait";
    site.attempt(import).await.expect_err("a base is missing");
    site.attempt(&format!("{import} --base /backup/sunday")).await.expect("the series is complete");
    site.cli("import finish restore --yes").await;
    site.cli("policy set ci --retention last=3 --yes").await;
    site.cli("gc run").await;
    assert_eq!(site.drill.cluster.at(0).tags("ci/app").await.expect("a list"), ["afterwards", "fourth", "repeated"]);
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_keeps_the_order_of_tags_whose_puts_share_their_commits() {
    let mut site = Site::start().await;
    // The order of the pushes is not that of the names.
    let tags = Vec::from_iter((0..40).map(|number| format!("v{:02}", number * 7 % 40)));
    for tag in &tags[30..] {
        site.push("ci/app", tag, 30).await;
    }
    site.drill.take_backup().await;
    for tag in &tags {
        site.push("ci/app", tag, 30).await;
    }
    site.attempt("export / --output /backup/monday --since /backup/full").await.expect("an export");
    site.restore_metadata().await;
    let import = "import start restore --restore --from /backup/monday --base /backup/full --wait";
    site.attempt(import).await.expect("an import");
    site.cli("import finish restore --yes").await;
    for count in [25, 13, 4] {
        site.cli(&format!("policy set ci --retention last={count} --yes")).await;
        site.cli("gc run").await;
        let mut newest = tags[tags.len() - count..].to_vec();
        newest.sort();
        assert_eq!(site.drill.cluster.at(0).tags("ci/app").await.expect("a list"), newest);
    }
    site.drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pruning_import_announces_only_the_deletions_that_immutability_permits() {
    let mut site = Site::start().await;
    site.cli("policy set team --immutable-tags 'x*' --yes").await;
    site.purge_leak().await;
    site.export("--output /backup/monday --since /backup/full").await;
    site.cli("policy set copy --immutable-tags 'v*' --yes").await;
    let import = "import start copy --prefix copy --include 'team/*' --prune --prune-max 100 --wait --from";
    site.attempt(&format!("{import} /backup/full")).await.expect("an import");
    let printed = site.attempt(&format!("{import} /backup/monday")).await.expect_err("an immutable tag stays");
    assert!(printed.contains("deletes copy/team/app:old"), "{printed}");
    for kept in ["deletes copy/team/leak:v1".to_owned(), format!("deletes copy/team/leak@{}", image(3).manifest.digest)]
    {
        assert!(!printed.contains(&kept), "{printed}");
    }
    site.pull("copy/team/leak", "v1", 3).await;
    site.drill.cluster.finish().await;
}
