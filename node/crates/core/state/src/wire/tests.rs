//! Tests the protobuf encoding with round trips, golden bytes and malformed input.

mod samples;

use proptest::prelude::*;

use std::net::IpAddr;

use super::*;
use crate::command::{
    AuthChange, Command, DnsChange, ExpireRequest, LoginFailures, ManifestChild, NewNode, Precondition, ProposalSource,
    PutManifest, ReplicaRef, SetPolicy, SetPrincipal, StoreClaim, ZoneSettings,
};
use crate::outcome::{InvalidCommand, LimitKind, Refusal};
use crate::rows::{Actions, AuditRetention, Grant, MemberState, Placement, Quota, Retention, TokenPurpose};
use domain::manifest::Subject;
use domain::{
    Algorithm, AvailabilityZone, Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, InvitationId,
    JoinAttemptId, KeyId, MemberId, MemberName, Network, NodeId, RegionId, RegionName, ReplicaId, RepositoryName,
    RequestId, Revision, Role, StorageKind, StoreId, Tag, digest::encode_hex,
};

fn digest() -> impl Strategy<Value = Digest> {
    let from_raw = |algorithm, raw: Vec<u8>| Digest::from_raw(algorithm, &raw).unwrap();
    prop_oneof![
        prop::collection::vec(any::<u8>(), 32).prop_map(move |raw| from_raw(Algorithm::Sha256, raw)),
        prop::collection::vec(any::<u8>(), 64).prop_map(move |raw| from_raw(Algorithm::Sha512, raw)),
    ]
}

fn digests() -> impl Strategy<Value = Vec<Digest>> {
    prop::collection::vec(digest(), 0..4)
}

/// A few names are enough: the codec treats them as strings, and the parsers have their own tests.
fn repository() -> impl Strategy<Value = RepositoryName> {
    prop::collection::vec(prop::sample::select(vec!["a", "team", "x-1", "b_c"]), 1..4)
        .prop_map(|parts| RepositoryName::parse(&parts.join("/")).unwrap())
}

fn tag() -> impl Strategy<Value = Tag> {
    prop::sample::select(vec!["latest", "v1.0", "_", "A-b"]).prop_map(|text| Tag::parse(text).unwrap())
}

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![
        Just(Durability::Local),
        Just(Durability::Majority),
        Just(Durability::All),
        any::<u32>().prop_map(Durability::AtLeast)
    ]
}

fn new_node() -> impl Strategy<Value = NewNode> {
    (any::<(i32, i32)>(), any::<String>(), any::<String>(), any::<Vec<u8>>()).prop_map(
        |((latitude_micros, longitude_micros), public_url, peer_address, certificate)| NewNode {
            region: RegionName::parse("eu-1").unwrap(),
            member: MemberName::parse(if latitude_micros % 2 == 0 { "eu-1" } else { "eu-2" }).unwrap(),
            zone: (longitude_micros % 2 == 0).then(|| AvailabilityZone::parse("z").unwrap()),
            storage: if certificate.len() < 50 { StorageKind::Disk } else { StorageKind::Bucket { root: None } },
            location: Coordinates { latitude_micros, longitude_micros },
            public_url,
            peer_address,
            certificate,
        },
    )
}

fn claim() -> impl Strategy<Value = StoreClaim> {
    any::<([u8; 16], u64, u64)>().prop_map(|(store, node, boot)| StoreClaim {
        store: StoreId(store),
        node: NodeId(node),
        boot: Boot(boot),
    })
}

fn replicas() -> impl Strategy<Value = Vec<ReplicaRef>> {
    prop::collection::vec(
        (digest(), any::<[u8; 16]>()).prop_map(|(digest, replica)| ReplicaRef { digest, replica: ReplicaId(replica) }),
        0..4,
    )
}

