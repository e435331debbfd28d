//! Tests the workload, checker and report together, on a local cluster whose nodes are killed in turn.

use std::time::Duration;

use http::Method;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options};
use tests::concurrent::{self, Fixtures, Recorder};
use tests::history::{Read, ReadConsistency, ReadTarget, Request};
use tests::scale;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::{MemberEndpoints, WorkloadConfig, final_reads, start};
use crate::checker::{VerdictStatus, check_all};
use crate::clock::Clock;
use crate::coverage::Goal;
use crate::fault::FaultSpec;
use crate::invariant::Invariant;
use crate::journal::{Fault, FaultKind, Injection, Journal, Phase, PhaseKind, Span};
use crate::observations::{InvalidResponseKind, Observations};

/// The invariants that this test must exercise. The others need the network, disks or nemesis of a full run.
const REQUIRED: [Invariant; 8] = [
    Invariant::DocumentedResponses,
    Invariant::Durability,
    Invariant::CompleteImages,
    Invariant::ContentIntegrity,
    Invariant::Convergence,
    Invariant::Policies,
    Invariant::ResumableUploads,
    Invariant::StateAgreement,
];
/// Bounds the test on a machine that is too slow to reach the goal.
const KILLS_MAX: u64 = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn invariants_hold_while_nodes_are_killed() {
    let seed = scale::seed("clients and checkers");
    let allowed = vec![tests::logs::ANY_CODE];
    // A node dies every three seconds. With longer elections, few writes would have a known outcome.
    let mut cluster = Cluster::start(3, Options { allowed, ..Options::short_timeouts() }).await;
    let clock = Clock::start();
    let endpoint = |member: &tests::cluster::Region| MemberEndpoints {
        name: member.name.to_owned(),
        region: member.member.region.to_owned(),
        http: member.http,
        admin: member.endpoint(),
    };
    let endpoints: Vec<MemberEndpoints> = cluster.regions.iter().map(endpoint).collect();
    let running = start(endpoints.clone(), WorkloadConfig { seed, clients: 12, ..WorkloadConfig::default() }, clock);
    let mut journal = Journal {
        scenario: "sequential kills".to_owned(),
        seed,
        members: endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
        ..Journal::default()
    };
    let begin = clock.now();
    let (goal, kills_min) = (Goal::new(&REQUIRED, &[FaultSpec::Kill]), scale::scaled(6, 60));
    for round in 0..kills_min.max(KILLS_MAX) {
        if round >= kills_min && goal.shortfall(&journal, running.progress()).is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let index = usize::try_from(round % 3).expect("three members");
        let begin = clock.now();
        cluster.kill(index);
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.restart(index);
        let span = Span { name: "kill -9".to_owned(), begin, end: clock.now() };
        let members = vec![endpoints[index].name.clone()];
        journal.faults.push(Fault { span, kind: FaultKind::Other, members, outcome: Injection::Done });
    }
    let mut observations = running.stop().await;
    journal.phases.push(Phase::new(PhaseKind::Main, begin, clock.now()));
    let begin = clock.now();
    final_reads(&endpoints, &mut observations, clock).await;
    journal.phases.push(Phase::new(PhaseKind::Final, begin, clock.now()));

    let verdicts = check_all(&journal, &observations);
    if let Some(folder) = std::env::var_os("JEPSEN_REPORT") {
        crate::report::write(folder.as_ref(), &journal, &observations, &verdicts, "cargo test --bin jepsen")
            .expect("the report is written");
    }
    for verdict in &verdicts {
        println!("{} {}: {:?} ({})", verdict.number, verdict.statement, verdict.status, verdict.basis);
    }
    if verdicts.iter().any(|verdict| matches!(verdict.status, VerdictStatus::Broken(_))) {
        // Save the run next to the nodes' logs and data, for `jepsen judge`.
        let folder = cluster.directory();
        journal.write(folder).and_then(|()| observations.write(folder)).expect("the run is saved");
        panic!("an invariant is broken; inspect it with `jepsen judge {}`", folder.display());
    }
    for verdict in verdicts.iter().filter(|verdict| REQUIRED.contains(&verdict.invariant)) {
        assert_eq!(verdict.status, VerdictStatus::Holds, "{:?}", verdict.invariant);
    }
    cluster.finish().await;
}

/// Reads `target` from a loopback server that sends `response`, and returns how the resulting violations are
/// classified.
async fn classify_response(fixtures: &Fixtures, target: ReadTarget, response: Vec<u8>) -> Vec<InvalidResponseKind> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = concurrent::RegionClient { index: 0, http: Client::new(listener.local_addr().unwrap().to_string()) };
    let serve = async {
        let mut request = BufReader::new(listener.accept().await.unwrap().0).lines();
        while request.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
        request.get_mut().write_all(&response).await.unwrap();
    };
    let request = Request::Read(Read {
        repository: "app".into(),
        target,
        consistency: ReadConsistency::Usual,
        min_revision: None,
    });
    let record = Recorder::default();
    tokio::join!(serve, record.send_recorded((0, &endpoint), fixtures, request, HttpRequest::new(Method::GET, "/")));
    let mut observations = Observations::default();
    observations.add_invalid_responses(record.violations());
    observations.invalid_response_kinds
}

#[tokio::test]
async fn corrupt_bodies_are_classified_as_corrupt_content() {
    let fixtures = Fixtures::new(7);
    let (stored, blob) = (&fixtures.manifests[0], fixtures.blobs[0].digest.clone());
    let response = |media_type: &str| {
        let (digest, length) = (&stored.digest, stored.manifest.body.len());
        let head = format!("docker-content-digest: {digest}\r\ncontent-type: {media_type}\r\ncontent-length: {length}");
        format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{}", "x".repeat(length)).into_bytes()
    };
    let manifest = ReadTarget::Manifest(stored.digest.clone());
    for (target, media_type, expected) in [
        (ReadTarget::GetBlob(blob), "application/octet-stream", InvalidResponseKind::CorruptContent),
        (manifest.clone(), stored.manifest.media_type, InvalidResponseKind::CorruptContent),
        (manifest, "text/plain", InvalidResponseKind::Undocumented),
    ] {
        assert_eq!(classify_response(&fixtures, target, response(media_type)).await, [expected], "{media_type}");
    }
}
