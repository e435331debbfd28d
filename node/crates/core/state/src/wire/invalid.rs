//! Converts [`InvalidCommand`] to and from protobuf.

use domain::{MemberId, NodeId, RegionId, ReplicaId, StoreId};
use proto::log::{self, invalid::Kind};

use super::Error;
use super::fields::{array, digest, id, invalid_field, member_state, read_digest, read_member_state, required};
use crate::outcome::{InvalidCommand, LimitKind};
use crate::rows::MemberState;

pub(super) fn invalid(value: &InvalidCommand) -> log::Invalid {
    log::Invalid { kind: Some(invalid_kind(value)) }
}

fn invalid_kind(value: &InvalidCommand) -> Kind {
    match value {
        InvalidCommand::TooMany { kind: limit, given, allowed } => {
            Kind::TooMany(log::TooMany { what: limit_kind(*limit).into(), given: *given, allowed: *allowed })
        }
        InvalidCommand::UnknownRegion(region) => Kind::UnknownRegion(region.0),
        InvalidCommand::UnknownNode(node) => Kind::UnknownNode(node.0),
        InvalidCommand::NodeNotInMember { node } => Kind::ForeignNode(node.0),
        InvalidCommand::MemberHasNode { node } => Kind::Served(node.0),
        InvalidCommand::StateTransition { member, from, to } => Kind::Step(step(*member, *from, *to)),
        InvalidCommand::BackfillIncomplete { member, blobs } => {
            Kind::NotConsidered(log::NotConsidered { region: member.0, blobs: *blobs })
        }
        InvalidCommand::NotBackfilling(member) => Kind::NotBackfilling(member.0),
        InvalidCommand::Leaving(member) => Kind::Leaving(member.0),
        InvalidCommand::NotLeaving(member) => Kind::NotLeaving(member.0),
        InvalidCommand::DecommissionInProgress(member) => Kind::AnotherLeaves(member.0),
        InvalidCommand::LastReadyMember(member) => Kind::LastReady(member.0),
        InvalidCommand::StaleCursor(member) => Kind::MovedOn(member.0),
        InvalidCommand::NodeTooOld { supported, active } => {
            Kind::Level(log::LevelUnderstood { understood: *supported, in_force: *active })
        }
        InvalidCommand::UpgradeBlocked { node, supported } => {
            Kind::LevelOf(log::LevelOf { node: node.0, understood: *supported })
        }
        InvalidCommand::StoreInOtherMember { store, member } => {
            Kind::ForeignStore(log::ForeignStore { store: id(store.as_bytes()), region: member.0 })
        }
        InvalidCommand::StoreInUse { store, node } => {
            Kind::KeptStore(log::KeptStore { store: id(store.as_bytes()), node: node.0 })
        }
        InvalidCommand::StoreStillOpen(store) => Kind::OpenStore(id(store.as_bytes())),
        InvalidCommand::BlobMismatch(blob) => Kind::OtherBytes(digest(blob)),
        InvalidCommand::Condemned { digest: blob, replica } => {
            Kind::Condemned(log::HeldCopy { digest: digest(blob), copy: id(replica.as_bytes()) })
        }
        InvalidCommand::Prefix => Kind::Prefix(log::Nothing {}),
        InvalidCommand::Glob { position } => Kind::Glob(*position),
        InvalidCommand::GraceNotGlobal => Kind::GraceOfPrefix(log::Nothing {}),
        InvalidCommand::GraceTooShort { at_least_ms } => Kind::ShortGrace(*at_least_ms),
        InvalidCommand::Annotations => Kind::Annotations(log::Nothing {}),
        InvalidCommand::NotEnoughRegions { replicas, regions } => {
            Kind::Copies(log::Copies { copies: *replicas, regions: *regions })
        }
        InvalidCommand::WitnessConflict(member) => Kind::Witness(member.0),
        InvalidCommand::MoveInProgress { prefix } => Kind::Moving(prefix.clone()),
        InvalidCommand::StaleMoveCursor => Kind::NothingMoves(log::Nothing {}),
        InvalidCommand::EmptyPlacement { prefix } => Kind::Nowhere(prefix.clone()),
        InvalidCommand::ZeroRetention => Kind::KeepsNothing(log::Nothing {}),
        InvalidCommand::UnknownToken => Kind::Uninvited(log::Nothing {}),
        InvalidCommand::TokenExpired => Kind::InvitationOver(log::Nothing {}),
        InvalidCommand::TokenScopeMismatch => Kind::InvitedElsewhere(log::Nothing {}),
        InvalidCommand::KeyMismatch { node } => Kind::OtherKey(node.0),
        InvalidCommand::OperatorName => Kind::OperatorName(log::Nothing {}),
        InvalidCommand::UnknownOperator => Kind::UnknownOperator(log::Nothing {}),
        InvalidCommand::Lifetime { at_most_ms } => Kind::Lifetime(*at_most_ms),
        InvalidCommand::UnknownWebhook => Kind::UnknownWebhook(log::Nothing {}),
        InvalidCommand::WebhookConflict => Kind::OtherWebhook(log::Nothing {}),
        InvalidCommand::WebhookName => Kind::WebhookName(log::Nothing {}),
        InvalidCommand::CertificateConflict => Kind::OtherCertificate(log::Nothing {}),
        InvalidCommand::Grantee => Kind::Grantee(log::Nothing {}),
        InvalidCommand::UnknownIssuer => Kind::UnknownIssuer(log::Nothing {}),
        InvalidCommand::AccountConflict => Kind::AccountConflict(log::Nothing {}),
        InvalidCommand::UnknownPrincipal => Kind::UnknownPrincipal(log::Nothing {}),
        InvalidCommand::RepositoryBusy => Kind::RepositoryBusy(log::Nothing {}),
        InvalidCommand::DnsName => Kind::DnsName(log::Nothing {}),
        InvalidCommand::Grouping(reason) => Kind::Grouping(super::members::refusal(reason)),
        InvalidCommand::Team(reason) => Kind::Team(super::team::refusal(reason)),
        InvalidCommand::Gate(reason) => Kind::Gate(super::gates::error(reason)),
        InvalidCommand::Scan(reason) => Kind::Scan(*reason as u32),
    }
}