fn child() -> impl Strategy<Value = ManifestChild> {
    (digest(), any::<u64>(), any::<bool>(), any::<bool>())
        .prop_map(|(digest, size, exempt, may_be_manifest)| ManifestChild { digest, size, exempt, may_be_manifest })
}

fn precondition() -> impl Strategy<Value = Option<Precondition>> {
    prop_oneof![
        Just(None),
        Just(Some(Precondition::Absent)),
        digests().prop_map(|digests| Some(Precondition::Matches(digests))),
        prop::collection::vec(digest(), 1..4).prop_map(|digests| Some(Precondition::Differs(digests))),
    ]
}

fn put_manifest() -> impl Strategy<Value = Command> {
    let names = (repository(), digest(), prop::collection::vec(tag(), 0..4));
    let body = (any::<String>(), any::<Vec<u8>>(), prop::option::of(any::<String>()));
    let references = (prop::collection::vec(child(), 0..5), prop::option::of((digest(), any::<u64>())));
    let rest = (prop::option::of(any::<std::ops::Range<usize>>()), precondition());
    (names, body, references, rest).prop_map(
        |(
            (repository, digest, tags),
            (media_type, body, artifact_type),
            (children, subject),
            (annotations, precondition),
        )| {
            Command::PutManifest(Box::new(PutManifest {
                repository,
                digest,
                media_type,
                body: body.into(),
                children,
                subject: subject.map(|(digest, size)| Subject { digest, size }),
                artifact_type,
                annotations,
                tags,
                precondition,
            }))
        },
    )
}

fn member_state() -> impl Strategy<Value = MemberState> {
    prop::sample::select(vec![MemberState::Joining, MemberState::Backfilling, MemberState::Ready, MemberState::Leaving])
}

fn cluster_command() -> impl Strategy<Value = Command> {
    let member = any::<u32>().prop_map(MemberId);
    let state = member_state();
    prop_oneof![
        (any::<[u8; 16]>(), any::<[u8; 32]>(), new_node(), durability(), any::<(u32, bool)>()).prop_map(
            |(cluster, mac_key, node, durability, (format_level, login))| Command::Genesis {
                cluster: ClusterId(cluster),
                mac_key,
                node,
                durability,
                format_level,
                login
            }
        ),
        any::<(u64, u64, [u8; 32])>().prop_map(|(elapsed_ms, index, hash)| Command::Tick {
            elapsed_ms,
            hash_index: Revision(index),
            hash
        }),
        (new_node(), prop::option::of(any::<u64>().prop_map(NodeId)), any::<(u32, [u8; 16])>()).prop_map(
            |(node, replace, (format_level_max, join_attempt))| {
                let witness = join_attempt[0] % 2 == 1;
                let token = (join_attempt[1] % 2 == 1).then_some(InvitationId([join_attempt[2]; 32]));
                Command::AdmitNode {
                    node,
                    replace,
                    format_level_max,
                    join_attempt: JoinAttemptId(join_attempt),
                    witness,
                    token,
                }
            }
        ),
        any::<u32>().prop_map(|level| Command::RaiseFormat { level }),
        any::<([u8; 16], u64, u32, u32, Option<[u8; 16]>)>().prop_map(|(store, node, member, level, bucket)| {
            Command::OpenStore {
                store: StoreId(store),
                node: NodeId(node),
                member: MemberId(member),
                format_level_max: level,
                bucket: bucket.map(StoreId),
            }
        }),
        (member.clone(), prop::option::of(digest()))
            .prop_map(|(member, from)| Command::AdvanceBackfill { member, from }),
        (member.clone(), state).prop_map(|(member, state)| Command::SetMemberState { member, state }),
        (member.clone(), any::<bool>()).prop_map(|(member, cordoned)| Command::SetCordoned { member, cordoned }),
        (member.clone(), any::<bool>()).prop_map(|(member, force)| Command::RemoveMember { member, force }),
        (member.clone(), prop::option::of(digest()), any::<u32>(), prop::collection::vec(member, 0..3)).prop_map(
            |(member, from, blobs, unreachable)| Command::AdvanceDecommission { member, from, blobs, unreachable }
        ),
        any::<[u8; 16]>().prop_map(|store| Command::ForgetStore { store: StoreId(store) }),
        (any::<u64>(), any::<String>())
            .prop_map(|(node, peer_address)| Command::SetNodeAddress { node: NodeId(node), peer_address }),
        policy_command(),
        any::<u32>().prop_map(|member| Command::CancelDecommission { member: MemberId(member) }),
        any::<(u64, u32)>()
            .prop_map(|(node, incarnation)| Command::Recover { node: domain::NodeId(node), incarnation }),
        prop::option::of((repository(), digest())).prop_map(|from| Command::AdvancePlacementMove { from }),
        retention_command(),
        prop::sample::select(samples::consensus().map(|(_, command)| command).to_vec()),
        prop::sample::select(samples::rate_limits().map(|(_, command)| command).to_vec()),
        dns(),
        auth_change().prop_map(Command::Auth),
    ]
}

