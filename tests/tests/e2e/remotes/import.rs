//! Imports from a registry.

mod content;
mod downloads;
mod faults;
mod lifecycle;
mod optional_requests;
mod pruning;
mod takeover;

use serde_json::Value;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::source_registry::SourceRegistry;
use tests::wait;

/// One region, and the source of the import `old`.
struct Migration {
    cluster: Cluster,
    source: SourceRegistry,
    cli: Operator,
}

impl Migration {
    async fn new() -> Migration {
        Migration::with_source(SourceRegistry::start().await).await
    }

    async fn with_source(source: SourceRegistry) -> Migration {
        let cluster = Cluster::start(1, Options { allowed: vec!["import_failed"], ..Options::default() }).await;
        Migration { cli: Operator(cluster.regions[0].endpoint()), cluster, source }
    }

    /// Pushes a new image to the source.
    async fn seed(&self, repository: &str, tag: &str, seed: u64) -> Image {
        let image = Image::new(seed, &[1000]);
        self.source.push_image(repository, tag, &image).await;
        image
    }

    fn start_command(&self, flags: &str) -> String {
        format!("import start old --from {} {} {flags}", self.source.url(), self.source.allow_flags()).trim().to_owned()
    }

    /// Runs a pass, and returns the status after it.
    async fn import(&self, flags: &str) -> Value {
        self.cli.run(&self.start_command(flags)).await;
        self.await_idle().await
    }

    async fn await_idle(&self) -> Value {
        await_status(&self.cli, |status| status["busy"] == false).await
    }

    async fn assert_pulls(&self, repository: &str, reference: &str, image: &Image) {
        self.cluster.at(0).pull_image(repository, reference, image).await.expect(reference);
    }

    async fn tags(&self, repository: &str) -> Vec<String> {
        self.cluster.at(0).tags(repository).await.expect("the repository exists")
    }
}

async fn await_status(cli: &Operator, is_reached: impl Fn(&Value) -> bool) -> Value {
    wait::until("the import's status", 4 * WAIT_TIMEOUT, || async {
        let status = cli.json("import status old").await?.remove(0);
        if is_reached(&status) { Ok(status) } else { Err(status.to_string()) }
    })
    .await
}

/// Formats each problem as `KIND REPOSITORY REFERENCE`.
fn subjects(problems: &Value) -> Vec<String> {
    let subject = |problem: &Value| ["kind", "repository", "reference"].map(|key| text(&problem[key])).join(" ");
    problems.as_array().expect("a list").iter().map(subject).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// The flags for the login `ci:secret`.
fn login_flags(cluster: &Cluster) -> String {
    let file = cluster.directory().join("source-password");
    std::fs::write(&file, "secret").expect("the test directory is writable");
    format!("--username ci --password-file {}", file.display())
}