fn step(member: MemberId, from: MemberState, to: MemberState) -> log::RegionStep {
    log::RegionStep { region: member.0, from: member_state(from).into(), to: member_state(to).into() }
}

fn read_step(step: &log::RegionStep) -> Result<InvalidCommand, Error> {
    let (from, to) = (read_member_state(step.from)?, read_member_state(step.to)?);
    Ok(InvalidCommand::StateTransition { member: MemberId(step.region), from, to })
}

pub(super) fn read_invalid(log::Invalid { kind }: log::Invalid) -> Result<InvalidCommand, Error> {
    Ok(match required(kind, "invalid")? {
        Kind::TooMany(log::TooMany { what: limit, given, allowed }) => {
            InvalidCommand::TooMany { kind: read_limit_kind(limit)?, given, allowed }
        }
        Kind::RepositoryBusy(log::Nothing {}) => InvalidCommand::RepositoryBusy,
        Kind::UnknownRegion(region) => InvalidCommand::UnknownRegion(RegionId(region)),
        Kind::UnknownNode(node) => InvalidCommand::UnknownNode(NodeId(node)),
        Kind::ForeignNode(node) => InvalidCommand::NodeNotInMember { node: NodeId(node) },
        Kind::Served(node) => InvalidCommand::MemberHasNode { node: NodeId(node) },
        Kind::Step(step) => read_step(&step)?,
        Kind::NotConsidered(log::NotConsidered { region: member, blobs }) => {
            InvalidCommand::BackfillIncomplete { member: MemberId(member), blobs }
        }
        Kind::NotBackfilling(member) => InvalidCommand::NotBackfilling(MemberId(member)),
        Kind::Leaving(member) => InvalidCommand::Leaving(MemberId(member)),
        Kind::NotLeaving(member) => InvalidCommand::NotLeaving(MemberId(member)),
        Kind::AnotherLeaves(member) => InvalidCommand::DecommissionInProgress(MemberId(member)),
        Kind::LastReady(member) => InvalidCommand::LastReadyMember(MemberId(member)),
        Kind::MovedOn(member) => InvalidCommand::StaleCursor(MemberId(member)),
        Kind::Level(log::LevelUnderstood { understood: supported, in_force: active }) => {
            InvalidCommand::NodeTooOld { supported, active }
        }
        Kind::LevelOf(log::LevelOf { node, understood: supported }) => {
            InvalidCommand::UpgradeBlocked { node: NodeId(node), supported }
        }
        Kind::ForeignStore(log::ForeignStore { store, region: member }) => {
            InvalidCommand::StoreInOtherMember { store: StoreId(array(&store, "store")?), member: MemberId(member) }
        }
        Kind::KeptStore(log::KeptStore { store, node }) => {
            InvalidCommand::StoreInUse { store: StoreId(array(&store, "store")?), node: NodeId(node) }
        }
        Kind::OpenStore(store) => InvalidCommand::StoreStillOpen(StoreId(array(&store, "store")?)),
        Kind::OtherBytes(blob) => InvalidCommand::BlobMismatch(read_digest(&blob)?),
        Kind::Condemned(log::HeldCopy { digest: blob, copy: replica }) => {
            InvalidCommand::Condemned { digest: read_digest(&blob)?, replica: ReplicaId(array(&replica, "copy")?) }
        }
        Kind::Prefix(log::Nothing {}) => InvalidCommand::Prefix,
        Kind::Glob(position) => InvalidCommand::Glob { position },
        Kind::GraceOfPrefix(log::Nothing {}) => InvalidCommand::GraceNotGlobal,
        Kind::ShortGrace(at_least_ms) => InvalidCommand::GraceTooShort { at_least_ms },
        Kind::Annotations(log::Nothing {}) => InvalidCommand::Annotations,
        Kind::Copies(log::Copies { copies: replicas, regions }) => {
            InvalidCommand::NotEnoughRegions { replicas, regions }
        }
        Kind::Witness(member) => InvalidCommand::WitnessConflict(MemberId(member)),
        Kind::Moving(prefix) => InvalidCommand::MoveInProgress { prefix },
        Kind::NothingMoves(log::Nothing {}) => InvalidCommand::StaleMoveCursor,
        Kind::Nowhere(prefix) => InvalidCommand::EmptyPlacement { prefix },
        Kind::KeepsNothing(log::Nothing {}) => InvalidCommand::ZeroRetention,
        Kind::Uninvited(log::Nothing {}) => InvalidCommand::UnknownToken,
        Kind::InvitationOver(log::Nothing {}) => InvalidCommand::TokenExpired,
        Kind::InvitedElsewhere(log::Nothing {}) => InvalidCommand::TokenScopeMismatch,
        Kind::OtherKey(node) => InvalidCommand::KeyMismatch { node: NodeId(node) },
        Kind::OperatorName(log::Nothing {}) => InvalidCommand::OperatorName,
        Kind::UnknownOperator(log::Nothing {}) => InvalidCommand::UnknownOperator,
        Kind::Lifetime(at_most_ms) => InvalidCommand::Lifetime { at_most_ms },
        Kind::UnknownWebhook(log::Nothing {}) => InvalidCommand::UnknownWebhook,
        Kind::OtherWebhook(log::Nothing {}) => InvalidCommand::WebhookConflict,
        Kind::WebhookName(log::Nothing {}) => InvalidCommand::WebhookName,
        Kind::OtherCertificate(log::Nothing {}) => InvalidCommand::CertificateConflict,
        Kind::Grantee(log::Nothing {}) => InvalidCommand::Grantee,
        Kind::UnknownIssuer(log::Nothing {}) => InvalidCommand::UnknownIssuer,
        Kind::AccountConflict(log::Nothing {}) => InvalidCommand::AccountConflict,
        Kind::UnknownPrincipal(log::Nothing {}) => InvalidCommand::UnknownPrincipal,
        Kind::DnsName(log::Nothing {}) => InvalidCommand::DnsName,
        Kind::Grouping(reason) => InvalidCommand::Grouping(super::members::read_refusal(reason)?),
        Kind::Team(reason) => InvalidCommand::Team(super::team::read_refusal(reason)?),
        Kind::Gate(reason) => InvalidCommand::Gate(super::gates::read_error(reason)?),
        Kind::Scan(reason) => InvalidCommand::Scan(super::scan::read_refusal(reason)?),
    })
}

