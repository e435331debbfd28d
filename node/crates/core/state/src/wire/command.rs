//! Converts proposals and commands to and from protobuf.

use std::ops::Range;

use domain::manifest::Subject;
use domain::{
    Blake3Root, ClusterId, Digest, JoinAttemptId, MemberId, NodeId, RegionId, ReplicaId, RepositoryName, RequestId,
    Revision, StoreId,
};
use proto::log::{self, proposal::Command as Kind};

use super::Error;
use super::auth::{auth_change, certificate, read_auth_change, read_certificate, read_token};
use super::dns::{dns, read_dns};
use super::events::{events, read_events};
use super::fields::{
    array, claim, digest, digests, durability, id, invalid_field, member_state, new_node, placement, read_claim,
    read_digest, read_digests, read_durability, read_member_state, read_new_node, read_placement, read_report,
    read_repository, read_tag, report, required,
};
use super::members::{read_region_flag, region_flag};
use super::retention::{
    expire, expiry_rules, quota, read_expire, read_expiry_rules, read_quota, read_retention, retention,
};
use crate::command::{
    Command, Inherit, ManifestChild, Precondition, Promotion, Proposal, ProposalSource, PutManifest, SetPolicy,
};

pub(super) fn proposal(value: &Proposal) -> log::Proposal {
    let Proposal { request, as_of, wall_ms, actor, member, source, command } = value;
    log::Proposal {
        request: id(request.as_bytes()),
        as_of: as_of.0,
        wall_ms: *wall_ms,
        actor: actor.clone(),
        region: member.0,
        address: source.address.clone(),
        uses_role: source.uses_role,
        promoted_from: source.promotion.as_ref().map(|promotion| promotion.from.clone()),
        is_forced: source.is_forced,
        is_promoted_part: source.promotion.as_ref().is_some_and(|promotion| promotion.is_part),
        ingest: source.ingest.clone().map(super::remote::ingest),
        evidence: super::gates::evidence(&source.evidence),
        request_id: source.request.clone(),
        condition: source.condition.as_ref().map(super::condition::condition),
        command: Some(encode_command(command)),
    }
}

pub(super) fn read_proposal(message: log::Proposal) -> Result<Proposal, Error> {
    let log::Proposal {
        request,
        as_of,
        wall_ms,
        actor,
        region: member,
        address,
        request_id,
        condition,
        uses_role,
        ingest,
        evidence,
        promoted_from,
        is_promoted_part,
        is_forced,
        command,
    } = message;
    Ok(Proposal {
        request: RequestId(array(&request, "request")?),
        as_of: Revision(as_of),
        wall_ms,
        actor,
        member: MemberId(member),
        source: ProposalSource {
            address,
            request: request_id,
            uses_role,
            is_forced,
            ingest: ingest.map(super::remote::read_ingest).transpose()?,
            evidence: super::gates::read_evidence(evidence)?,
            promotion: promoted_from.map(|from| Promotion { from, is_part: is_promoted_part }),
            condition: condition.map(super::condition::read_condition).transpose()?,
        },
        // Protobuf skips unknown fields, so a command from a newer release decodes as `None`.
        command: read_command(command.ok_or(Error::NewerRelease)?)?,
    })
}

