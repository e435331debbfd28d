//! Admin operations that make this node a cluster member: `init` and `join`.

use std::sync::Arc;

use admin::error::{Error, ErrorKind};
use admin::join::check_repeated;
use admin::parse::parse_durability;
use admin::trust;
use admin::types::{Coordinates as ApiCoordinates, InitRequest, InitResponse, JoinRequest};
use consensus::bootstrap;
use domain::role::is_operator_name;
use domain::{Coordinates, NodeId, RegionName, Token, TokenKind};
use runtime::TaskKind;
use state::command::NewNode;

use super::status::node_status;
use crate::server::{JoinOptions, Server};

pub(crate) async fn init(server: &Arc<Server>, request: InitRequest) -> Result<InitResponse, Error> {
    let InitRequest { region, place: location, durability, operator, operator_key, requires_login } = request;
    if !operator_key.is_empty() && !is_operator_name(&operator) {
        // Validate before bootstrapping, because `init` cannot be repeated.
        let message = format!("`{operator}` is not a valid operator name");
        return Err(Error::invalid(message, "pass --operator with only letters, digits and . _ - @"));
    }
    let node = new_node(server, parse_region(&region)?, location);
    let durability = parse_durability(if durability.is_empty() { "majority" } else { &durability })?;
    // Without mTLS between nodes, a registry login would protect little.
    let login = requires_login && !server.config().peer.insecure;
    let owned = Arc::clone(server);
    // Both steps must complete. A cluster without an operator cannot be administered remotely.
    let initialized = server.tasks.run_to_completion(TaskKind::Worker, "init", async move {
        owned.init(node, durability, login).await?;
        trust::add_first_operator(&*owned.phase.get().require_services()?, &operator, &operator_key).await
    });
    let stopping = || Error::new(ErrorKind::Unavailable, "the node is shutting down", "start it, then retry");
    let trust_anchors = initialized.await.unwrap_or_else(|| Err(stopping()))?;
    let (ca, trust_anchors) = (trust_anchors.authority.clone(), Some(trust_anchors));
    Ok(InitResponse { node: Some(node_status(server)), authority: ca, believed: trust_anchors })
}

pub(crate) async fn join(server: &Arc<Server>, request: JoinRequest) -> Result<(), Error> {
    let JoinRequest { member, region, place: location, replace, witness, token } = request;
    let node = new_node(server, parse_region(&region)?, location);
    let token = (!token.is_empty()).then(|| Token::parse(TokenKind::Join, &token)).transpose();
    let token =
        token.map_err(|error| Error::invalid(error, "create a token with `cluster-cli token create --join`"))?;
    let replace = (replace != 0).then_some(NodeId(replace));
    let options = JoinOptions { replace, witness, token };
    let services = || server.phase.get().services();
    if services().is_none() {
        match server.join(member.clone(), node.clone(), options).await {
            // A concurrent join finished first, for example when a client retried after a lost connection.
            Err(bootstrap::Error::AlreadyMember { .. }) if services().is_some() => {}
            joined => return Ok(joined?),
        }
    }
    // This is a repeated join. The original one continues in the background.
    check_repeated(&*server.phase.get().require_services()?, &member, &node.region).await
}

fn parse_region(name: &str) -> Result<RegionName, Error> {
    RegionName::parse(name).map_err(|error| Error::invalid(error, "choose another name, such as paris or us-east-1"))
}

pub(crate) fn new_node(server: &Server, region: RegionName, location: Option<ApiCoordinates>) -> NewNode {
    let location = match location {
        Some(ApiCoordinates { latitude_micros, longitude_micros }) => Coordinates { latitude_micros, longitude_micros },
        None => server.config().region.location.unwrap_or_default(),
    };
    let (public_url, peer_address) = (server.config().public_url(), server.config().peer_address());
    NewNode { region, location, public_url, peer_address, certificate: Vec::new() }
}