fn limit_kind(value: LimitKind) -> log::Counted {
    match value {
        LimitKind::Replicas => log::Counted::Copies,
        LimitKind::ManifestBytes => log::Counted::ManifestBytes,
        LimitKind::Children => log::Counted::Children,
        LimitKind::Tags => log::Counted::Tags,
        LimitKind::Globs => log::Counted::Globs,
        LimitKind::TagsPerManifest => log::Counted::TagsOfManifest,
        LimitKind::RetainedTags => log::Counted::KeptTags,
        LimitKind::Operators => log::Counted::Operators,
        LimitKind::Tokens => log::Counted::Invitations,
        LimitKind::Groups => log::Counted::Groups,
        LimitKind::FailedLogins => log::Counted::FailedLogins,
        LimitKind::Principals => log::Counted::Principals,
        LimitKind::Grants => log::Counted::Grants,
        LimitKind::RobotsPerUser => log::Counted::RobotsOfOne,
        LimitKind::RobotGrantsPerUser => log::Counted::GrantsOfOne,
        LimitKind::GrantsPerAuthor => log::Counted::GrantsByOne,
        LimitKind::Roles => log::Counted::Roles,
        LimitKind::Issuers => log::Counted::Issuers,
        LimitKind::RateLimits => log::Counted::RateLimits,
        LimitKind::GlobMatches => log::Counted::GlobMatches,
        LimitKind::CertificateBytes => log::Counted::CertificateBytes,
        LimitKind::Events => log::Counted::Events,
        LimitKind::Webhooks => log::Counted::Webhooks,
        LimitKind::WebhookBytes => log::Counted::WebhookBytes,
        LimitKind::Egress => log::Counted::Egress,
        LimitKind::DnsAddresses => log::Counted::DnsAddresses,
        LimitKind::DnsFormerNames => log::Counted::DnsFormerNames,
        LimitKind::DnsKeys => log::Counted::DnsKeys,
        LimitKind::DnsNetworks => log::Counted::DnsNetworks,
        LimitKind::DnsTxtRecords => log::Counted::DnsTexts,
        LimitKind::DnsTxtBytes => log::Counted::DnsTextBytes,
        LimitKind::Remotes => log::Counted::Remotes,
        LimitKind::RemoteBytes => log::Counted::RemoteBytes,
        LimitKind::RemoteRules => log::Counted::RemoteRules,
        LimitKind::ReportBytes => log::Counted::ReportBytes,
        LimitKind::ReportChanges => log::Counted::ReportChanges,
        LimitKind::NamespaceRobots => log::Counted::NamespaceRobots,
        LimitKind::NamespaceGroups => log::Counted::NamespaceGroups,
        LimitKind::NamespaceGrants => log::Counted::NamespaceGrants,
        LimitKind::NamespaceWebhooks => log::Counted::NamespaceWebhooks,
        LimitKind::NamespacePolicies => log::Counted::NamespacePolicies,
        LimitKind::TeamRobots => log::Counted::TeamRobots,
        LimitKind::TeamGroups => log::Counted::TeamGroups,
        LimitKind::TeamWebhooks => log::Counted::TeamWebhooks,
        LimitKind::TeamPolicies => log::Counted::TeamPolicies,
        LimitKind::GroupMembers => log::Counted::GroupMembers,
        LimitKind::DescriptionBytes => log::Counted::DescriptionBytes,
        LimitKind::RefusedPushes => log::Counted::RefusedPushes,
        LimitKind::Signers => log::Counted::Signers,
        LimitKind::Gates => log::Counted::Gates,
        LimitKind::GateSigners => log::Counted::GateSigners,
        LimitKind::GateOverrides => log::Counted::GateOverrides,
        LimitKind::GateFacts => log::Counted::GateFacts,
        LimitKind::Blocks => log::Counted::Blocks,
        LimitKind::Reporters => log::Counted::Reporters,
        LimitKind::Deployments => log::Counted::Deployments,
    }
}