fn policy_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        (any::<String>(), prop::option::of(durability()), any::<Option<bool>>(), any::<Option<Vec<String>>>())
            .prop_map(|(prefix, durability, sparse, immutable_tags)| Command::SetPolicy(SetPolicy {
                prefix,
                durability,
                sparse,
                immutable_tags,
                gc_grace_ms: sparse.map(u64::from),
                ..SetPolicy::default()
            })),
        (any::<String>(), prop::collection::btree_set(any::<u32>().prop_map(RegionId), 0..4)).prop_map(
            |(prefix, regions)| {
                let placement = if regions.is_empty() { Placement::Everywhere } else { Placement::Regions(regions) };
                Command::SetPolicy(SetPolicy { prefix, placement: Some(placement), ..SetPolicy::default() })
            }
        ),
    ]
}

fn auth_change() -> impl Strategy<Value = AuthChange> {
    let (token, key) = (any::<[u8; 32]>().prop_map(InvitationId), any::<[u8; 32]>().prop_map(KeyId));
    let operator = (any::<String>(), prop::sample::select(Role::ALL.to_vec()));
    let region = prop::option::of(Just(RegionName::parse("eu-1").unwrap()));
    let purpose = prop_oneof![
        region.prop_map(TokenPurpose::Join),
        operator.clone().prop_map(|(name, role)| TokenPurpose::Enroll { name, role })
    ];
    prop_oneof![
        (any::<(Vec<u8>, Vec<u8>, u64)>(), key.clone()).prop_map(|((certificate, sealed_key, node), key)| {
            let (certificate, sealed_key) = (certificate.into(), sealed_key.into());
            AuthChange::SetCa { certificate, sealed_key, node: NodeId(node), key }
        }),
        (token.clone(), purpose, any::<u64>()).prop_map(|(token, purpose, ttl_ms)| AuthChange::CreateToken {
            token,
            purpose,
            ttl_ms
        }),
        token.clone().prop_map(|token| AuthChange::RevokeToken { token }),
        (key.clone(), operator).prop_map(|(key, (name, role))| AuthChange::AddOperator { key, name, role }),
        (token, key).prop_map(|(token, key)| AuthChange::Enroll { token, key }),
        any::<String>().prop_map(|name| AuthChange::RemoveOperator { name }),
        any::<(String, u64, [u8; 32], u64)>().prop_map(|(name, binding_revision, key, ttl_ms)| AuthChange::LogIn {
            name,
            binding_revision: Revision(binding_revision),
            key: KeyId(key),
            ttl_ms
        }),
        (any::<(String, String, [u8; 32])>(), prop::sample::select(Role::ALL.to_vec())).prop_map(
            |((name, kept, pass), role)| AuthChange::BindOidc {
                name,
                role,
                oidc_config: kept,
                secret_hash: InvitationId(pass)
            }
        ),
        any::<bool>().prop_map(AuthChange::RequireLogin),
        any::<Vec<u8>>().prop_map(|sealed| AuthChange::SetSigningKey(sealed.into())),
        any::<(Vec<u8>, Vec<u8>, u64)>().prop_map(|(certificate, sealed_key, known)| AuthChange::RotateCa {
            certificate: certificate.into(),
            sealed_key: sealed_key.into(),
            exposed_since: Revision(known)
        }),
        any::<(u64, u64)>()
            .prop_map(|(records, age_ms)| AuthChange::SetAuditRetention(AuditRetention { records, age_ms })),
        prop::collection::vec(any::<(String, String, u64)>(), 0..3).prop_map(|all| {
            let one = |(name, address, count)| LoginFailures { name, address, count };
            AuthChange::FailedLogins(all.into_iter().map(one).collect())
        }),
        (
            any::<String>(),
            any::<Option<String>>(),
            any::<Option<std::collections::BTreeSet<String>>>(),
            any::<Option<u64>>()
        )
            .prop_map(|(name, kept, groups, ttl_ms)| {
                AuthChange::SetPrincipal(SetPrincipal {
                    name,
                    credential: kept,
                    groups,
                    ttl_ms,
                    overlap_ms: ttl_ms.unwrap_or(0) / 2,
                })
            }),
        any::<String>().prop_map(|name| AuthChange::RemovePrincipal { name }),
        any::<(String, String, bool, bool, Vec<String>)>().prop_map(|(prefix, grantee, push, delete, tags)| {
            let actions =
                Actions { pull: true, push, delete, admin: push && delete, scan: !push, bypass: !delete, report: push };
            AuthChange::Grant { prefix, grantee, grant: Some(Grant { actions, tags }) }
        }),
    ]
}

