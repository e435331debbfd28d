//! The harness keeps its nodes away from cloud services.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::receiver::{Reaction, Receiver};
use tests::wait;

/// Every variable that replaces the address of a metadata or token service in `object_store`.
const CREDENTIAL_ENDPOINTS: [&str; 6] = [
    "AWS_ENDPOINT_URL_STS",
    "AWS_METADATA_ENDPOINT",
    "AZURE_AUTHORITY_HOST",
    "GCE_METADATA_HOST",
    "GCE_METADATA_IP",
    "IDENTITY_ENDPOINT",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reaches_its_mock_bucket_and_no_credential_service() {
    let (mock, (sender, requests)) = (Receiver::plain([127, 0, 0, 1].into()).await, mpsc::channel());
    mock.set_behaviour(move |request| {
        sender.send(request.clone()).ok();
        Reaction::Respond(403)
    });
    let mut cluster = Cluster::uninitialized(1, Options::default()).await;
    let keys = cluster.directory().join("bucket-keys");
    fs::write(&keys, "aws_access_key_id = mock-key\naws_secret_access_key = mock-secret\n")
        .expect("the file is written");
    let settings = [
        ("storage.bucket", quoted("s3://mock/blobs")),
        ("storage.bucket_endpoint", quoted(&mock.url)),
        ("storage.bucket_credentials", quoted(keys.display())),
    ];
    cluster.configure(0, &settings);
    cluster.restart(0);
    let region = &cluster.regions[0];
    let mut admin = wait::until("the node to listen", WAIT_TIMEOUT, || region.admin()).await;

    let environment = fs::read(format!("/proc/{}/environ", region.process().id())).expect("the node is our child");
    let environment = String::from_utf8_lossy(&environment);
    let environment: BTreeMap<_, _> = environment.split('\0').filter_map(|entry| entry.split_once('=')).collect();
    for name in CREDENTIAL_ENDPOINTS {
        let value = environment.get(name).unwrap_or_else(|| panic!("{name} is not set"));
        let address: SocketAddr = value.trim_start_matches("http://").parse().expect("the value is an address");
        assert!(
            address.ip().is_loopback() && TcpStream::connect(address).is_err(),
            "{name} is not a closed loopback port"
        );
    }

    admin.init(region.name, "majority").await.expect_err("the mock denies every request");
    let requests: Vec<_> = requests.try_iter().collect();
    assert!(!requests.is_empty(), "the node did not use the configured endpoint");
    for request in requests {
        assert!(request.path.starts_with("/mock"), "{request:?}");
        assert!(request.header("authorization").contains("Credential=mock-key/"), "{request:?}");
    }
}
