//! Client for the admin API: failover between endpoints, deadlines and error conversion.

pub(crate) mod batch;
pub(crate) mod connect;
pub(crate) mod consent;
pub(crate) mod dry_run;
pub(crate) mod fan_out;
pub(crate) mod membership;
pub(crate) mod older_node;
pub(crate) mod omitted;
mod placement;
mod plaintext;
mod pool;
pub(crate) mod registry;
pub(crate) mod required_role;
pub(crate) mod secrets;
pub(crate) mod unapplied;
pub(crate) mod wire;

use std::cell::Cell;
use std::time::Duration;

use clap::Args;
use domain::text::escape;
use futures_util::TryFutureExt as _;
use futures_util::future::LocalBoxFuture;
use proto::admin::{AdminClient, Change, ClusterStatusRequest, NodeStatusRequest, Risk};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use self::batch::OnRefusal;
use self::connect::connect;
use self::wire::{cluster_from_wire, node_from_wire};
use crate::cluster::{Cluster, Node};
use crate::failure::{Exit, Failure};
use crate::output::{errln, warn};

/// Peer addresses of the cluster that `cluster-cli dev` starts. Used when no endpoint is given.
pub(crate) const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

const NO_NODE_HINT: &str = "log in with `cluster-cli login https://REGISTRY`, start the nodes (`cluster-cli dev` for a \
                            local cluster), or pass a running node with --endpoint host:port";

const INSTALLED_SOCKET: &str = "unix:/var/lib/longshore/admin.sock";
const START_HINT: &str = "start this machine's node with `sudo systemctl start longshore`";
const SUDO_HINT: &str = "run this command with sudo, or log in with `cluster-cli login https://REGISTRY`";

pub(crate) type Client = AdminClient;

const WRITE_DEADLINE: Duration = Duration::from_secs(40);
/// For connections and the status, which wait for nothing.
pub(crate) const STATUS: CallOptions = CallOptions { deadline: Duration::from_secs(5), is_write: false };
/// A node that is catching up makes a query wait for up to 14 s.
pub(crate) const READ: CallOptions = CallOptions { deadline: Duration::from_secs(20), is_write: false };
pub(crate) const WRITE: CallOptions = CallOptions { deadline: WRITE_DEADLINE, is_write: true };
/// For a call that responds only after a node has read whole blobs. The largest takes six days at 2 MiB/s. Keepalives
/// detect a lost node sooner.
pub(crate) const BLOB_READ: CallOptions = CallOptions { deadline: Duration::from_hours(7 * 24), is_write: false };
/// How often a command sends a change whose plan has grown.
const PLANS_MAX: usize = 10;
/// gRPC metadata key under which an error carries a hint on what to do next. See proto/admin.proto.
const HINT_METADATA_KEY: &str = "longshore-next-bin";

#[derive(Clone, Copy)]
pub(crate) struct CallOptions {
    pub(crate) deadline: Duration,
    /// True if the call modifies state. Such a call may have taken effect even if its connection failed.
    pub(crate) is_write: bool,
}

/// Admin client that tries a list of nodes in order. A command supports `--endpoint` by flattening this.
#[derive(Args, Clone, Debug)]
pub(crate) struct Endpoints {
    /// URL of the registry, the peer address of any node, or unix:PATH for its admin socket. Repeat the option or use
    /// commas to add fallback nodes. Defaults to the cluster of the last `login`, `init` or `dev`
    #[arg(
        id = "endpoints",
        long = "endpoint",
        display_order = 100,
        value_name = "HOST:PORT",
        env = "LONGSHORE_ENDPOINTS",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINTS,
        value_parser = registry::endpoint
    )]
    pub(crate) list: Vec<String>,
    /// Report each failover, and the warnings of each change, on standard error.
    #[arg(skip = true)]
    verbose: bool,
    /// Changes are sent without a check of their risks.
    #[arg(skip)]
    has_consent: bool,
    /// The call is a batch.
    #[arg(skip)]
    is_batching: bool,
}

impl Endpoints {
    pub(crate) fn new(list: Vec<String>) -> Self {
        Endpoints { list, verbose: true, has_consent: false, is_batching: false }
    }

    /// Suppresses failover messages, for commands that poll.
    pub(crate) fn quiet(mut self) -> Self {
        self.verbose = false;
        self
    }

    /// For requests whose risks the user has accepted in another way.
    pub(crate) fn with_consent(&self) -> Self {
        Endpoints { has_consent: true, ..self.clone() }
    }

