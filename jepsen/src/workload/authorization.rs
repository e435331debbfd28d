//! The authorization workload. One task grants, revokes and rotates a robot's access while others continuously push and
//! pull as that robot.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use tests::admin::Admin;
use tests::client::{HttpRequest, Payload, basic};
use tests::content::{Random, sha256};
use tests::image::Manifest;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::MemberEndpoints;
use super::connection::{Connection, Reply};
use crate::checker::count_authorization;
use crate::observations::{AccessAction, AccessStep, Attempt, Completion};

/// These prefixes stay open to anonymous clients, for the harness's canary requests.
const PUBLIC_PREFIXES: [&str; 5] = ["pulse", "moving", "unanimous", "alone", "placed"];
const CLIENTS: usize = 6;
/// Longest pause between two changes.
const PAUSE_MS_MAX: u64 = 150;
/// One in this many changes is a secret rotation.
const RENEWED_ONE_IN: u64 = 8;

/// A robot's secret after `number` rotations.
fn secret(robot: RobotId, number: u64) -> String {
    format!("secret {number} of {}", robot.robot())
}

/// The robot in use, and the number of its newest secret.
type CurrentRobot = Option<(RobotId, u64)>;

/// A robot with its own repository. It is abandoned after a change with unknown outcome, which could take effect at any
/// time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RobotId(u64);

impl RobotId {
    fn robot(self) -> String {
        format!("robot-{}", self.0)
    }

    fn repository(self) -> String {
        format!("rights-{}/app", self.0)
    }
}