fn encode_command(command: &Command) -> Kind {
    match command {
        Command::Genesis { cluster, mac_key, node, durability: requested, format_level, login } => {
            Kind::Genesis(log::Genesis {
                cluster: id(cluster.as_bytes()),
                mac_key: id(mac_key),
                node: Some(new_node(node)),
                durability: Some(durability(*requested)),
                format_level: *format_level,
                login: *login,
            })
        }
        Command::Tick { elapsed_ms, hash_index, hash } => {
            Kind::Tick(log::Tick { elapsed_ms: *elapsed_ms, hash_index: hash_index.0, hash: id(hash) })
        }
        Command::AdmitNode { node, replace, format_level_max, join_attempt, witness, token } => {
            Kind::MintNode(log::MintNode {
                node: Some(new_node(node)),
                replace: replace.map(|node| node.0),
                format_level_max: *format_level_max,
                birth: id(join_attempt.as_bytes()),
                witness: *witness,
                invitation: token.map(|token| id(token.as_bytes())),
            })
        }
        Command::OpenStore { store, node, member, format_level_max, bucket } => Kind::OpenStore(log::OpenStore {
            store: id(store.as_bytes()),
            node: node.0,
            region: member.0,
            format_level_max: *format_level_max,
            bucket: bucket.map(|bucket| id(bucket.as_bytes())),
        }),
        Command::RecordBlob { repository, digest: value, size, root, claim: from, replica, is_repair } => {
            Kind::RecordBlob(log::RecordBlob {
                repository: repository.to_string(),
                digest: digest(value),
                size: *size,
                root: id(root.as_bytes()),
                claim: Some(claim(from)),
                copy: id(replica.as_bytes()),
                is_repair: *is_repair,
            })
        }
        Command::ReplicasStored { claim, replicas } => Kind::Held(report(claim, replicas)),
        Command::ReplicasLost { claim, replicas } => Kind::Lost(report(claim, replicas)),
        Command::ReplicasDeleted { claim, replicas } => Kind::Deleted(report(claim, replicas)),
        Command::MountBlob { from, to, digest: value } => Kind::MountBlob(log::MountBlob {
            from: from.as_ref().map(ToString::to_string),
            to: to.to_string(),
            digest: digest(value),
        }),
        Command::DeleteBlobEntry { repository, digest } => Kind::UnlinkBlob(named_digest(repository, digest)),
        Command::PutManifest(put) => Kind::PutManifest(put_manifest(put)),
        Command::DeleteManifest { repository, digest } => Kind::DeleteManifest(named_digest(repository, digest)),
        Command::DeleteTag { repository, tag, precondition } => {
            let (repository, tag) = (repository.to_string(), tag.to_string());
            match precondition.as_ref().map(condition) {
                None => Kind::DeleteTag(log::DeleteTag { repository, tag }),
                precondition => Kind::DeleteTagIf(log::DeleteTagIf { repository, tag, precondition }),
            }
        }
        other => encode_member_command(other),
    }
}

fn encode_member_command(command: &Command) -> Kind {
    match command {
        Command::AdvanceBackfill { member, from } => {
            Kind::AdvanceBackfill(log::AdvanceBackfill { region: member.0, from: from.as_ref().map(digest) })
        }
        Command::SetMemberState { member, state } => {
            Kind::SetRegionState(log::SetRegionState { region: member.0, state: member_state(*state).into() })
        }
        Command::SetCordoned { member, cordoned } => {
            Kind::SetCordoned(log::SetCordoned { region: member.0, cordoned: *cordoned })
        }
        Command::SetPaused { member, paused } => Kind::SetPaused(log::SetPaused { region: member.0, paused: *paused }),
        Command::RemoveMember { member, force } => {
            Kind::RemoveRegion(log::RemoveRegion { region: member.0, force: *force })
        }
        Command::AdvanceDecommission { member, from, blobs, unreachable } => {
            Kind::AdvanceDeparture(log::AdvanceDeparture {
                region: member.0,
                from: from.as_ref().map(digest),
                blobs: *blobs,
                silent: unreachable.iter().map(|member| member.0).collect(),
            })
        }
        Command::SetRegionFlag { region, flag, is_set } => Kind::SetRegionFlag(region_flag(*region, *flag, *is_set)),
        Command::MergeRegion { source, target } => {
            Kind::MergeRegion(log::MergeRegion { source: source.0, target: target.0 })
        }
        other => encode_other_command(other),
    }
}