    /// Returns the cluster status from the first node that responds.
    pub(crate) async fn cluster(&self) -> Result<Cluster, Failure> {
        let slot = Cell::new(None);
        let authenticated =
            self.send(STATUS, &attempt(&ClusterStatusRequest {}, &Client::cluster_status, &slot)).await?;
        let mut response = slot.into_inner().expect("a successful attempt stores its response");
        // The CA may have been rotated, or nodes may have joined, since the membership was stored.
        if let Some(identity) = authenticated.filter(|identity| identity.cluster == response.cluster) {
            membership::apply_report(&identity, response.believed.take()).await;
        }
        Ok(cluster_from_wire(response))
    }

    /// Tries each endpoint in order until one succeeds or returns an error that rules out failover.
    pub(crate) async fn call<Q: Clone, T>(
        &self,
        options: CallOptions,
        request: &Q,
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        let slot = Cell::new(None);
        self.send(options, &attempt(request, &rpc, &slot)).await?;
        Ok(slot.into_inner().expect("a successful attempt stores its response"))
    }

    /// The risks of independent changes, from their dry runs.
    pub(crate) async fn risks<Q: Clone, T>(
        &self,
        requests: &[Q],
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
    ) -> Result<Vec<Risk>, Failure> {
        let plan = async |client: &Client, request| {
            let client = client.clone().with_dry_run(true);
            rpc(&client, request).await?;
            Ok(client.change().cloned().unwrap_or_default())
        };
        let mut risks = Vec::new();
        for plan in self.call_all(CallOptions { is_write: false, ..WRITE }, OnRefusal::Stop, requests, plan).await {
            let plan: Change = plan?;
            risks.extend(consent::reported(&plan.risks, plan.classified));
        }
        Ok(risks)
    }

    /// The keys of the risks that a call accepts before it has a plan. `None` accepts all.
    fn accepted_at_first(&self, options: CallOptions) -> Option<Vec<u64>> {
        (options.is_write && !self.has_consent && !consent::is_given()).then(Vec::new)
    }

    /// Passes on what a node says about a change that it has made.
    fn report_change(&self, change: Option<&Change>) {
        if let Some(change) = change.filter(|_| self.verbose) {
            change.replaced.iter().for_each(|line| errln!("changed {}", escape(line)));
            warn(change.warnings.iter().map(|warning| &warning.text));
        }
        unapplied::record(change);
    }

