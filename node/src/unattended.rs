//! Initializes or joins a cluster as the `bootstrap` keys say, without an operator.
//!
//! An empty data directory can mean a new node or a lost volume. [`init`] therefore needs more evidence than that, and
//! only a node with the [`secret`] replaces its predecessor. While the node waits, `cluster-cli init` and
//! `cluster-cli join` still work on it.

mod init;
mod kubernetes;
mod secret;
mod settings;
mod setup;

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::types::CheckJoinRequest;
use consensus::bootstrap;
use domain::encoding::read_text;
use domain::{Token, TokenKind};
use itertools::Itertools as _;
use runtime::Backoff;
use state::command::NewNode;

pub(crate) use self::kubernetes::is_pod_restarting;
use self::secret::Secret;
pub(crate) use self::secret::answer_application;
use crate::config::describe_io_error;
use crate::config::value::BootstrapMode;
use crate::node_admin::bootstrap::{MemberSpec, new_node};
use crate::node_admin::doctor;
use crate::server::{JoinOptions, Server};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A refused join can cost the cluster a log entry, so it is repeated less and less often.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
const SECRET_FILE_KIB_MAX: u64 = 4;
const REPLACE_HINT: &str = "If this region has lost its volume, replace its node with `cluster-cli join --replace`";

/// Why the node is not a member yet.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
enum Obstacle {
    /// Expected while a cluster is being set up.
    Waiting(String),
    /// Probably needs an operator.
    Blocked(String),
}

fn blocked(reason: impl ToString) -> Obstacle {
    Obstacle::Blocked(reason.to_string())
}

/// Logs each new obstacle, and paces the attempts.
struct Retry {
    reported: Option<Obstacle>,
    backoff: Backoff,
}

impl Retry {
    async fn pause(&mut self, obstacle: Obstacle) {
        let is_repeated = self.reported.as_ref() == Some(&obstacle);
        match &obstacle {
            _ if is_repeated => {}
            Obstacle::Waiting(reason) => tracing::info!(reason, "unattended bootstrap is waiting"),
            Obstacle::Blocked(reason) => {
                tracing::warn!(code = "bootstrap_blocked", reason, "unattended bootstrap is blocked; will retry");
            }
        }
        if !is_repeated || matches!(obstacle, Obstacle::Waiting(_)) {
            self.backoff.reset();
        }
        self.reported = Some(obstacle);
        tokio::time::sleep(self.backoff.next_delay()).await;
    }
}

/// Makes the node a member, and then keeps the record and the settings current. Runs until it is dropped.
pub(crate) async fn run(server: Arc<Server>) {
    let config = server.config();
    let mut retry = Retry { reported: None, backoff: Backoff::new(POLL_INTERVAL, RETRY_INTERVAL_MAX) };
    Box::pin(become_member(&server, &mut retry)).await;
    let Some(services) = server.phase.wait_for_services().await else { return };
    // An unused permission must not outlive this member's volume.
    if config.bootstrap.mode == BootstrapMode::Init
        && let Err(reason) = init::delete_file(&config)
    {
        tracing::warn!(code = "init_file_remains", reason, "this node could create a second cluster");
    }
    while services.checks.is_setting_up.load(Ordering::Relaxed) {
        if let Err(obstacle) = setup::finish(&config, &services).await {
            retry.pause(obstacle).await;
        }
    }
    tokio::join!(
        kubernetes::maintain_record(&config, &services),
        kubernetes::watch_scale(&config, &services),
        settings::follow(&config, &services),
    );
}

async fn become_member(server: &Arc<Server>, retry: &mut Retry) {
    let config = server.config();
    let keys = &config.bootstrap;
    let Some(region) = keys.region.clone().filter(|_| keys.mode != BootstrapMode::Manual) else { return };
    let node = new_node(server, MemberSpec { region, name: keys.member.clone(), zone: keys.zone.clone() }, None);
    while server.phase.get().services().is_none() && !server.phase.is_draining() {
        let result = attempt(server, &node).await;
        let Some(obstacle) = result.err().filter(|_| server.phase.get().services().is_none()) else { break };
        retry.pause(obstacle).await;
    }
}