fn dns() -> impl Strategy<Value = Command> {
    let address = any::<IpAddr>;
    let addresses = || prop::collection::vec(address(), 0..4);
    let network = (address(), 0u8..=32)
        .prop_filter_map("valid prefix length", |(address, length)| Network::containing(address, length));
    let settings = (".+", any::<(u32, u32, Vec<String>)>()).prop_map(|(name, (ttl_s, regions_per_answer, issuers))| {
        ZoneSettings { name, ttl_s, regions_per_answer, issuers }
    });
    let member = || any::<u32>().prop_map(MemberId);
    let change =
        prop_oneof![
            prop::option::of(settings).prop_map(DnsChange::SetZone),
            (member(), addresses(), addresses()).prop_map(|(member, registry, servers)| DnsChange::SetAddresses {
                member,
                registry,
                servers
            }),
            (prop::collection::vec(network, 0..4), prop::option::of(any::<u32>().prop_map(RegionId)))
                .prop_map(|(networks, region)| DnsChange::MapNetworks { networks, region }),
            any::<(String, Vec<String>)>().prop_map(|(name, records)| DnsChange::SetTxt { name, records }),
            any::<(u32, Vec<u8>, Vec<u8>)>()
                .prop_map(|(tag, public, sealed)| DnsChange::AddKey(crate::command::DnsKey { tag, public, sealed })),
            any::<String>().prop_map(DnsChange::RemoveFormerName),
            (member(), any::<String>()).prop_map(|(member, url)| DnsChange::SetPublicUrl { member, url }),
            any::<u32>().prop_map(|tag| DnsChange::RemoveKey { tag }),
            any::<(Vec<u8>, Vec<u8>)>().prop_map(|(before, sealed)| DnsChange::ResealKey { before, sealed }),
        ];
    change.prop_map(Command::Dns)
}