enum SetupStep {
    /// Grants all clients full access to a prefix.
    Open(&'static str),
    /// Requires authentication.
    Login,
    /// Creates a robot.
    Robot(RobotId),
}

/// Tries the members in turn until the step succeeds. Returns false if the workload stops first.
async fn set_up(members: &[MemberEndpoints], connection: &Connection, step: SetupStep) -> bool {
    let mut tries = 0;
    while !connection.is_stopped() {
        tries += 1;
        if let Ok(mut admin) = Admin::connect(&members[tries % members.len()].admin).await {
            let done = match &step {
                SetupStep::Open(prefix) => admin.grant(prefix, "*", true).await,
                SetupStep::Login => admin.require_login().await,
                SetupStep::Robot(name) => admin.set_robot(&name.robot(), &sha256(secret(*name, 0).as_bytes())).await,
            };
            if done.is_ok() {
                return true;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    false
}

/// Changes permissions and secrets until stopped.
pub(super) async fn run(
    members: Vec<MemberEndpoints>,
    connections: Vec<Connection>,
    mut random: Random,
) -> Vec<AccessStep> {
    let connection = connections[0].clone();
    for prefix in PUBLIC_PREFIXES {
        set_up(&members, &connection, SetupStep::Open(prefix)).await;
    }
    set_up(&members, &connection, SetupStep::Login).await;
    let (current, _) = watch::channel(None);
    let access_steps = Arc::new(Mutex::new(Vec::new()));
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let (connections, current, random) = (connections.clone(), current.subscribe(), Random::new(random.next()));
        clients.spawn(run_client(connections, current, random, access_steps.clone()));
    }
    let mut name = RobotId::default();
    while !connection.is_stopped() {
        name.0 += 1;
        if !set_up(&members, &connection, SetupStep::Robot(name)).await {
            break;
        }
        let (mut is_given, mut newest) = (false, 0);
        loop {
            current.send_replace(Some((name, newest)));
            let is_renewed = random.below(RENEWED_ONE_IN) == 0;
            is_given ^= !is_renewed;
            newest += u64::from(is_renewed);
            let member_index = usize::try_from(random.below(members.len() as u64)).unwrap_or(0);
            let begin = connection.clock.now();
            let changed = async {
                let mut admin = Admin::connect(&members[member_index].admin).await?;
                if is_renewed {
                    return admin.renew_robot(&name.robot(), &sha256(secret(name, newest).as_bytes())).await;
                }
                admin.grant(&format!("rights-{}", name.0), &name.robot(), is_given).await
            };
            let changed = changed.await;
            let completion = if changed.is_ok() { Completion::Done } else { Completion::Unknown };
            let attempt = Attempt { begin, end: connection.clock.now(), member_index, completion };
            let revision = changed.unwrap_or_default();
            let action =
                if is_renewed { AccessAction::Renewed(revision) } else { AccessAction::Changed { is_given, revision } };
            let mut steps = access_steps.lock().await;
            steps.push(AccessStep { name: name.0, secret: newest, attempt, action });
            count_authorization(&connection.progress, &steps);
            drop(steps);
            if completion == Completion::Unknown || connection.is_stopped() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(random.below(PAUSE_MS_MAX))).await;
        }
    }
    // Wake the clients that are still waiting for the first robot.
    drop(current);
    clients.join_all().await;
    std::mem::take(&mut *access_steps.lock().await)
}

/// Fetches a bearer token for a robot's repository.
async fn fetch_token(connection: &Connection, name: RobotId, login: &str) -> Option<String> {
    let scope = format!("/token?scope=repository:{}:pull,push", name.repository());
    let reply = connection.send(HttpRequest::new(Method::GET, scope).header("authorization", login)).await;
    let response = reply.response.filter(|response| response.status == StatusCode::OK)?;
    let body: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    Some(format!("Bearer {}", body["token"].as_str()?))
}

/// Pushes and pulls as the current robot at random members, with a secret or a token. Tokens are cached, so they often
/// stem from an older secret.
async fn run_client(
    connections: Vec<Connection>,
    mut current: watch::Receiver<CurrentRobot>,
    mut random: Random,
    access_steps: Arc<Mutex<Vec<AccessStep>>>,
) {
    let mut cached_token: Option<(RobotId, u64, String)> = None;
    while !connections[0].is_stopped() {
        let Ok(Some((name, newest))) = current.wait_for(Option::is_some).await.map(|name| *name) else { break };
        let connection = &connections[usize::try_from(random.below(connections.len() as u64)).unwrap_or(0)];
        let by_secret = |number| (number, basic(&format!("{}:{}", name.robot(), secret(name, number))));
        let (mut secret_number, mut login) = by_secret(newest);
        match (random.below(20), &cached_token) {
            (0 | 1, _) => cached_token = fetch_token(connection, name, &login).await.map(|token| (name, newest, token)),
            (2..=12, Some((owner, number, token))) if *owner == name => {
                (secret_number, login) = (*number, token.clone())
            }
            (13, _) => (secret_number, login) = by_secret(newest.saturating_sub(1)),
            _ => {}
        }
        let path = |reference: &str| format!("/v2/{}/manifests/{reference}", name.repository());
        let (reply, is_write) = if random.below(2) == 0 {
            let manifest = Manifest::padded_index(random.next(), 100);
            let put = HttpRequest::new(Method::PUT, path("latest")).header("content-type", manifest.media_type);
            (connection.send(put.payload(Payload::Literal(manifest.body)).header("authorization", login)).await, true)
        } else {
            (connection.send(HttpRequest::new(Method::GET, path("latest")).header("authorization", login)).await, false)
        };
        let action = classify(&reply, is_write);
        access_steps.lock().await.push(AccessStep {
            name: name.0,
            secret: secret_number,
            attempt: reply.attempt,
            action,
        });
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn classify(reply: &Reply, is_write: bool) -> AccessAction {
    let revision = reply.header("longshore-revision").parse().unwrap_or_default();
    let is_stale = reply.response.as_ref().is_some_and(|response| response.is_marked_stale());
    match is_write {
        true if reply.has_status(StatusCode::CREATED) => AccessAction::Wrote(revision),
        false if reply.has_status(StatusCode::OK) && is_stale => AccessAction::Read(revision),
        false if reply.has_status(StatusCode::OK) => AccessAction::LinearizableRead(revision),
        _ if reply.has_status(StatusCode::FORBIDDEN) => AccessAction::Refused,
        _ => AccessAction::Nothing,
    }
}