/// Encodes the commands that `encode_command` and `encode_member_command` do not handle.
fn encode_other_command(command: &Command) -> Kind {
    match command {
        Command::CollectGarbage { blob_entries, blobs } => Kind::Collect(log::Collect {
            links: blob_entries.iter().map(|(repository, digest)| named_digest(repository, digest)).collect(),
            blobs: digests(blobs),
        }),
        Command::ForgetStore { store } => Kind::ForgetStore(id(store.as_bytes())),
        Command::SetPolicy(set) => Kind::SetPolicy(set_policy(set)),
        Command::SetNodeAddress { node, peer_address } => {
            Kind::SetNodeAddress(log::SetNodeAddress { node: node.0, peer_address: peer_address.clone() })
        }
        Command::RaiseFormat { level } => Kind::RaiseFormat(*level),
        Command::Auth(change) => Kind::Trust(auth_change(change)),
        Command::SetCertificate(row) => Kind::SetCertificate(certificate(row)),
        Command::Events(change) => Kind::Events(events(change)),
        Command::Trash(change) => Kind::Trash(super::trash::change(change)),
        Command::Team(change) => Kind::Team(super::team::change(change)),
        Command::Gate(change) => Kind::Gate(super::gates::change(change)),
        Command::ReportDeployments(report) => Kind::ReportDeployments(super::deployments::report(report)),
        Command::Scan(change) => Kind::Scan(super::scan::change(change)),
        Command::Remote(change) => Kind::Remote(super::remote::change(change)),
        Command::Consensus(change) => Kind::Consensus(super::consensus::change(*change)),
        Command::Dns(change) => Kind::Dns(dns(change)),
        Command::Recover { node, incarnation } => {
            Kind::Recover(log::Recover { node: node.0, incarnation: *incarnation })
        }
        Command::CancelDecommission { member } => Kind::CallOffDeparture(member.0),
        Command::AdvancePlacementMove { from } => {
            let from = from.as_ref().map(|(repository, digest)| named_digest(repository, digest));
            Kind::AdvanceMove(log::AdvanceMove { from })
        }
        Command::ReleaseReplicas { claim, replicas } => Kind::Release(report(claim, replicas)),
        Command::ReplicasRecovered { claim, replicas } => Kind::HeldAgain(report(claim, replicas)),
        Command::CountUsage { prefix } => Kind::CountUsage(prefix.clone()),
        Command::Expire(requested) => Kind::Expire(expire(requested)),
        Command::CountPulls(report) => Kind::CountPulls(super::pulls::report(report)),
        Command::RecordPulls { manifests } => Kind::Pulled(log::Pulled {
            manifests: manifests.iter().map(|(repository, digest)| named_digest(repository, digest)).collect(),
        }),
        Command::Genesis { .. }
        | Command::Tick { .. }
        | Command::AdmitNode { .. }
        | Command::OpenStore { .. }
        | Command::RecordBlob { .. }
        | Command::ReplicasStored { .. }
        | Command::ReplicasLost { .. }
        | Command::ReplicasDeleted { .. }
        | Command::MountBlob { .. }
        | Command::DeleteBlobEntry { .. }
        | Command::PutManifest(_)
        | Command::DeleteTag { .. }
        | Command::DeleteManifest { .. }
        | Command::AdvanceBackfill { .. }
        | Command::SetMemberState { .. }
        | Command::SetCordoned { .. }
        | Command::SetPaused { .. }
        | Command::RemoveMember { .. }
        | Command::AdvanceDecommission { .. }
        | Command::SetRegionFlag { .. }
        | Command::MergeRegion { .. } => unreachable!("the callers handle these variants"),
    }
}

fn set_policy(set: &SetPolicy) -> log::SetPolicy {
    let SetPolicy {
        prefix,
        durability: requested,
        sparse,
        immutable_tags,
        gc_grace_ms,
        placement: new_placement,
        quota: new_quota,
        retention: new_retention,
        remove,
        trash_ms,
        inherit,
        schema1,
        strict_residency,
        scan,
        expire: new_expiry,
    } = set;
    log::SetPolicy {
        prefix: prefix.clone(),
        durability: requested.map(durability),
        sparse: *sparse,
        immutable_tags: immutable_tags.as_ref().map(|globs| log::Globs { globs: globs.clone() }),
        gc_grace_ms: *gc_grace_ms,
        placement: new_placement.as_ref().map(placement),
        quota: new_quota.as_ref().map(quota),
        retention: new_retention.as_ref().map(retention),
        remove: *remove,
        trash_ms: *trash_ms,
        inherit_placement: inherit.placement,
        inherit_retention: inherit.retention,
        inherit_trash: inherit.trash,
        schema1: *schema1,
        inherit_schema1: inherit.schema1,
        strict_residency: *strict_residency,
        inherit_durability: inherit.durability,
        inherit_sparse: inherit.sparse,
        inherit_immutable_tags: inherit.immutable_tags,
        inherit_residency: inherit.residency,
        scan: *scan,
        inherit_scan: inherit.scan,
        expire: new_expiry.clone().map(|rules| log::ExpiryRules { rules: expiry_rules(rules) }),
        inherit_expire: inherit.expire,
    }
}