async fn attempt(server: &Arc<Server>, node: &NewNode) -> Result<(), Obstacle> {
    let config = server.config();
    let secret = Secret::read(&config).await?;
    let mut peers = config.bootstrap_peers();
    if config.bootstrap.mode == BootstrapMode::Init {
        let answers = init::poll(server, &peers, secret.is_some()).await;
        peers.retain(|peer| answers.contains(&(*peer, Ok(false))));
        if secret.is_none() || peers.is_empty() {
            return init::attempt(server, node, &answers, secret.is_some()).await;
        }
    }
    let token = match &config.bootstrap.token_file {
        _ if secret.is_some() => None,
        Some(file) => Some(read_token(file).await?),
        None if config.peer.insecure => None,
        None => return Err(Secret::missing()),
    };
    let mut obstacles = Vec::new();
    for peer in peers {
        let options = match &secret {
            None => JoinOptions { replace: None, witness: config.bootstrap.witness, token: token.clone() },
            Some(secret) => match secret::apply(server, secret, peer, node).await {
                Ok(decision) => decision?,
                Err(obstacle) => {
                    obstacles.push(obstacle);
                    continue;
                }
            },
        };
        match join_through(server, peer, node, &options).await {
            Ok(()) => return Ok(()),
            Err(reason) => obstacles.push(Obstacle::Blocked(reason)),
        }
    }
    let reason = obstacles.iter().map(ToString::to_string).unique().join(". ");
    let is_waiting = obstacles.iter().all(|obstacle| matches!(obstacle, Obstacle::Waiting(_)));
    Err(if is_waiting { Obstacle::Waiting(reason) } else { Obstacle::Blocked(reason) })
}

/// Runs the checks first, because a node that the leader cannot reach would spend its token and occupy the name.
async fn join_through(server: &Arc<Server>, peer: &str, node: &NewNode, options: &JoinOptions) -> Result<(), String> {
    let token = options.token.as_ref().map(Token::reveal).unwrap_or_default();
    let request = CheckJoinRequest {
        member: peer.to_owned(),
        region: node.region.to_string(),
        member_name: node.member.to_string(),
        zone: node.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
        token,
        replace: options.replace.map_or(0, |node| node.0),
    };
    let checked = doctor::join::check(server, request).await.map_err(|error| error.message)?;
    if let Some(finding) = checked.findings.into_iter().find(|finding| finding.blocks_join) {
        return Err(match finding.check.as_str() {
            "token" => format!("{}. {REPLACE_HINT}", finding.message),
            _ => format!("{}; {}", finding.message, finding.hint),
        });
    }
    server.join(peer.to_owned(), node.clone(), options.clone()).await.map_err(|error| match error {
        bootstrap::Error::Refused { .. } | bootstrap::Error::TokenRejected { .. } => format!("{error}. {REPLACE_HINT}"),
        _ => error.to_string(),
    })
}

/// Reads a small file. A missing one is empty, because it may be delivered later.
async fn read_file(file: &Path) -> Result<String, Obstacle> {
    let file = file.to_owned();
    let read = runtime::spawn_blocking(move || {
        let name = file.display();
        if file.exists() && !file.is_file() {
            return Err(blocked(format!("{name} is not a regular file; correct the bootstrap key that names it")));
        }
        match File::open(&file).and_then(|file| read_text(file, SECRET_FILE_KIB_MAX)) {
            Ok(text) => Ok(text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(blocked(format!("cannot read {name}: {}", describe_io_error(&error)))),
        }
    });
    read.await.map_err(blocked)?
}

/// Deletes `file` if it exists.
fn delete_durably(file: &Path) -> Result<(), String> {
    let delete = || -> std::io::Result<()> {
        let file = std::path::absolute(file)?;
        let directory = File::open(file.parent().unwrap_or(&file))?;
        std::fs::remove_file(&file)?;
        directory.sync_all()
    };
    let deleted = if file.is_file() { delete() } else { Ok(()) };
    deleted.map_err(|error| {
        let cause = describe_io_error(&error);
        format!("cannot delete {}: {cause}; the node must be able to write its directory", file.display())
    })
}

async fn read_token(file: &Path) -> Result<Token, Obstacle> {
    let text = read_file(file).await?;
    let name = file.display();
    let hint = "create one with `cluster-cli token create --join`";
    if text.trim().is_empty() {
        return Err(Obstacle::Waiting(format!("there is no join token in {name} yet; {hint}")));
    }
    Token::parse(TokenKind::Join, text.trim())
        .map_err(|_| Obstacle::Blocked(format!("{name} does not hold a valid join token; {hint}")))
}