/// Generates quota and retention commands.
fn retention_command() -> impl Strategy<Value = Command> {
    let bound = any::<Option<u64>>;
    let quota = (bound(), bound(), bound(), bound()).prop_map(|(bytes, manifests, tags, repositories)| Quota {
        bytes,
        manifests,
        tags,
        repositories,
    });
    let retention = (any::<Option<u32>>(), bound(), bound(), any::<Vec<String>>(), bound(), bound()).prop_map(
        |(last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes)| Retention {
            last,
            pushed_ms,
            pulled_ms,
            matching,
            untagged_ms,
            size_bytes,
        },
    );
    let set = (any::<String>(), prop::option::of(quota), prop::option::of(retention));
    let tags = prop::collection::vec((tag(), any::<u64>().prop_map(Revision)), 0..4);
    let expire = (repository(), prop::collection::vec(tag(), 0..4), tags, digests());
    prop_oneof![
        set.prop_map(|(prefix, quota, retention)| {
            Command::SetPolicy(SetPolicy { prefix, quota, retention, ..SetPolicy::default() })
        }),
        any::<String>().prop_map(|prefix| Command::CountUsage { prefix }),
        any::<(u32, bool)>().prop_map(|(member, paused)| Command::SetPaused { member: MemberId(member), paused }),
        expire.prop_map(|(repository, newest, tags, untagged)| {
            Command::Expire(ExpireRequest { repository, newest, tags, untagged })
        }),
        prop::collection::vec((repository(), digest()), 0..4).prop_map(|manifests| Command::RecordPulls { manifests }),
    ]
}

fn content_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        (repository(), digest(), any::<(u64, [u8; 32], [u8; 16])>(), claim()).prop_map(
            |(repository, digest, (size, root, replica), claim)| Command::RecordBlob {
                repository,
                digest,
                size,
                root: Blake3Root(root),
                claim,
                replica: ReplicaId(replica),
                is_repair: size % 2 == 0
            }
        ),
        (claim(), replicas()).prop_map(|(claim, replicas)| Command::ReplicasStored { claim, replicas }),
        (claim(), replicas()).prop_map(|(claim, replicas)| Command::ReplicasRecovered { claim, replicas }),
        (claim(), replicas()).prop_map(|(claim, replicas)| Command::ReplicasLost { claim, replicas }),
        (claim(), replicas()).prop_map(|(claim, replicas)| Command::ReplicasDeleted { claim, replicas }),
        (prop::option::of(repository()), repository(), digest()).prop_map(|(from, to, digest)| Command::MountBlob {
            from,
            to,
            digest
        }),
        (repository(), digest()).prop_map(|(repository, digest)| Command::DeleteBlobEntry { repository, digest }),
        put_manifest(),
        (repository(), digest()).prop_map(|(repository, digest)| Command::DeleteManifest { repository, digest }),
        (repository(), tag(), precondition()).prop_map(|(repository, tag, precondition)| Command::DeleteTag {
            repository,
            tag,
            precondition
        }),
        (prop::collection::vec((repository(), digest()), 0..3), digests())
            .prop_map(|(blob_entries, blobs)| Command::CollectGarbage { blob_entries, blobs }),
    ]
}

fn any_proposal() -> impl Strategy<Value = Proposal> {
    let command = prop_oneof![cluster_command(), content_command()];
    (any::<([u8; 16], u64, u64, u32)>(), any::<(String, String, String)>(), command).prop_map(
        |((request, as_of, wall_ms, member), (actor, address, request_id), command)| Proposal {
            request: RequestId(request),
            as_of: Revision(as_of),
            wall_ms,
            actor,
            member: MemberId(member),
            source: ProposalSource { address, request: request_id, ..ProposalSource::default() },
            command,
        },
    )
}

