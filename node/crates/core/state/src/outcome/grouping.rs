//! The refusals that concern the members of a region (format level 14 and later).

use domain::NodeId;

/// Regions and members are given by name, because a joining node cannot look up an id. Each message includes its
/// remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupingRefusal {
    #[error(
        "member {member} already has node {node}; choose another name with --member, or replace that node with \
         `--replace {node}`"
    )]
    DuplicateMember { member: String, node: NodeId },
    /// The name of the new member or of its region is used in another region.
    #[error(
        "the name {name} is already used in region {region}; choose another name, or join that region with \
         `--region {region} --member {name}`"
    )]
    NameTaken { name: String, region: String },
    #[error("node {node} belongs to member {member}; to replace it, join with `--member {member}`")]
    NodeOfSibling { node: NodeId, member: String },
    #[error(
        "region {region} can have at most {allowed} members; remove one with `cluster-cli leave {region} --member NAME`"
    )]
    TooManyMembers { region: String, allowed: u32 },
    #[error(
        "region {region} keeps its blobs in a bucket; all its members must have the same bucket and prefix in \
         storage.bucket"
    )]
    NeedsSameBucket { region: String },
    #[error("region {region} keeps its blobs on local disks; none of its members can use a bucket (storage.bucket)")]
    NeedsDisk { region: String },
    #[error("a witness must be the only member of its region, so it needs a region other than {region}")]
    WitnessWithSiblings { region: String },
    #[error(
        "{member} is the only ready member of region {region}; wait until another is ready, or remove the others first"
    )]
    OnlyReadyMember { member: String, region: String },
    #[error("a join token can have 1 to {allowed} uses")]
    TokenUses { allowed: u32 },
    #[error("cannot merge region {region} into itself")]
    SameRegion { region: String },
    #[error("region {region} is a witness, which must be the only member of its region; it cannot be merged")]
    MergesWitness { region: String },
    #[error(
        "the placement of `{name}` names region {region}; change it first with `cluster-cli policy set {name} \
         --placement REGIONS`",
        name = domain::repository::prefix_argument(.prefix)
    )]
    NamedByPlacement { region: String, prefix: String },
    #[error("DNS maps {network} to region {region}; map it elsewhere first, or run `cluster-cli dns unmap {network}`")]
    NamedByDns { region: String, network: String },
    #[error(
        "webhook {webhook} is bound to region {region}; bind it elsewhere first with `cluster-cli webhook create \
         --replace`"
    )]
    NamedByWebhook { region: String, webhook: String },
    #[error("the leader is pinned to region {region}; pin it elsewhere first, or run `cluster-cli leader auto`")]
    NamedByLeader { region: String },
}