fn read_set_policy(message: log::SetPolicy) -> Result<SetPolicy, Error> {
    let log::SetPolicy { prefix, durability, sparse, immutable_tags, gc_grace_ms, placement, quota, retention, .. } =
        message;
    Ok(SetPolicy {
        prefix,
        durability: durability.as_ref().map(read_durability).transpose()?,
        sparse,
        immutable_tags: immutable_tags.map(|log::Globs { globs }| globs),
        gc_grace_ms,
        placement: placement.map(read_placement),
        quota: quota.map(read_quota),
        retention: retention.map(read_retention),
        remove: message.remove,
        trash_ms: message.trash_ms,
        schema1: message.schema1,
        strict_residency: message.strict_residency,
        scan: message.scan,
        expire: message.expire.map(|list| read_expiry_rules(list.rules)),
        inherit: Inherit {
            placement: message.inherit_placement,
            retention: message.inherit_retention,
            trash: message.inherit_trash,
            schema1: message.inherit_schema1,
            durability: message.inherit_durability,
            sparse: message.inherit_sparse,
            immutable_tags: message.inherit_immutable_tags,
            residency: message.inherit_residency,
            scan: message.inherit_scan,
            expire: message.inherit_expire,
        },
    })
}

fn named_digest(repository: &RepositoryName, value: &Digest) -> log::NamedDigest {
    log::NamedDigest { repository: repository.to_string(), digest: digest(value) }
}

fn read_named_digest(message: &log::NamedDigest) -> Result<(RepositoryName, Digest), Error> {
    let log::NamedDigest { repository, digest } = message;
    Ok((read_repository(repository)?, read_digest(digest)?))
}

fn condition(condition: &Precondition) -> log::Precondition {
    match condition {
        Precondition::Absent => log::Precondition { absent: true, ..Default::default() },
        Precondition::Matches(value) => log::Precondition { matches: digests(value), ..Default::default() },
        Precondition::Differs(value) => log::Precondition { absent: true, matches: digests(value), differs: true },
    }
}

fn put_manifest(put: &PutManifest) -> log::PutManifest {
    let PutManifest {
        repository,
        digest: value,
        media_type,
        body,
        children,
        subject,
        artifact_type,
        annotations,
        tags,
        precondition,
    } = put;
    let child = |ManifestChild { digest: value, size, exempt, may_be_manifest }: &ManifestChild| log::ManifestChild {
        digest: digest(value),
        size: *size,
        exempt: *exempt,
        may_be_manifest: *may_be_manifest,
    };
    let subject =
        subject.as_ref().map(|Subject { digest: value, size }| log::Subject { digest: digest(value), size: *size });
    let span = |range: &Range<usize>| log::Span { start: range.start as u64, end: range.end as u64 };
    log::PutManifest {
        repository: repository.to_string(),
        digest: digest(value),
        media_type: media_type.clone(),
        body: body.clone(),
        children: children.iter().map(child).collect(),
        subject,
        artifact_type: artifact_type.clone(),
        annotations: annotations.as_ref().map(span),
        tags: tags.iter().map(ToString::to_string).collect(),
        precondition: precondition.as_ref().map(condition),
    }
}

fn read_command(kind: Kind) -> Result<Command, Error> {
    Ok(match kind {
        Kind::Genesis(log::Genesis { cluster, mac_key, node, durability, format_level, login }) => Command::Genesis {
            cluster: ClusterId(array(&cluster, "cluster")?),
            mac_key: array(&mac_key, "mac_key")?,
            node: read_new_node(node)?,
            durability: read_durability(&required(durability, "durability")?)?,
            format_level,
            login,
        },
        Kind::Tick(log::Tick { elapsed_ms, hash_index, hash }) => {
            Command::Tick { elapsed_ms, hash_index: Revision(hash_index), hash: array(&hash, "hash")? }
        }
        Kind::MintNode(log::MintNode { node, replace, format_level_max, birth, witness, invitation }) => {
            Command::AdmitNode {
                node: read_new_node(node)?,
                replace: replace.map(NodeId),
                format_level_max,
                join_attempt: JoinAttemptId(array(&birth, "birth")?),
                witness,
                token: read_token(invitation)?,
            }
        }
        Kind::OpenStore(log::OpenStore { store, node, region: member, format_level_max, bucket }) => {
            Command::OpenStore {
                store: StoreId(array(&store, "store")?),
                node: NodeId(node),
                member: MemberId(member),
                format_level_max,
                bucket: bucket.map(|bucket| array(&bucket, "bucket").map(StoreId)).transpose()?,
            }
        }
        Kind::RecordBlob(log::RecordBlob { repository, digest, size, root, claim, copy: replica, is_repair }) => {
            Command::RecordBlob {
                repository: read_repository(&repository)?,
                digest: read_digest(&digest)?,
                size,
                root: Blake3Root(array(&root, "root")?),
                claim: read_claim(claim)?,
                replica: ReplicaId(array(&replica, "copy")?),
                is_repair,
            }
        }
        Kind::Held(report) => {
            read_report(report).map(|(claim, replicas)| Command::ReplicasStored { claim, replicas })?
        }
        Kind::HeldAgain(report) => {
            read_report(report).map(|(claim, replicas)| Command::ReplicasRecovered { claim, replicas })?
        }
        Kind::Release(report) => {
            read_report(report).map(|(claim, replicas)| Command::ReleaseReplicas { claim, replicas })?
        }
        Kind::Lost(report) => read_report(report).map(|(claim, replicas)| Command::ReplicasLost { claim, replicas })?,
        Kind::Deleted(report) => {
            read_report(report).map(|(claim, replicas)| Command::ReplicasDeleted { claim, replicas })?
        }
        Kind::MountBlob(log::MountBlob { from, to, digest }) => Command::MountBlob {
            from: from.as_deref().map(read_repository).transpose()?,
            to: read_repository(&to)?,
            digest: read_digest(&digest)?,
        },
        Kind::UnlinkBlob(log::NamedDigest { repository, digest }) => {
            Command::DeleteBlobEntry { repository: read_repository(&repository)?, digest: read_digest(&digest)? }
        }
        Kind::PutManifest(put) => Command::PutManifest(Box::new(read_put_manifest(put)?)),
        Kind::DeleteManifest(log::NamedDigest { repository, digest }) => {
            Command::DeleteManifest { repository: read_repository(&repository)?, digest: read_digest(&digest)? }
        }
        other => read_member_command(other)?,
    })
}