    /// Runs a call, and returns the node's identity if it was authenticated. A change is repeated with the user's
    /// consent for as long as its plan has new risks. Every command uses this, so it must not become generic over the
    /// messages.
    async fn send<'a>(
        &self,
        options: CallOptions,
        attempt: &dyn Fn(Client) -> Attempt<'a>,
    ) -> Result<Option<connect::AuthenticatedNode>, Failure> {
        let mut accepted = self.accepted_at_first(options);
        for _ in 0..PLANS_MAX {
            match self.send_once(options, &accepted, attempt).await? {
                Sent::Done(authenticated) => return Ok(authenticated),
                Sent::NeedsConsent(plan) => {
                    consent::obtain_for(&plan)?;
                    accepted = accepted.filter(|_| plan.classified);
                    accepted.iter_mut().for_each(|keys| keys.extend(policy::risk::keys(&plan.risks)));
                }
            }
        }
        let hint = "run the command again, with --yes to accept whatever it affects by then";
        Err(Failure::unavailable("the change was not made, because its plan keeps growing", hint))
    }

    /// Tries the endpoints in order. `accepted` has the keys of the accepted risks, unless all are accepted.
    async fn send_once<'a>(
        &self,
        options: CallOptions,
        accepted: &Option<Vec<u64>>,
        attempt: &dyn Fn(Client) -> Attempt<'a>,
    ) -> Result<Sent, Failure> {
        let mut failures = Vec::new();
        for (position, endpoint) in self.list.iter().enumerate() {
            let least = if is_url(endpoint) { registry::DEADLINE_MIN } else { Duration::ZERO };
            let deadline = options.deadline.max(least);
            let status = match pool::connect(endpoint).await {
                Err(reason) => connect::unavailable_status(&reason),
                Ok((client, authenticated)) => {
                    let is_dry_run = options.is_write && dry_run::is_requested();
                    let checked = async {
                        older_node::refuse(&client, endpoint, options.is_write).await?;
                        if options.is_write { older_node::refuse_reset(&client, attempt).await } else { Ok(()) }
                    };
                    let client = client.clone().with_dry_run(is_dry_run).with_accepted_risks(accepted.clone());
                    let call = checked.and_then(|()| attempt(client.clone()));
                    let response = tls::resolver::timeout(deadline, call).await;
                    match &response {
                        Ok(result) if !result.as_ref().is_err_and(is_transport_error) => {
                            pool::record_response(endpoint)
                        }
                        _ => pool::discard(endpoint),
                    }
                    match response {
                        Ok(Ok(())) => {
                            match client.change() {
                                Some(plan) if plan.needs_consent => return Ok(Sent::NeedsConsent(plan.clone())),
                                Some(change) if is_dry_run => dry_run::finish(change)?,
                                change => self.report_change(change),
                            }
                            if let Some(identity) = authenticated.as_ref().filter(|_| options.is_write) {
                                let is_planned = self.is_batching || client.change().is_some_and(|it| it.classified);
                                membership::refresh_after_write(&identity.endpoint, is_planned).await;
                            }
                            return Ok(Sent::Done(authenticated));
                        }
                        Ok(Err(status)) if is_transport_error(&status) && !options.is_write => {
                            Status::unavailable(CONNECTION_CLOSED)
                        }
                        Ok(Err(status)) => status,
                        Err(_) => {
                            Status::deadline_exceeded(format!("request timed out after {} s", deadline.as_secs()))
                        }
                    }
                }
            };
            // Fail over only if the request definitely had no effect.
            if status.code() != Code::Unavailable || is_transport_error(&status) {
                let mut failure = endpoint_failure(endpoint, &status);
                if options.is_write && is_transport_error(&status) && !dry_run::is_requested() {
                    failure.details.push("the change may have taken effect".to_owned());
                }
                return Err(failure);
            }
            let next = self.list.get(position + 1);
            if let Some(next) = next.filter(|_| self.verbose) {
                errln!("{endpoint}: {}; trying {next}", status.message());
            }
            failures.push((endpoint, status));
        }
        Err(exhausted(&failures))
    }

    /// True if a first request failed because this machine has no login, or was given the wrong port.
    pub(crate) fn is_misconfigured(&self, failure: &Failure) -> bool {
        let is_wrong_port = |line: &String| line.ends_with(&connect::ConnectError::NotTls.to_string());
        let is_default = self.list.join(",") == DEFAULT_ENDPOINTS;
        let is_closed = |line: &String| line.ends_with(CONNECTION_CLOSED);
        [connect::LOGIN_HINT, SUDO_HINT].contains(&failure.hint.as_str())
            || (failure.hint == NO_NODE_HINT
                && (is_default || failure.details.iter().all(|line| is_wrong_port(line) || is_closed(line))))
    }
}

/// The error of a call for which every endpoint was unavailable.
fn exhausted(failures: &[(&String, Status)]) -> Failure {
    // Prefer an error that carries a hint, because it is more useful than a connection failure.
    let explained = failures.iter().find(|(_, status)| hint_from_status(status).is_some());
    if let Some((endpoint, status)) = explained {
        return endpoint_failure(endpoint, status);
    }
    let lines = failures.iter().map(|(endpoint, status)| format!("{endpoint}   {}", status.message())).collect();
    let hint = match failures {
        [(endpoint, _)] if *endpoint == INSTALLED_SOCKET && rustix::process::geteuid().is_root() => START_HINT,
        [(endpoint, status)] if endpoint.starts_with("unix:") && status.message() == "permission denied" => SUDO_HINT,
        _ => NO_NODE_HINT,
    };
    Failure::unavailable("no node is available", hint).with_details(lines)
}

enum Sent {
    Done(Option<connect::AuthenticatedNode>),
    /// Nothing was changed.
    NeedsConsent(Change),
}

/// One try of a call at one node.
type Attempt<'a> = LocalBoxFuture<'a, Result<(), Status>>;

/// Hides the types of a call from [`Endpoints::send`]. The response goes into `slot`.
fn attempt<'a, Q: Clone, T>(
    request: &'a Q,
    rpc: &'a impl AsyncFn(&Client, Q) -> Result<T, Status>,
    slot: &'a Cell<Option<T>>,
) -> impl Fn(Client) -> Attempt<'a> {
    move |client| {
        Box::pin(async move {
            slot.set(Some(rpc(&client, request.clone()).await?));
            Ok(())
        })
    }
}

/// Returns the status of one node, without failover.
pub(crate) async fn node_status(endpoint: &str, deadline: Duration) -> Result<Node, Failure> {
    request_node_status(endpoint, deadline).await.map_err(|status| endpoint_failure(endpoint, &status))
}

