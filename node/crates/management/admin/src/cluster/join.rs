//! Makes `join` idempotent: a member accepts a repeat of its own join and rejects any other.

use boxed::boxed;
use consensus::{Identity, bootstrap};
use domain::{MemberName, RegionName};

use crate::peers::fetch_cluster_id;
use crate::{Error, Services, readiness};

/// Succeeds if the request names this node's region and member, and `address` belongs to a node of its cluster.
#[boxed]
pub async fn check_repeated(
    services: &Services,
    address: &str,
    region: &RegionName,
    member: &MemberName,
) -> Result<(), Error> {
    let identity = services.metadata.identity();
    let view = services.metadata.local_view()?;
    let left = readiness::has_left(&view, identity)?;
    let has_left = left || services.metadata.removal().is_some();
    drop(view);
    check_identity(identity, has_left, member)?;
    if services.metadata.region_name() != *region {
        return Err(already_member(identity));
    }
    if fetch_cluster_id(services, address).await? == identity.cluster { Ok(()) } else { Err(already_member(identity)) }
}

fn check_identity(identity: &Identity, has_left: bool, member: &MemberName) -> Result<(), Error> {
    if has_left {
        let message =
            format!("this node left cluster {} and cannot rejoin as node {}", identity.cluster, identity.node);
        let hint = format!("stop it, run {}, start it, and run the join again", consensus::node_command("reset --yes"));
        return Err(Error::precondition(message, hint));
    }
    if identity.member_name == *member { Ok(()) } else { Err(already_member(identity)) }
}

fn already_member(identity: &Identity) -> Error {
    Error::from(bootstrap::Error::AlreadyMember { cluster: identity.cluster, node: identity.node })
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, MemberId, NodeId, StoreId};

    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn only_identical_join_may_be_repeated() {
        let name = |text: &str| MemberName::parse(text).expect("valid");
        let identity = Identity {
            node: NodeId(4),
            member: MemberId(2),
            member_name: name("paris"),
            cluster: ClusterId([1; 16]),
            store: StoreId([2; 16]),
        };
        assert!(check_identity(&identity, false, &name("paris")).is_ok());
        let other = check_identity(&identity, false, &name("paris-2")).expect_err("different member");
        assert_eq!(other.kind, ErrorKind::FailedPrecondition);
        assert_eq!(other.message, already_member(&identity).message);
        let left = check_identity(&identity, true, &name("paris")).expect_err("the node has left");
        assert_eq!(left.kind, ErrorKind::FailedPrecondition);
        assert_ne!(left.message, other.message);
    }
}
