//! One whole node inside the test process, with its real listeners, management API and console.

use std::net::SocketAddr;
use std::sync::Arc;

use consensus::SealKeys;
use http::{Method, StatusCode};
use node::config::{Config, Source};
use node::run::TaskGroups;
use node::server::Server;
use node::telemetry::Logs;
use proto::admin::{SetEventsRequest, SetRoleRequest, WebhookEgress};
use serde_json::{Value, json};
use test_support::ports::Ports;
use tests::admin::Admin;
use tests::api::{Api, PASSWORD, tenants};
use tests::client::{HttpRequest, basic};
use tests::cluster::WAIT_TIMEOUT;
use tests::console::Visitor;
use tests::receiver::Receiver;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::wait;
use tokio::runtime::Handle;

pub(crate) struct Fixture {
    /// The registry listener.
    pub(crate) address: SocketAddr,
    /// The robot `tests`. It has the role `operate`, and may push everywhere.
    pub(crate) operator: Api,
    /// Calls through the admin socket, which has the role `own`.
    pub(crate) owner: Admin,
    /// Webhooks may send here.
    pub(crate) receiver: Receiver,
    server: Arc<Server>,
    groups: TaskGroups,
    _directory: tempfile::TempDir,
    _ports: Ports,
}

impl Fixture {
    /// A node that does not require login.
    pub(crate) async fn open() -> Fixture {
        Fixture::boot(&[]).await
    }

    /// A node that requires login.
    pub(crate) async fn start() -> Fixture {
        Fixture::start_with(&[]).await
    }

    /// Each setting is a `section.key` and its TOML value.
    pub(crate) async fn start_with(settings: &[(&str, &str)]) -> Fixture {
        let mut fixture = Fixture::boot(settings).await;
        fixture.owner.require_login().await.unwrap();
        await_status(&fixture.anonymous(), "/v2/", StatusCode::UNAUTHORIZED).await;
        await_status(&fixture.operator, "/token", StatusCode::OK).await;
        fixture
    }

    async fn boot(settings: &[(&str, &str)]) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let ports = Ports::reserve(2);
        let [address, peer] = [0, 1].map(|index| ports.address(index));
        let mut file = tests::config::base(address, peer, &directory.path().join("data"), "wan");
        for (key, value) in settings {
            file.set(key, *value);
        }
        let config = Config::parse("node.toml", &file.render(), &[], false, false).unwrap().config;
        let runtime = Handle::current();
        let started =
            node::run::start(config, Source::default(), SealKeys::default(), Logs::default(), &runtime, &runtime);
        let (server, groups) = started.unwrap();
        server.open().await.unwrap();

        let mut owner = init(&server, peer).await;
        let (secret, hash) = credentials::new_robot_secret();
        owner.set_robot("tests", &hash).await.unwrap();
        owner.grant("", "tests", true).await.unwrap();
        let operator = Api(Registry::at(address.to_string()).with_authorization(basic(&format!("tests:{secret}"))));
        let receiver = allowed_receiver(&owner).await;
        let fixture =
            Fixture { address, operator, owner, receiver, server, groups, _directory: directory, _ports: ports };
        fixture.set_role("tests", "operate").await;
        await_status(&fixture.anonymous(), "/readyz?for=push", StatusCode::OK).await;
        fixture
    }

    pub(crate) async fn stop(self) {
        node::run::drain(&self.server, &self.groups).await;
    }

    pub(crate) fn anonymous(&self) -> Api {
        Api(Registry::at(self.address.to_string()))
    }

    pub(crate) fn login(&self, name: &str, secret: &str) -> Api {
        Api(self.anonymous().0.with_authorization(basic(&format!("{name}:{secret}"))))
    }

    pub(crate) fn browser(&self, user: &str) -> Visitor {
        Visitor::at(self.address, &format!("{user}:{PASSWORD}"))
    }

    pub(crate) async fn set_role(&self, grantee: &str, role: &str) {
        let request = SetRoleRequest { grantee: grantee.to_owned(), role: role.to_owned() };
        self.owner.client().set_role(request).await.unwrap();
    }

    pub(crate) async fn grant(&self, grantee: &str, permission: &str, prefix: &str) {
        let [prefix, grantee] = [prefix, grantee].map(|name| name.replace('/', "%2F"));
        self.operator.create(&format!("/grants/{prefix}/{grantee}"), json!({ "permissions": [permission] })).await;
    }

    pub(crate) async fn add_user(&self, name: &str, permission: &str, prefix: &str) -> Api {
        self.operator.create(&format!("/users/{name}"), json!({ "password": PASSWORD })).await;
        self.grant(name, permission, prefix).await;
        self.login(name, PASSWORD)
    }

    pub(crate) async fn add_robot(&self, name: &str) -> Api {
        let created = self.operator.create(&format!("/robots/{name}"), json!({})).await;
        self.login(name, created["result"]["secret"].as_str().unwrap())
    }

    /// Returns the tenant's admin.
    pub(crate) async fn add_tenant(&self, team: &str) -> Api {
        tenants::add_tenant(&self.operator, &self.receiver, team).await;
        self.login(&format!("{team}-dev"), PASSWORD)
    }

    pub(crate) async fn await_resource(&self, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        wait::until(path, WAIT_TIMEOUT, || async {
            let resource = self.operator.get(path).await;
            if is_expected(&resource) { Ok(resource) } else { Err(resource.to_string()) }
        })
        .await
    }

    /// Waits until an upstream, import or mirror has no work left.
    pub(crate) async fn await_idle(&self, path: &str) -> Value {
        self.await_resource(path, |remote| remote["busy"] != true && remote["state"] != "syncing").await
    }
}

/// The body that creates an upstream, import or mirror for `registry`.
pub(crate) fn remote(registry: &SourceRegistry, settings: Value) -> Value {
    let mut body = json!({ "connection": { "url": registry.url(), "plain": true, "allow_networks": ["127.0.0.1"] } });
    body["settings"] = settings;
    body
}

/// Creates the cluster, and connects to its admin socket.
async fn init(server: &Server, peer: SocketAddr) -> Admin {
    Admin::connect(&peer.to_string()).await.unwrap().init("paris", "majority").await.unwrap();
    let socket = format!("unix:{}", server.admin_socket_path().display());
    wait::until("the admin socket", WAIT_TIMEOUT, || Admin::connect(&socket)).await
}

async fn allowed_receiver(owner: &Admin) -> Receiver {
    let receiver = Receiver::plain([127, 0, 0, 1].into()).await;
    let egress =
        WebhookEgress { networks: vec!["127.0.0.1".to_owned()], ports: vec![receiver.port.into()], plain: true };
    owner.client().set_events(SetEventsRequest { egress: Some(egress), ..Default::default() }).await.unwrap();
    receiver
}

async fn await_status(client: &Api, path: &str, status: StatusCode) {
    wait::until(path, WAIT_TIMEOUT, || async {
        client.0.expect(HttpRequest::new(Method::GET, path), status).await.map_err(|error| format!("{error:?}"))
    })
    .await;
}
