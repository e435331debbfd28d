//! Tests that an interrupted recovery is safe.

use super::*;
use crate::tests::single_node::stopped_single_node;

#[tokio::test]
async fn interrupted_recovery_blocks_start_and_can_resume() {
    let dir = tempfile::tempdir().expect("folder");
    let config = stopped_single_node(dir.path()).await;
    let databases = loop {
        match lock_databases(&config) {
            Ok(databases) => break databases,
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
        }
    };
    let identity = identity_file::read(&config.data).expect("reads").expect("a member");
    let next = IdentityFile { incarnation: Incarnation(77), ..identity.clone() };
    write_identity_header(&databases[0].0, &next.identity_header()).expect("writes");
    drop(databases);
    let started =
        super::super::open(config.clone(), Some(identity.store.into()), runtime::Tasks::new()).await.map(drop);
    assert!(started.is_err(), "starting would make it the only voter of the old incarnation");
    let recovered = recover(&config, &mut |_, _| Ok(())).expect("recovery resumes");
    assert_eq!(recovered.incarnation, next.incarnation);
    assert_eq!(identity_file::read(&config.data).expect("reads"), Some(next));
}