pub(crate) async fn request_node_status(endpoint: &str, deadline: Duration) -> Result<Node, Status> {
    let rpc = async {
        let client = connect(endpoint).await.map_err(|error| connect::unavailable_status(&error))?;
        client.node_status(NodeStatusRequest {}).await
    };
    let timed_out = |_| Err(Status::unavailable(format!("request timed out after {} ms", deadline.as_millis())));
    let response = tls::resolver::timeout(deadline, rpc).await.unwrap_or_else(timed_out);
    response.map(node_from_wire)
}

/// Calls one specific node, without failover.
pub(crate) async fn call_node<Q, T>(
    endpoint: &str,
    request: Q,
    rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
) -> Result<T, Failure> {
    call_with_deadline(endpoint, connect(endpoint).await, request, rpc).await
}

/// Calls an uninitialized node in plaintext, because it has no certificate yet. The node must be local unless
/// `--insecure` is set.
pub(crate) async fn call_uninitialized_node<Q, T>(
    endpoint: &str,
    request: Q,
    rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
) -> Result<T, Failure> {
    if !connect::is_plaintext_allowed(endpoint) {
        let message = format!("{endpoint} is on another machine, and the request would be sent unencrypted");
        let hint = "run this command on the node's machine, or pass --insecure if you trust the network";
        return Err(Failure::usage(message, hint));
    }
    call_with_deadline(endpoint, connect::connect_plaintext(endpoint).await, request, rpc).await
}

async fn call_with_deadline<Q, T>(
    endpoint: &str,
    client: Result<Client, connect::ConnectError>,
    request: Q,
    rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
) -> Result<T, Failure> {
    let client = client.map_err(|reason| {
        let start_hint = "start the node with `longshore-node --config FILE`, or pass its peer address with --node";
        let status = connect::unavailable_status(&reason);
        let hint = hint_from_status(&status).unwrap_or_else(|| start_hint.to_owned());
        let message = format!("cannot connect to the node at {endpoint}: {reason}");
        Failure::new(failure_from_status(&status).exit, message, hint)
    })?;
    let call = older_node::refuse(&client, endpoint, true).and_then(|()| rpc(&client, request));
    match tls::resolver::timeout(WRITE_DEADLINE, call).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) if is_transport_error(&status) => Err(endpoint_failure(endpoint, &status)),
        Ok(Err(status)) => Err(failure_from_status(&status)),
        Err(_) => {
            let message = format!("the node at {endpoint} did not respond within {} s", WRITE_DEADLINE.as_secs());
            Err(Failure::unavailable(message, "run the same command again; it is safe to repeat"))
        }
    }
}

pub(crate) fn is_url(endpoint: &str) -> bool {
    endpoint.contains("://") && !endpoint.starts_with("unix:")
}

fn with_hint(code: Code, message: &str, hint: &str) -> Status {
    let mut status = Status::new(code, message);
    status.metadata_mut().insert_bin(HINT_METADATA_KEY, MetadataValue::from_bytes(hint.as_bytes()));
    status
}

fn hint_from_status(status: &Status) -> Option<String> {
    let value = status.metadata().get_bin(HINT_METADATA_KEY)?.to_bytes().ok()?;
    String::from_utf8(value.to_vec()).ok()
}

/// Error for an endpoint that accepts the connection but uses another protocol or closes it mid-request.
const CONNECTION_CLOSED: &str = "connection closed without a response: either the node stopped, or this is not a \
     peer port (is it the registry port?)";

/// Distinguishes a connection failure from an error that the node returned. Only the former has a source error.
fn is_transport_error(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

pub(crate) fn endpoint_failure(endpoint: &str, status: &Status) -> Failure {
    let mut failure = failure_from_status(status);
    failure.message = format!("{endpoint}: {}", failure.message);
    failure
}

pub(crate) fn failure_from_status(status: &Status) -> Failure {
    if is_transport_error(status) {
        let hint = "check that the node is running and that you use its peer port (7001 with `cluster-cli dev`)";
        return Failure::unavailable(CONNECTION_CLOSED, hint);
    }
    let exit = match status.code() {
        // Another node may accept the call, so it has failed over. But waiting does not help.
        _ if connect::is_untrusted(status) || older_node::is_refusal(status) => Exit::Failed,
        Code::FailedPrecondition => Exit::Refused,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => Exit::Unavailable,
        Code::InvalidArgument => Exit::Usage,
        _ => Exit::Failed,
    };
    let message = if status.message().is_empty() { status.code().description() } else { status.message() };
    let fallback = if status.code() == Code::Unimplemented { "upgrade the node to use this command" } else { "" };
    Failure::new(exit, message, hint_from_status(status).unwrap_or_else(|| fallback.to_owned()))
}