fn refusal() -> impl Strategy<Value = Refusal> {
    let text = any::<String>;
    prop_oneof![
        prop::sample::select(vec![
            Refusal::Uninitialized,
            Refusal::AlreadyInitialized,
            Refusal::TooOld,
            Refusal::UnknownRepository,
            Refusal::UnknownManifest,
            Refusal::Referenced,
            Refusal::Fenced
        ]),
        digests().prop_map(|digests| Refusal::UnknownDigests { digests }),
        (digests(), any::<u32>(), any::<u32>()).prop_map(|(digests, have, need)| Refusal::NotYetDurable {
            digests,
            have,
            need
        }),
        (digest(), any::<u64>(), any::<u64>()).prop_map(|(digest, stated, held)| Refusal::SizeMismatch {
            digest,
            declared: stated,
            actual: held
        }),
        prop::option::of(digest()).prop_map(|current| Refusal::Precondition { current }),
        (text(), text()).prop_map(|(tag, prefix)| Refusal::Immutable { tag, prefix }),
        (any::<u64>(), any::<u64>(), digests()).prop_map(|(count, bytes, digests)| Refusal::LastReplicas {
            count,
            bytes,
            digests
        }),
        invalid().prop_map(Refusal::Invalid),
    ]
}

fn invalid() -> impl Strategy<Value = InvalidCommand> {
    let kind = prop::sample::select(vec![
        LimitKind::Replicas,
        LimitKind::ManifestBytes,
        LimitKind::Children,
        LimitKind::Tags,
        LimitKind::Globs,
    ]);
    let state = || prop::sample::select(vec![MemberState::Joining, MemberState::Backfilling, MemberState::Leaving]);
    prop_oneof![
        (kind, any::<(u64, u64)>()).prop_map(|(kind, (given, allowed))| InvalidCommand::TooMany {
            kind,
            given,
            allowed
        }),
        (any::<u32>(), state(), state()).prop_map(|(id, from, to)| InvalidCommand::StateTransition {
            member: MemberId(id),
            from,
            to
        }),
        any::<(u64, u32)>()
            .prop_map(|(node, supported)| InvalidCommand::UpgradeBlocked { node: NodeId(node), supported }),
        (digest(), any::<[u8; 16]>())
            .prop_map(|(digest, replica)| InvalidCommand::Condemned { digest, replica: ReplicaId(replica) }),
    ]
}

fn any_outcome() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        Just(Outcome::Done),
        any::<(u64, u32)>()
            .prop_map(|(node, member)| Outcome::NodeAdmitted { node: NodeId(node), member: MemberId(member) }),
        any::<u64>().prop_map(|boot| Outcome::StoreOpened { boot: Boot(boot) }),
        any::<u64>().prop_map(|revision| Outcome::ManifestPut { revision: Revision(revision) }),
        any::<bool>().prop_map(|done| Outcome::StoreForgotten { done }),
        refusal().prop_map(Outcome::Refused),
    ]
}

proptest! {
    #[test]
    fn proposals_round_trip(proposal in any_proposal()) {
        prop_assert_eq!(decode_proposal(encode_proposal(&proposal)), Ok(proposal));
    }

    #[test]
    fn outcomes_round_trip(outcome in any_outcome()) {
        prop_assert_eq!(decode_outcome(encode_outcome(&outcome)), Ok(outcome));
    }

    #[test]
    fn corrupt_entries_never_panic(
        proposal in any_proposal(), at in any::<prop::sample::Index>(), byte in any::<u8>(), cut in any::<bool>(),
    ) {
        let mut bytes = encode_proposal(&proposal).to_vec();
        let at = at.index(bytes.len());
        if cut { bytes.truncate(at) } else { bytes[at] = byte }
        if let Ok(other) = decode_proposal(bytes.clone().into()) {
            // Any input that decodes must also round-trip.
            prop_assert_eq!(decode_proposal(encode_proposal(&other)), Ok(other));
        }
        let _ = decode_outcome(bytes.into());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode_proposal(bytes.clone().into());
        let _ = decode_outcome(bytes.into());
    }
}