fn read_member_command(kind: Kind) -> Result<Command, Error> {
    Ok(match kind {
        Kind::AdvanceBackfill(log::AdvanceBackfill { region: member, from }) => {
            Command::AdvanceBackfill { member: MemberId(member), from: from.as_ref().map(read_digest).transpose()? }
        }
        Kind::SetRegionState(log::SetRegionState { region: member, state }) => {
            Command::SetMemberState { member: MemberId(member), state: read_member_state(state)? }
        }
        Kind::SetCordoned(log::SetCordoned { region: member, cordoned }) => {
            Command::SetCordoned { member: MemberId(member), cordoned }
        }
        Kind::SetPaused(log::SetPaused { region: member, paused }) => {
            Command::SetPaused { member: MemberId(member), paused }
        }
        Kind::RemoveRegion(log::RemoveRegion { region: member, force }) => {
            Command::RemoveMember { member: MemberId(member), force }
        }
        Kind::AdvanceDeparture(log::AdvanceDeparture { region: member, from, blobs, silent: unreachable }) => {
            let from = from.as_ref().map(read_digest).transpose()?;
            let unreachable = unreachable.into_iter().map(MemberId).collect();
            Command::AdvanceDecommission { member: MemberId(member), from, blobs, unreachable }
        }
        Kind::SetRegionFlag(message) => read_region_flag(message)?,
        Kind::MergeRegion(log::MergeRegion { source, target }) => {
            Command::MergeRegion { source: RegionId(source), target: RegionId(target) }
        }
        other => read_other_command(other)?,
    })
}

