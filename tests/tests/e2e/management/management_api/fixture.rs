//! A cluster that requires login, with clients of its CLI and its management API.

use serde_json::json;
use tests::api::tenants::{self, source_with_image};
use tests::api::{Api, PASSWORD};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::receiver::Receiver;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::access::access_control::basic;

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) cli: Operator,
    pub(crate) receiver: Receiver,
    /// Has the role `operate`, and may push everywhere.
    pub(crate) operator: Api,
}

impl Fixture {
    pub(crate) async fn start(regions: usize) -> Fixture {
        let (cluster, cli, receiver) =
            crate::observability::webhooks::start(regions, Options { login: true, ..Options::default() }).await;
        cli.run("role set tests operate").await;
        Fixture { operator: Api(cluster.at(0)), cluster, cli, receiver }
    }

    pub(crate) fn anonymous(&self) -> Api {
        Api(Registry::at(self.cluster.regions[0].http.to_string()))
    }

    pub(crate) fn login(&self, name: &str, secret: &str) -> Api {
        Api(self.anonymous().0.with_authorization(basic(name, secret)))
    }

    pub(crate) async fn add_robot(&self, name: &str) -> Api {
        let created = self.operator.create(&format!("/robots/{name}"), json!({})).await;
        self.login(name, created["result"]["secret"].as_str().expect("a secret"))
    }

    /// Returns the tenant's admin.
    pub(crate) async fn add_tenant(&self, team: &str) -> Api {
        tenants::add_tenant(&self.operator, &self.receiver, team).await;
        self.login(&format!("{team}-dev"), PASSWORD)
    }

    pub(crate) async fn add_gate(&self, team: &str) {
        tenants::add_gate(&self.operator, team).await;
    }

    /// Runs [`add_commands`], and adds a site. The other registry listens until it is dropped.
    pub(crate) async fn add_remotes(&self, name: &str) -> SourceRegistry {
        let source = source_with_image().await;
        for command in add_commands(&source, name) {
            self.cli.run(&command).await;
        }
        crate::remotes::sites::add_site(&self.cluster, name).await;
        source
    }

    pub(crate) async fn await_delivered(&self) {
        wait::until("the webhooks to catch up", WAIT_TIMEOUT, || self.cli.check_delivered()).await;
    }
}

/// Commands that add an upstream, an import and a mirror, and leave them idle.
pub(crate) fn add_commands(source: &SourceRegistry, name: &str) -> [String; 3] {
    let remote = format!("{} --allow-http --allow-network 127.0.0.1", source.url());
    [
        format!("upstream create {name} --prefix cache --url {remote}"),
        format!("import start {name} --prefix imported --wait --from {remote}"),
        format!("mirror create mirrored {remote} --name {name} --wait"),
    ]
}