#[test]
fn errors_name_the_invalid_field() {
    use proto::log;
    let field = |message: log::Proposal| match decode_proposal(message.encode_to_vec().into()) {
        Err(Error::Field { field }) => field,
        other => panic!("{other:?}"),
    };
    let base = || log::Proposal { request: vec![1; 16].into(), ..Default::default() };
    let with = |command| log::Proposal { command: Some(command), ..base() };
    use log::proposal::Command as Kind;
    assert_eq!(field(log::Proposal::default()), "request");
    assert_eq!(decode_proposal(base().encode_to_vec().into()), Err(Error::NewerRelease));
    assert_eq!(field(with(Kind::ForgetStore(vec![1; 15].into()))), "store");
    assert_eq!(field(with(Kind::Held(log::Report::default()))), "claim");
    assert_eq!(field(with(Kind::DeleteTag(log::DeleteTag { repository: "A".into(), tag: "t".into() }))), "repository");
    assert_eq!(field(with(Kind::DeleteTag(log::DeleteTag { repository: "a".into(), tag: "-".into() }))), "tag");
    assert_eq!(field(with(Kind::SetRegionState(log::SetRegionState { region: 1, state: 9 }))), "state");
    assert_eq!(field(with(Kind::SetRegionState(log::SetRegionState { region: 1, state: 0 }))), "state");
    assert_eq!(field(with(Kind::Genesis(log::Genesis::default()))), "cluster");
    let delete = log::NamedDigest { repository: "a".into(), digest: vec![3; 33].into() };
    assert_eq!(field(with(Kind::UnlinkBlob(delete))), "digest");
    let digest = || vec![1; 33].into();
    for (absent, differs, matches) in
        [(true, false, vec![digest()]), (false, true, vec![digest()]), (true, true, vec![])]
    {
        let precondition = Some(log::Precondition { absent, differs, matches });
        let put = log::PutManifest { repository: "a".into(), digest: digest(), precondition, ..Default::default() };
        assert_eq!(field(with(Kind::PutManifest(put))), "precondition");
    }
    let without = log::DeleteTagIf { repository: "a".into(), tag: "t".into(), precondition: None };
    assert_eq!(field(with(Kind::DeleteTagIf(without))), "precondition");
    assert!(matches!(decode_outcome(Bytes::new()), Err(Error::Field { field: "outcome" })));
    assert!(matches!(decode_proposal(Bytes::from_static(b"\xff\xff")), Err(Error::Malformed { .. })));
}

/// Outcomes are stored in the state, so a reworded message must not make two releases diverge.
#[test]
fn encoded_outcomes_contain_no_message_text() {
    for (name, outcome) in samples::outcomes() {
        let (Outcome::Refused(refusal) | Outcome::DecommissionAborted(refusal)) = &outcome else { continue };
        let stored = String::from_utf8_lossy(&encode_outcome(&outcome)).into_owned();
        let text = refusal.to_string();
        for word in text.split(' ').filter(|word| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_alphabetic()))
        {
            assert!(!stored.contains(word), "the encoding of {name} contains `{word}`");
        }
    }
}

/// Also covers the outcomes that no proptest strategy generates.
#[test]
fn every_outcome_variant_round_trips() {
    for (name, outcome) in samples::outcomes() {
        assert_eq!(decode_outcome(encode_outcome(&outcome)).as_ref(), Ok(&outcome), "{name}");
    }
}

/// These bytes are stored on disk and exchanged between releases. Lines may be added to `golden.txt`, but never
/// changed.
#[test]
fn encodings_match_golden_bytes() {
    let encoded = samples::proposals().into_iter().map(|(name, proposal)| (name, encode_proposal(&proposal)));
    let encoded = encoded.chain(samples::outcomes().into_iter().map(|(name, value)| (name, encode_outcome(&value))));
    let lines: String = encoded.map(|(name, bytes)| format!("{name} {}\n", encode_hex(&bytes))).collect();
    assert_eq!(lines, include_str!("golden.txt"), "\n{lines}");
}
