//! The notifications that a node sends to systemd.

use std::fs;
use std::os::unix::net::UnixDatagram;

use tests::cluster::WAIT_TIMEOUT;
use tokio::time::Instant;

use crate::lifecycle::unattended_bootstrap::Node;

fn node_with_notify_socket() -> (Node, UnixDatagram) {
    let mut node = Node::new("paris", "init");
    let socket = UnixDatagram::bind(node.path("notify")).expect("a socket");
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a valid timeout");
    node.set("NOTIFY_SOCKET", node.path("notify").display());
    node.set("LONGSHORE_SHUTDOWN_LAME_DUCK", "0s");
    (node, socket)
}

fn receive(socket: &UnixDatagram) -> Option<String> {
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..length]).trim_end().to_owned())
}

fn await_notification(socket: &UnixDatagram, expected: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while receive(socket).as_deref() != Some(expected) {
        assert!(Instant::now() < deadline, "the node did not send {expected}");
    }
}

#[tokio::test]
async fn node_reports_its_lifecycle() {
    let (mut node, socket) = node_with_notify_socket();
    node.start();
    await_notification(&socket, "READY=1");
    fs::write(node.path("init"), "").expect("the test directory is writable");
    await_notification(&socket, "STATUS=serving pulls and pushes");
    let process = node.process.as_mut().expect("the node runs");
    process.terminate();
    await_notification(&socket, "STOPPING=1");
    assert!(process.await_exit(WAIT_TIMEOUT).await.success());
}

#[test]
#[ignore = "runs by area"]
fn node_keeps_pinging_the_watchdog() {
    let (mut node, socket) = node_with_notify_socket();
    node.set("WATCHDOG_USEC", 200_000);
    node.start();
    for _ in 0..3 {
        await_notification(&socket, "WATCHDOG=1");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn node_that_cannot_open_its_data_is_never_ready() {
    let (mut node, socket) = node_with_notify_socket();
    fs::create_dir(node.path("data")).expect("the test directory is writable");
    fs::write(node.path("data/identity"), "junk").expect("the test directory is writable");
    node.start();
    assert!(!node.process.as_mut().expect("the node runs").await_exit(WAIT_TIMEOUT).await.success());
    socket.set_nonblocking(true).expect("a socket");
    assert!(std::iter::from_fn(|| receive(&socket)).all(|message| message != "READY=1"));
}