fn read_limit_kind(value: i32) -> Result<LimitKind, Error> {
    match log::Counted::try_from(value) {
        Ok(log::Counted::Copies) => Ok(LimitKind::Replicas),
        Ok(log::Counted::ManifestBytes) => Ok(LimitKind::ManifestBytes),
        Ok(log::Counted::Children) => Ok(LimitKind::Children),
        Ok(log::Counted::Tags) => Ok(LimitKind::Tags),
        Ok(log::Counted::Globs) => Ok(LimitKind::Globs),
        Ok(log::Counted::TagsOfManifest) => Ok(LimitKind::TagsPerManifest),
        Ok(log::Counted::KeptTags) => Ok(LimitKind::RetainedTags),
        Ok(log::Counted::Operators) => Ok(LimitKind::Operators),
        Ok(log::Counted::Invitations) => Ok(LimitKind::Tokens),
        Ok(log::Counted::Groups) => Ok(LimitKind::Groups),
        Ok(log::Counted::FailedLogins) => Ok(LimitKind::FailedLogins),
        Ok(log::Counted::Principals) => Ok(LimitKind::Principals),
        Ok(log::Counted::Grants) => Ok(LimitKind::Grants),
        Ok(log::Counted::RobotsOfOne) => Ok(LimitKind::RobotsPerUser),
        Ok(log::Counted::GrantsOfOne) => Ok(LimitKind::RobotGrantsPerUser),
        Ok(log::Counted::GrantsByOne) => Ok(LimitKind::GrantsPerAuthor),
        Ok(log::Counted::Roles) => Ok(LimitKind::Roles),
        Ok(log::Counted::Issuers) => Ok(LimitKind::Issuers),
        Ok(log::Counted::RateLimits) => Ok(LimitKind::RateLimits),
        Ok(log::Counted::GlobMatches) => Ok(LimitKind::GlobMatches),
        Ok(log::Counted::CertificateBytes) => Ok(LimitKind::CertificateBytes),
        Ok(log::Counted::Events) => Ok(LimitKind::Events),
        Ok(log::Counted::Webhooks) => Ok(LimitKind::Webhooks),
        Ok(log::Counted::WebhookBytes) => Ok(LimitKind::WebhookBytes),
        Ok(log::Counted::Egress) => Ok(LimitKind::Egress),
        Ok(log::Counted::DnsAddresses) => Ok(LimitKind::DnsAddresses),
        Ok(log::Counted::DnsFormerNames) => Ok(LimitKind::DnsFormerNames),
        Ok(log::Counted::DnsKeys) => Ok(LimitKind::DnsKeys),
        Ok(log::Counted::DnsNetworks) => Ok(LimitKind::DnsNetworks),
        Ok(log::Counted::DnsTexts) => Ok(LimitKind::DnsTxtRecords),
        Ok(log::Counted::DnsTextBytes) => Ok(LimitKind::DnsTxtBytes),
        Ok(log::Counted::Remotes) => Ok(LimitKind::Remotes),
        Ok(log::Counted::RemoteBytes) => Ok(LimitKind::RemoteBytes),
        Ok(log::Counted::RemoteRules) => Ok(LimitKind::RemoteRules),
        Ok(log::Counted::ReportBytes) => Ok(LimitKind::ReportBytes),
        Ok(log::Counted::ReportChanges) => Ok(LimitKind::ReportChanges),
        Ok(log::Counted::NamespaceRobots) => Ok(LimitKind::NamespaceRobots),
        Ok(log::Counted::NamespaceGroups) => Ok(LimitKind::NamespaceGroups),
        Ok(log::Counted::NamespaceGrants) => Ok(LimitKind::NamespaceGrants),
        Ok(log::Counted::NamespaceWebhooks) => Ok(LimitKind::NamespaceWebhooks),
        Ok(log::Counted::NamespacePolicies) => Ok(LimitKind::NamespacePolicies),
        Ok(log::Counted::TeamRobots) => Ok(LimitKind::TeamRobots),
        Ok(log::Counted::TeamGroups) => Ok(LimitKind::TeamGroups),
        Ok(log::Counted::TeamWebhooks) => Ok(LimitKind::TeamWebhooks),
        Ok(log::Counted::TeamPolicies) => Ok(LimitKind::TeamPolicies),
        Ok(log::Counted::GroupMembers) => Ok(LimitKind::GroupMembers),
        Ok(log::Counted::DescriptionBytes) => Ok(LimitKind::DescriptionBytes),
        Ok(log::Counted::RefusedPushes) => Ok(LimitKind::RefusedPushes),
        Ok(log::Counted::Signers) => Ok(LimitKind::Signers),
        Ok(log::Counted::Gates) => Ok(LimitKind::Gates),
        Ok(log::Counted::GateSigners) => Ok(LimitKind::GateSigners),
        Ok(log::Counted::GateOverrides) => Ok(LimitKind::GateOverrides),
        Ok(log::Counted::GateFacts) => Ok(LimitKind::GateFacts),
        Ok(log::Counted::Blocks) => Ok(LimitKind::Blocks),
        Ok(log::Counted::Reporters) => Ok(LimitKind::Reporters),
        Ok(log::Counted::Deployments) => Ok(LimitKind::Deployments),
        Ok(log::Counted::Unspecified) | Err(_) => Err(invalid_field("counted")),
    }
}