/// Decodes the commands that `read_command` and `read_member_command` do not handle.
fn read_other_command(kind: Kind) -> Result<Command, Error> {
    Ok(match kind {
        Kind::DeleteTag(log::DeleteTag { repository, tag }) => {
            Command::DeleteTag { repository: read_repository(&repository)?, tag: read_tag(&tag)?, precondition: None }
        }
        Kind::DeleteTagIf(log::DeleteTagIf { repository, tag, precondition }) => Command::DeleteTag {
            repository: read_repository(&repository)?,
            tag: read_tag(&tag)?,
            precondition: Some(read_condition(&required(precondition, "precondition")?)?),
        },
        Kind::Collect(log::Collect { links, blobs }) => {
            let blob_entries = links.iter().map(read_named_digest).collect::<Result<_, Error>>()?;
            Command::CollectGarbage { blob_entries, blobs: read_digests(&blobs)? }
        }
        Kind::ForgetStore(store) => Command::ForgetStore { store: StoreId(array(&store, "store")?) },
        Kind::SetPolicy(set) => Command::SetPolicy(read_set_policy(set)?),
        Kind::SetNodeAddress(log::SetNodeAddress { node, peer_address }) => {
            Command::SetNodeAddress { node: NodeId(node), peer_address }
        }
        Kind::RaiseFormat(level) => Command::RaiseFormat { level },
        Kind::SetCertificate(row) => Command::SetCertificate(Box::new(read_certificate(row))),
        Kind::Events(change) => Command::Events(read_events(change)?),
        Kind::Trash(change) => Command::Trash(super::trash::read_change(change)?),
        Kind::Team(change) => Command::Team(super::team::read_change(change)?),
        Kind::Gate(change) => Command::Gate(super::gates::read_change(change)?),
        Kind::ReportDeployments(report) => Command::ReportDeployments(super::deployments::read_report(report)?.into()),
        Kind::Scan(change) => Command::Scan(super::scan::read_change(change)?),
        Kind::Remote(change) => Command::Remote(super::remote::read_change(change)?),
        Kind::Consensus(change) => Command::Consensus(super::consensus::read_change(change)?),
        Kind::Dns(change) => Command::Dns(read_dns(change)?),
        Kind::Trust(change) => Command::Auth(read_auth_change(change)?),
        Kind::Recover(log::Recover { node, incarnation }) => Command::Recover { node: NodeId(node), incarnation },
        Kind::CallOffDeparture(member) => Command::CancelDecommission { member: MemberId(member) },
        Kind::AdvanceMove(log::AdvanceMove { from }) => {
            Command::AdvancePlacementMove { from: from.as_ref().map(read_named_digest).transpose()? }
        }
        Kind::CountUsage(prefix) => Command::CountUsage { prefix },
        Kind::Expire(requested) => Command::Expire(read_expire(requested)?),
        Kind::CountPulls(report) => Command::CountPulls(super::pulls::read_report(report)?),
        Kind::Pulled(log::Pulled { manifests }) => {
            Command::RecordPulls { manifests: manifests.iter().map(read_named_digest).collect::<Result<_, Error>>()? }
        }
        Kind::Genesis(_)
        | Kind::Tick(_)
        | Kind::MintNode(_)
        | Kind::OpenStore(_)
        | Kind::RecordBlob(_)
        | Kind::Held(_)
        | Kind::HeldAgain(_)
        | Kind::Lost(_)
        | Kind::Release(_)
        | Kind::Deleted(_)
        | Kind::MountBlob(_)
        | Kind::UnlinkBlob(_)
        | Kind::PutManifest(_)
        | Kind::DeleteManifest(_)
        | Kind::AdvanceBackfill(_)
        | Kind::SetRegionState(_)
        | Kind::SetCordoned(_)
        | Kind::SetPaused(_)
        | Kind::RemoveRegion(_)
        | Kind::AdvanceDeparture(_)
        | Kind::SetRegionFlag(_)
        | Kind::MergeRegion(_) => unreachable!("the callers handle these variants"),
    })
}

fn read_span(log::Span { start, end }: log::Span) -> Result<Range<usize>, Error> {
    let to_index = |at: u64| usize::try_from(at).map_err(|_| invalid_field("annotations"));
    Ok(to_index(start)?..to_index(end)?)
}

fn read_condition(message: &log::Precondition) -> Result<Precondition, Error> {
    let log::Precondition { absent, matches, differs } = message;
    match (absent, differs, matches.is_empty()) {
        (true, false, true) => Ok(Precondition::Absent),
        (false, false, _) => Ok(Precondition::Matches(read_digests(matches)?)),
        (true, true, false) => Ok(Precondition::Differs(read_digests(matches)?)),
        (true, false, false) | (false, true, _) | (true, true, true) => Err(invalid_field("precondition")),
    }
}

fn read_put_manifest(message: log::PutManifest) -> Result<PutManifest, Error> {
    let log::PutManifest {
        repository,
        digest,
        media_type,
        body,
        children,
        subject,
        artifact_type,
        annotations,
        tags,
        precondition,
    } = message;
    let child = |log::ManifestChild { digest, exempt, may_be_manifest, size }: &log::ManifestChild| {
        let (exempt, may_be_manifest) = (*exempt, *may_be_manifest);
        Ok(ManifestChild { digest: read_digest(digest)?, size: *size, exempt, may_be_manifest })
    };
    let subject = match subject {
        Some(log::Subject { digest, size }) => Some(Subject { digest: read_digest(&digest)?, size }),
        None => None,
    };
    Ok(PutManifest {
        repository: read_repository(&repository)?,
        digest: read_digest(&digest)?,
        media_type,
        body,
        children: children.iter().map(child).collect::<Result<_, Error>>()?,
        subject,
        artifact_type,
        annotations: annotations.map(read_span).transpose()?,
        tags: tags.iter().map(|tag| read_tag(tag)).collect::<Result<_, Error>>()?,
        precondition: precondition.as_ref().map(read_condition).transpose()?,
    })
}
