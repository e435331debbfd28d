//! Admin operations that make this node a cluster member: `init` and `join`.

use std::sync::Arc;

use admin::accounts::trust;
use admin::cluster::join::check_repeated;
use admin::parse::parse_durability;
use admin::types::{Coordinates as ApiCoordinates, InitRequest, InitResponse, JoinRequest, NewMember};
use admin::{Error, ErrorKind};
use consensus::bootstrap;
use domain::role::is_operator_name;
use domain::{AvailabilityZone, Coordinates, MemberName, NodeId, RegionName, StorageKind, Token, TokenKind};
use runtime::TaskKind;
use state::command::NewNode;

use super::status::node_status;
use crate::server::{JoinOptions, Server};

pub(crate) async fn init(server: &Arc<Server>, request: InitRequest) -> Result<InitResponse, Error> {
    let InitRequest { region, place: location, durability, operator, operator_key, requires_login, new_member } =
        request;
    if !operator_key.is_empty() && !is_operator_name(&operator) {
        // Validate before bootstrapping, because `init` cannot be repeated.
        let message = format!("`{operator}` is not a valid operator name");
        return Err(Error::invalid(message, "pass --operator with only letters, digits and . _ - @"));
    }
    let node = new_node(server, MemberSpec::parse(region, new_member)?, location);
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
    let JoinRequest { member: peer, region, place: location, replace, witness, token, new_member } = request;
    let node = new_node(server, MemberSpec::parse(region, new_member)?, location);
    let token = (!token.is_empty()).then(|| Token::parse(TokenKind::Join, &token)).transpose();
    let token =
        token.map_err(|error| Error::invalid(error, "create a token with `cluster-cli token create --join`"))?;
    let replace = (replace != 0).then_some(NodeId(replace));
    let options = JoinOptions { replace, witness, token };
    let services = || server.phase.get().services();
    if services().is_none() {
        match server.join(peer.clone(), node.clone(), options).await {
            // A concurrent join finished first, for example when a client retried after a lost connection.
            Err(bootstrap::Error::AlreadyMember { .. }) if services().is_some() => {}
            joined => return Ok(joined?),
        }
    }
    // This is a repeated join. The original one continues in the background.
    check_repeated(&*server.phase.get().require_services()?, &peer, &node.region, &node.member).await
}

/// The member that a node is to become.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MemberSpec {
    pub(crate) region: RegionName,
    /// `None` stands for the region's name.
    pub(crate) name: Option<MemberName>,
    pub(crate) zone: Option<AvailabilityZone>,
}

impl MemberSpec {
    /// A request has either `region` or `new_member`.
    fn parse(region: String, new_member: Option<NewMember>) -> Result<MemberSpec, Error> {
        let NewMember { region, name, zone } = match new_member {
            None => NewMember { region, ..NewMember::default() },
            Some(member) if region.is_empty() && !member.region.is_empty() => member,
            Some(_) => {
                let message = "a request with `new_member` must name its region there, and only there";
                return Err(Error::invalid(message, "set `new_member.region`, and leave `region` empty"));
            }
        };
        let region = RegionName::parse(&region);
        let name = (!name.is_empty()).then(|| MemberName::parse(&name)).transpose();
        let zone = (!zone.is_empty()).then(|| AvailabilityZone::parse(&zone)).transpose();
        Ok(MemberSpec {
            region: region.map_err(|error| Error::invalid(error, "choose another name, such as paris or us-east-1"))?,
            name: name.map_err(|error| Error::invalid(error, "choose another name, such as paris-1"))?,
            zone: zone.map_err(|error| Error::invalid(error, "use the zone's name, such as eu-west-3a"))?,
        })
    }
}

/// [`Server::join`] fills in the storage.
pub(crate) fn new_node(server: &Server, spec: MemberSpec, location: Option<ApiCoordinates>) -> NewNode {
    let config = server.config();
    let location = match location {
        Some(ApiCoordinates { latitude_micros, longitude_micros }) => Coordinates { latitude_micros, longitude_micros },
        None => config.region.location.unwrap_or_default(),
    };
    NewNode {
        member: spec.name.unwrap_or_else(|| spec.region.default_member()),
        region: spec.region,
        zone: spec.zone,
        storage: StorageKind::default(),
        location,
        public_url: config.public_url(),
        peer_address: config.peer_address(),
        certificate: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(own_region: &str, [region, name, zone]: [&str; 3]) -> Result<MemberSpec, Error> {
        let member = NewMember { region: region.to_owned(), name: name.to_owned(), zone: zone.to_owned() };
        MemberSpec::parse(own_region.to_owned(), Some(member))
    }

    #[test]
    fn name_and_zone_are_optional() {
        assert_eq!(parse("", ["paris", "", ""]).unwrap(), MemberSpec::parse("paris".to_owned(), None).unwrap());
        let named = parse("", ["paris", "paris-1", "a"]).unwrap();
        assert_eq!((named.name.unwrap().as_str(), named.zone.unwrap().as_str()), ("paris-1", "a"));
    }

    /// The previous release's CLI takes "invalid region name" to mean that the node needs an upgrade.
    #[test]
    fn ambiguous_or_invalid_member_is_refused() {
        for (region, member) in [
            ("paris", ["paris", "paris-1", ""]),
            ("", ["", "paris-1", ""]),
            ("", ["paris", "Paris 1", ""]),
            ("", ["paris", "", "a b"]),
        ] {
            let error = parse(region, member).unwrap_err();
            assert!(!error.message.contains("invalid region name"), "{}", error.message);
        }
    }
}
