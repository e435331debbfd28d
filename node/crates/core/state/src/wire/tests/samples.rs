//! One sample of each command and outcome, for the golden byte tests.

use domain::manifest::Subject;
use domain::{
    Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, InvitationId, JoinAttemptId, KeyId, MemberId,
    MemberName, NodeId, RegionId, RegionName, ReplicaId, RepositoryName, RequestId, Revision, Role, StorageKind,
    StoreId, Tag,
};

use crate::command::{
    AuthChange, Command, DnsChange, ExpireRequest, IdentityChange, LoginFailures, ManifestChild, NewNode, Precondition,
    Proposal, ProposalSource, PullReport, PutManifest, ReplicaRef, SetPolicy, SetPrincipal, SsoLink, StoreClaim,
    ZoneSettings,
};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, QuotaResource, Refusal};
use crate::rows::{
    Actions, AuditRetention, Grant, MemberState, Placement, Pulls, Quota, Retention, SsoIssuer, TokenPurpose,
};

const DIGEST: Digest = Digest::Sha256([0x11; 32]);
const SHA512_DIGEST: Digest = Digest::Sha512([0x22; 64]);
const CLAIM: StoreClaim = StoreClaim { store: StoreId([0x33; 16]), node: NodeId(2), boot: Boot(300) };

fn repository() -> RepositoryName {
    RepositoryName::parse("team/api").unwrap()
}

fn node() -> NewNode {
    NewNode {
        region: RegionName::parse("eu-1").unwrap(),
        member: MemberName::parse("eu-1").unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates { latitude_micros: 52_520_000, longitude_micros: -13_405_000 },
        public_url: "https://eu.example.com".to_owned(),
        peer_address: "eu.example.com:7001".to_owned(),
        certificate: vec![1, 2],
    }
}

fn replicas() -> Vec<ReplicaRef> {
    vec![ReplicaRef { digest: DIGEST, replica: ReplicaId([0x44; 16]) }]
}

fn put_manifest() -> PutManifest {
    PutManifest {
        repository: repository(),
        digest: DIGEST,
        media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
        body: vec![b'{', b'}'].into(),
        children: vec![ManifestChild { digest: SHA512_DIGEST, size: 1000, exempt: true, may_be_manifest: true }],
        subject: Some(Subject { digest: DIGEST, size: 2000 }),
        artifact_type: Some("application/x".to_owned()),
        annotations: Some(1..2),
        tags: vec![Tag::parse("latest").unwrap()],
        precondition: Some(Precondition::Matches(vec![DIGEST])),
    }
}

fn delete_tag(precondition: Option<Precondition>) -> Command {
    Command::DeleteTag { repository: repository(), tag: Tag::parse("v1").unwrap(), precondition }
}

fn content() -> Vec<(&'static str, Command)> {
    let (repository, digest) = (repository(), DIGEST);
    vec![
        (
            "record-blob",
            Command::RecordBlob {
                repository: repository.clone(),
                digest,
                size: 1 << 33,
                root: Blake3Root([0x55; 32]),
                claim: CLAIM,
                replica: ReplicaId([0x44; 16]),
                is_repair: false,
            },
        ),
        ("held", Command::ReplicasStored { claim: CLAIM, replicas: replicas() }),
        ("release", Command::ReleaseReplicas { claim: CLAIM, replicas: replicas() }),
        ("held-again", Command::ReplicasRecovered { claim: CLAIM, replicas: replicas() }),
        ("lost", Command::ReplicasLost { claim: CLAIM, replicas: replicas() }),
        ("deleted", Command::ReplicasDeleted { claim: CLAIM, replicas: replicas() }),
        ("mount-blob", Command::MountBlob { from: Some(repository.clone()), to: repository.clone(), digest }),
        ("unlink-blob", Command::DeleteBlobEntry { repository: repository.clone(), digest }),
        ("put-manifest", Command::PutManifest(Box::new(put_manifest()))),
        ("delete-manifest", Command::DeleteManifest { repository: repository.clone(), digest: SHA512_DIGEST }),
        ("delete-tag", delete_tag(None)),
        ("delete-tag-if-absent", delete_tag(Some(Precondition::Absent))),
        ("delete-tag-if-match", delete_tag(Some(Precondition::Matches(vec![digest])))),
        ("delete-tag-if-none-match", delete_tag(Some(Precondition::Differs(vec![digest])))),
        ("collect", Command::CollectGarbage { blob_entries: vec![(repository, digest)], blobs: vec![SHA512_DIGEST] }),
    ]
}

fn cluster() -> Vec<(&'static str, Command)> {
    let member = MemberId(3);
    vec![
        (
            "genesis",
            Command::Genesis {
                cluster: ClusterId([0x66; 16]),
                mac_key: [0x77; 32],
                node: node(),
                durability: Durability::AtLeast(2),
                format_level: 2,
                login: false,
            },
        ),
        ("tick", Command::Tick { elapsed_ms: 10_000, hash_index: Revision(7), hash: [0x88; 32] }),
        (
            "mint-node",
            Command::AdmitNode {
                node: node(),
                replace: Some(NodeId(2)),
                format_level_max: 2,
                join_attempt: JoinAttemptId([0xbb; 16]),
                witness: false,
                token: None,
            },
        ),
        (
            "open-store",
            Command::OpenStore { store: CLAIM.store, node: NodeId(2), member, format_level_max: 1, bucket: None },
        ),
        ("advance-backfill", Command::AdvanceBackfill { member, from: Some(DIGEST) }),
        ("set-region-state", Command::SetMemberState { member, state: MemberState::Ready }),
        ("set-cordoned", Command::SetCordoned { member, cordoned: true }),
        ("remove-region", Command::RemoveMember { member, force: true }),
        ("forget-store", Command::ForgetStore { store: CLAIM.store }),
        (
            "set-policy",
            Command::SetPolicy(SetPolicy {
                remove: false,
                trash_ms: None,
                inherit: Default::default(),
                schema1: None,
                strict_residency: None,
                scan: None,
                expire: None,
                prefix: "team".to_owned(),
                durability: Some(Durability::All),
                sparse: Some(false),
                immutable_tags: Some(vec!["v*".to_owned()]),
                gc_grace_ms: Some(86_400_000),
                placement: None,
                quota: None,
                retention: None,
            }),
        ),
        (
            "set-node-address",
            Command::SetNodeAddress { node: NodeId(2), peer_address: "eu.example.com:7002".to_owned() },
        ),
    ]
}

fn admit_witness() -> Command {
    let (join_attempt, token) = (JoinAttemptId([0xbb; 16]), None);
    Command::AdmitNode { node: node(), replace: None, format_level_max: 3, join_attempt, witness: true, token }
}

fn auth() -> Vec<(&'static str, Command)> {
    let (token, key, ttl_ms) = (InvitationId([0xcc; 32]), KeyId([0xdd; 32]), 3_600_000);
    let (name, role) = ("ada".to_owned(), Role::Operate);
    let create_token = |purpose| AuthChange::CreateToken { token, purpose, ttl_ms };
    let admit_with_token = Command::AdmitNode {
        node: node(),
        replace: None,
        format_level_max: 4,
        join_attempt: JoinAttemptId([0xbb; 16]),
        witness: false,
        token: Some(token),
    };
    let granted = Grant { actions: Actions { pull: true, ..Actions::PUSH }, tags: vec!["v*".to_owned()] };
    let changes = [
        (
            "set-authority",
            AuthChange::SetCa { certificate: vec![1, 2].into(), sealed_key: vec![3, 4].into(), node: NodeId(2), key },
        ),
        ("invite-node", create_token(TokenPurpose::Join(None))),
        ("invite-node-of", create_token(TokenPurpose::Join(Some(RegionName::parse("eu-1").unwrap())))),
        ("invite-operator", create_token(TokenPurpose::Enroll { name: name.clone(), role })),
        ("uninvite", AuthChange::RevokeToken { token }),
        ("add-operator", AuthChange::AddOperator { key, name: name.clone(), role }),
        ("enrol", AuthChange::Enroll { token, key }),
        ("remove-operator", AuthChange::RemoveOperator { name: name.clone() }),
        ("require-login", AuthChange::RequireLogin(true)),
        ("set-signing", AuthChange::SetSigningKey(vec![1, 2].into())),
        (
            "set-principal",
            AuthChange::SetPrincipal(SetPrincipal {
                name: name.clone(),
                credential: Some("sha256:00".to_owned()),
                groups: Some(["dev".to_owned()].into()),
                ttl_ms: Some(ttl_ms),
                overlap_ms: 0,
            }),
        ),
        ("remove-principal", AuthChange::RemovePrincipal { name: name.clone() }),
        ("grant", AuthChange::Grant { prefix: "team".to_owned(), grantee: name.clone(), grant: Some(granted) }),
        ("grant-nothing", AuthChange::Grant { prefix: String::new(), grantee: name, grant: None }),
    ];
    let changes = changes.into_iter().map(|(name, change)| (name, Command::Auth(change)));
    std::iter::once(("mint-invited", admit_with_token)).chain(changes).collect()
}

/// Since format level 6.
fn identity() -> Vec<(&'static str, Command)> {
    let (name, key, binding_revision) = ("ada".to_owned(), KeyId([0xdd; 32]), Revision(7));
    let grant = Some(Grant { actions: Actions::ALL, tags: Vec::new() });
    let changes = [
        (
            "appoint",
            AuthChange::BindOidc {
                name: name.clone(),
                role: Role::Operate,
                oidc_config: "oidc:{}".to_owned(),
                secret_hash: InvitationId([0xcc; 32]),
            },
        ),
        ("log-in", AuthChange::LogIn { name: name.clone(), binding_revision, key, ttl_ms: 3_600_000 }),
        ("grant-admin", AuthChange::Grant { prefix: "team".to_owned(), grantee: name, grant }),
    ];
    changes.into_iter().map(|(name, change)| (name, Command::Auth(change))).collect()
}

/// Since format level 7.
fn shared_bucket() -> Vec<(&'static str, Command)> {
    let (bucket, member) = (Some(StoreId([0x34; 16])), MemberId(3));
    let shared = Command::OpenStore { store: CLAIM.store, node: NodeId(2), member, format_level_max: 7, bucket };
    vec![("open-shared-store", shared)]
}

/// Since format level 8.
fn dns() -> Vec<(&'static str, Command)> {
    let (name, member) = ("registry.example.com".to_owned(), MemberId(3));
    let settings = ZoneSettings { name, ttl_s: 30, regions_per_answer: 2, issuers: vec!["ca.example.net".to_owned()] };
    let [registry, servers] = [["192.0.2.1", "2001:db8::1"], ["192.0.2.53", "2001:db8::53"]]
        .map(|addresses| addresses.map(|address| address.parse().unwrap()).to_vec());
    let networks = ["10.0.0.0/8", "2001:db8::/32"].map(|network| network.parse().unwrap()).to_vec();
    let changes = [
        ("dns-serve", DnsChange::SetZone(Some(settings))),
        ("dns-stop", DnsChange::SetZone(None)),
        ("dns-reach", DnsChange::SetAddresses { member, registry, servers }),
        ("dns-map", DnsChange::MapNetworks { networks: networks.clone(), region: Some(RegionId(3)) }),
        ("dns-unmap", DnsChange::MapNetworks { networks, region: None }),
        ("dns-add-key", DnsChange::AddKey(crate::command::DnsKey { tag: 7, public: vec![1, 2], sealed: vec![3] })),
        ("dns-remove-key", DnsChange::RemoveKey { tag: 7 }),
        ("dns-reseal-key", DnsChange::ResealKey { before: vec![3], sealed: vec![4] }),
        ("dns-remove-name", DnsChange::RemoveFormerName("a.test".to_owned())),
        ("dns-public-url", DnsChange::SetPublicUrl { member, url: "https://a.test".to_owned() }),
        ("dns-text", DnsChange::SetTxt { name: "_acme-challenge".to_owned(), records: vec!["token".to_owned()] }),
    ];
    changes.into_iter().map(|(name, change)| (name, Command::Dns(change))).collect()
}

/// Since format level 11.
fn single_sign_on() -> Vec<(&'static str, Command)> {
    let (name, corp) = (|| "admin".to_owned(), || "corp".to_owned());
    let link = || SsoLink { name: name(), issuer: corp(), subject: "7".to_owned() };
    let issuer = SsoIssuer {
        url: "https://id.example.com".to_owned(),
        settings: "{}".to_owned(),
        sealed_secret: vec![1, 2],
        group_mappings: vec![("eng".to_owned(), "dev".to_owned())],
        robot_grace_ms: 60_000,
        changed: Revision(7),
    };
    let [add, remove, groups] = ["admin", "ci", "dev"].map(|name| [name.to_owned()].into());
    let (issuer_revision, renews) = (Revision(7), Some(Revision(8)));
    let changes = [
        ("set-role", IdentityChange::SetRole { grantee: name(), role: Some(Role::View) }),
        ("set-group", IdentityChange::SetGroup { group: "dev".to_owned(), replace: true, add, remove }),
        ("end-session", IdentityChange::EndSession { name: name(), session: 9 }),
        ("set-issuer", IdentityChange::SetIssuer { name: corp(), issuer }),
        ("remove-issuer", IdentityChange::RemoveIssuer { name: corp() }),
        ("reseal-issuer", IdentityChange::ResealIssuer { name: corp(), changed: Revision(7), sealed_secret: vec![3] }),
        ("sso-log-in", IdentityChange::LogIn { link: link(), issuer_revision, groups, renews }),
        ("sso-link", IdentityChange::Link(link())),
        ("sso-unlink", IdentityChange::Unlink { name: name() }),
        ("sso-log-out", IdentityChange::LogOut { name: name() }),
    ];
    changes.into_iter().map(|(name, change)| (name, Command::Auth(AuthChange::Identity(change)))).collect()
}

fn expire() -> ExpireRequest {
    let tag = |name| Tag::parse(name).unwrap();
    let tags = vec![(tag("v1"), Revision(7))];
    ExpireRequest { repository: repository(), newest: vec![tag("v3"), tag("v2")], tags, untagged: vec![DIGEST] }
}

fn quota_and_retention() -> SetPolicy {
    let retention = Retention {
        last: Some(10),
        pushed_ms: Some(1_000),
        pulled_ms: Some(2_000),
        matching: vec!["v*".to_owned()],
        untagged_ms: Some(3_000),
        size_bytes: None,
    };
    let quota = Quota { bytes: Some(1 << 33), manifests: None, tags: Some(0), repositories: None };
    let prefix = "team".to_owned();
    SetPolicy { prefix, quota: Some(quota), retention: Some(retention), ..SetPolicy::default() }
}

/// The remaining commands, in the order of the golden file.
fn later() -> Vec<(&'static str, Command)> {
    let advance =
        |unreachable| Command::AdvanceDecommission { member: MemberId(2), from: Some(DIGEST), blobs: 500, unreachable };
    vec![
        ("advance-departure", advance(vec![])),
        ("advance-departure-without", advance(vec![MemberId(3)])),
        ("raise-format", Command::RaiseFormat { level: 2 }),
        ("call-off-departure", Command::CancelDecommission { member: MemberId(2) }),
        ("recover", Command::Recover { node: NodeId(2), incarnation: 7 }),
        ("advance-move", Command::AdvancePlacementMove { from: Some((repository(), DIGEST)) }),
        ("mint-witness", admit_witness()),
        ("count-usage", Command::CountUsage { prefix: "team".to_owned() }),
        ("expire", Command::Expire(expire())),
        ("set-paused", Command::SetPaused { member: MemberId(2), paused: true }),
        ("count-pulls", count_pulls()),
        ("pulled", Command::RecordPulls { manifests: vec![(repository(), DIGEST)] }),
        ("set-quota-and-retention", Command::SetPolicy(quota_and_retention())),
        (
            "set-placement",
            Command::SetPolicy(SetPolicy {
                prefix: "team".to_owned(),
                placement: Some(Placement::Regions([RegionId(1), RegionId(3)].into())),
                ..SetPolicy::default()
            }),
        ),
    ]
}

fn audit() -> Vec<(&'static str, Command)> {
    let failed = LoginFailures { name: "ada".to_owned(), address: "192.0.2.1".to_owned(), count: 3 };
    let Some(("genesis", Command::Genesis { cluster, mac_key, node, durability, .. })) = cluster().into_iter().next()
    else {
        unreachable!("the first cluster sample is Genesis")
    };
    let (certificate, sealed_key) = (vec![1].into(), vec![2].into());
    let replace = AuthChange::RotateCa { certificate, sealed_key, exposed_since: Revision(9) };
    vec![
        (
            "keep-audit",
            Command::Auth(AuthChange::SetAuditRetention(AuditRetention { records: 20_000, age_ms: 1_000_000 })),
        ),
        ("failed-logins", Command::Auth(AuthChange::FailedLogins(vec![failed]))),
        ("renew-secrets", Command::Auth(AuthChange::RotateSecrets)),
        (
            "note",
            Command::Auth(AuthChange::AuditOnly { action: "metadata.backup".to_owned(), target: "paris".to_owned() }),
        ),
        ("replace-authority", Command::Auth(replace)),
        ("genesis-login", Command::Genesis { cluster, mac_key, node, durability, format_level: 5, login: true }),
    ]
}

pub(super) fn proposals() -> Vec<(&'static str, Proposal)> {
    let to_proposal = |(name, command)| {
        let proposal = Proposal {
            request: RequestId([0x99; 16]),
            as_of: Revision(1000),
            wall_ms: 1_700_000_000_000,
            actor: "anonymous".to_owned(),
            member: MemberId(1),
            source: ProposalSource::default(),
            command,
        };
        (name, proposal)
    };
    let mut all: Vec<_> =
        cluster().into_iter().chain(content()).chain(later()).chain(auth()).map(to_proposal).collect();
    // The following samples also set the request source.
    let source =
        ProposalSource { address: "192.0.2.1".to_owned(), request: "r-1".to_owned(), ..ProposalSource::default() };
    let with_source = |(name, proposal)| (name, Proposal { source: source.clone(), ..proposal });
    all.extend(
        audit()
            .into_iter()
            .chain(identity())
            .chain(shared_bucket())
            .chain(dns())
            .chain(single_sign_on())
            .chain(consensus())
            .chain(rate_limits())
            .map(to_proposal)
            .map(with_source),
    );
    all
}

pub(super) fn outcomes() -> Vec<(&'static str, Outcome)> {
    let mut outcomes = vec![
        ("done", Outcome::Done),
        ("minted", Outcome::NodeAdmitted { node: NodeId(2), member: MemberId(3) }),
        ("store-opened", Outcome::StoreOpened { boot: Boot(300) }),
        ("manifest-put", Outcome::ManifestPut { revision: Revision(1001) }),
        ("store-forgotten", Outcome::StoreForgotten { done: true }),
    ];
    let report = crate::rows::TrashReport {
        digest: Some(DIGEST),
        manifests: 2,
        missing: 3,
        period_ms: 4,
        job: Some(Revision(5)),
        ..Default::default()
    };
    outcomes.push(("trash-report", Outcome::Trash(Box::new(report))));
    let mut next = Some(("unborn", Refusal::Uninitialized));
    while let Some((name, refusal)) = next {
        next = next_refusal(&refusal);
        outcomes.push((name, Outcome::Refused(refusal)));
    }
    let mut next = Some(("invalid-too-many", TOO_MANY));
    while let Some((name, invalid)) = next {
        next = next_invalid(&invalid);
        outcomes.push((name, Outcome::Refused(invalid.into())));
    }
    outcomes.push(("stays", Outcome::DecommissionAborted(last_replicas())));
    outcomes
}

const TOO_MANY: InvalidCommand = InvalidCommand::TooMany { kind: LimitKind::Tags, given: 101, allowed: 100 };

fn last_replicas() -> Refusal {
    Refusal::LastReplicas { count: 2, bytes: 3000, digests: vec![DIGEST, SHA512_DIGEST] }
}

/// Returns the next sample. The exhaustive match forces every new refusal to get a sample and golden bytes.
fn next_refusal(refusal: &Refusal) -> Option<(&'static str, Refusal)> {
    let digests = || vec![DIGEST, SHA512_DIGEST];
    Some(match refusal {
        Refusal::Uninitialized => ("born", Refusal::AlreadyInitialized),
        Refusal::AlreadyInitialized => ("level", Refusal::LevelNotActive { needed: 2, active: 1 }),
        Refusal::LevelNotActive { .. } => ("too-old", Refusal::TooOld),
        Refusal::TooOld => ("unknown-repository", Refusal::UnknownRepository),
        Refusal::UnknownRepository => ("unknown-manifest", Refusal::UnknownManifest),
        Refusal::UnknownManifest => ("unknown", Refusal::UnknownDigests { digests: digests() }),
        Refusal::UnknownDigests { .. } => {
            ("not-yet-durable", Refusal::NotYetDurable { digests: digests(), have: 1, need: 2 })
        }
        Refusal::NotYetDurable { .. } => {
            ("size-differs", Refusal::SizeMismatch { digest: DIGEST, declared: 1000, actual: 2000 })
        }
        Refusal::SizeMismatch { .. } => ("precondition", Refusal::Precondition { current: Some(DIGEST) }),
        Refusal::Precondition { .. } => {
            ("immutable", Refusal::Immutable { tag: "v1".to_owned(), prefix: "team".to_owned() })
        }
        Refusal::Immutable { .. } => ("referenced", Refusal::Referenced),
        Refusal::Referenced => ("fenced", Refusal::Fenced),
        Refusal::Fenced => ("last-copies", last_replicas()),
        Refusal::LastReplicas { .. } => {
            let (prefix, resource) = ("team".to_owned(), QuotaResource::Manifests);
            ("quota", Refusal::QuotaExceeded { prefix, resource, used: 99, requested: 2, allowed: 100 })
        }
        // `next_invalid` covers the variants of `Refusal::Invalid`.
        Refusal::QuotaExceeded { .. } => ("denied", Refusal::Denied),
        Refusal::Denied => {
            ("deployed", Refusal::Deployed { image: "team/api:v1".to_owned(), reporters: vec!["prod".to_owned()] })
        }
        Refusal::Deployed { .. }
        | Refusal::Invalid(_)
        | Refusal::Remote(_)
        | Refusal::Gated(_)
        | Refusal::Blocked(_) => return None,
    })
}

fn next_invalid(invalid: &InvalidCommand) -> Option<(&'static str, InvalidCommand)> {
    let (member, node, store) = (MemberId(3), NodeId(2), CLAIM.store);
    let (from, to) = (MemberState::Joining, MemberState::Ready);
    Some(match invalid {
        InvalidCommand::TooMany { .. } => ("invalid-unknown-region", InvalidCommand::UnknownRegion(RegionId(3))),
        InvalidCommand::UnknownRegion(_) => ("invalid-unknown-node", InvalidCommand::UnknownNode(node)),
        InvalidCommand::UnknownNode(_) => ("invalid-foreign-node", InvalidCommand::NodeNotInMember { node }),
        InvalidCommand::NodeNotInMember { .. } => ("invalid-served", InvalidCommand::MemberHasNode { node }),
        InvalidCommand::MemberHasNode { .. } => ("invalid-step", InvalidCommand::StateTransition { member, from, to }),
        InvalidCommand::StateTransition { .. } => {
            ("invalid-not-considered", InvalidCommand::BackfillIncomplete { member, blobs: 7 })
        }
        InvalidCommand::BackfillIncomplete { .. } => {
            ("invalid-not-backfilling", InvalidCommand::NotBackfilling(member))
        }
        InvalidCommand::NotBackfilling(_) => ("invalid-leaving", InvalidCommand::Leaving(member)),
        InvalidCommand::Leaving(_) => ("invalid-not-leaving", InvalidCommand::NotLeaving(member)),
        InvalidCommand::NotLeaving(_) => ("invalid-another-leaves", InvalidCommand::DecommissionInProgress(member)),
        InvalidCommand::DecommissionInProgress(_) => ("invalid-last-ready", InvalidCommand::LastReadyMember(member)),
        InvalidCommand::LastReadyMember(_) => ("invalid-moved-on", InvalidCommand::StaleCursor(member)),
        InvalidCommand::StaleCursor(_) => ("invalid-level", InvalidCommand::NodeTooOld { supported: 1, active: 2 }),
        InvalidCommand::NodeTooOld { .. } => {
            ("invalid-level-of", InvalidCommand::UpgradeBlocked { node, supported: 1 })
        }
        InvalidCommand::UpgradeBlocked { .. } => {
            ("invalid-foreign-store", InvalidCommand::StoreInOtherMember { store, member })
        }
        InvalidCommand::StoreInOtherMember { .. } => ("invalid-kept-store", InvalidCommand::StoreInUse { store, node }),
        InvalidCommand::StoreInUse { .. } => ("invalid-open-store", InvalidCommand::StoreStillOpen(store)),
        InvalidCommand::StoreStillOpen(_) => ("invalid-other-bytes", InvalidCommand::BlobMismatch(DIGEST)),
        InvalidCommand::BlobMismatch(_) => {
            ("invalid-condemned", InvalidCommand::Condemned { digest: DIGEST, replica: ReplicaId([0x44; 16]) })
        }
        InvalidCommand::Condemned { .. } => ("invalid-prefix", InvalidCommand::Prefix),
        InvalidCommand::Prefix => ("invalid-glob", InvalidCommand::Glob { position: 2 }),
        InvalidCommand::Glob { .. } => ("invalid-copies", InvalidCommand::NotEnoughRegions { replicas: 4, regions: 3 }),
        InvalidCommand::NotEnoughRegions { .. } => ("invalid-grace-of-prefix", InvalidCommand::GraceNotGlobal),
        InvalidCommand::GraceNotGlobal => ("invalid-short-grace", InvalidCommand::GraceTooShort { at_least_ms: 1_000 }),
        InvalidCommand::GraceTooShort { .. } => ("invalid-annotations", InvalidCommand::Annotations),
        InvalidCommand::Annotations => ("invalid-witness", InvalidCommand::WitnessConflict(member)),
        InvalidCommand::WitnessConflict(_) => {
            ("invalid-moving", InvalidCommand::MoveInProgress { prefix: "team".to_owned() })
        }
        InvalidCommand::MoveInProgress { .. } => ("invalid-nothing-moves", InvalidCommand::StaleMoveCursor),
        InvalidCommand::StaleMoveCursor => {
            ("invalid-nowhere", InvalidCommand::EmptyPlacement { prefix: "team".to_owned() })
        }
        InvalidCommand::EmptyPlacement { .. } => ("invalid-keeps-nothing", InvalidCommand::ZeroRetention),
        InvalidCommand::ZeroRetention => ("invalid-uninvited", InvalidCommand::UnknownToken),
        InvalidCommand::UnknownToken => ("invalid-invitation-over", InvalidCommand::TokenExpired),
        InvalidCommand::TokenExpired => ("invalid-invited-elsewhere", InvalidCommand::TokenScopeMismatch),
        InvalidCommand::TokenScopeMismatch => ("invalid-other-key", InvalidCommand::KeyMismatch { node }),
        InvalidCommand::KeyMismatch { .. } => ("invalid-operator-name", InvalidCommand::OperatorName),
        InvalidCommand::OperatorName => ("invalid-unknown-operator", InvalidCommand::UnknownOperator),
        InvalidCommand::UnknownOperator => ("invalid-lifetime", InvalidCommand::Lifetime { at_most_ms: 1_000 }),
        InvalidCommand::Lifetime { .. } => ("invalid-grantee", InvalidCommand::Grantee),
        InvalidCommand::Grantee => ("invalid-unknown-principal", InvalidCommand::UnknownPrincipal),
        InvalidCommand::UnknownPrincipal => ("invalid-unknown-issuer", InvalidCommand::UnknownIssuer),
        InvalidCommand::UnknownIssuer => ("invalid-account-conflict", InvalidCommand::AccountConflict),
        InvalidCommand::AccountConflict => ("invalid-unknown-webhook", InvalidCommand::UnknownWebhook),
        InvalidCommand::UnknownWebhook => ("invalid-other-webhook", InvalidCommand::WebhookConflict),
        InvalidCommand::WebhookConflict => ("invalid-webhook-name", InvalidCommand::WebhookName),
        InvalidCommand::WebhookName => ("invalid-other-certificate", InvalidCommand::CertificateConflict),
        InvalidCommand::CertificateConflict => ("invalid-dns-name", InvalidCommand::DnsName),
        InvalidCommand::DnsName => ("invalid-repository-busy", InvalidCommand::RepositoryBusy),
        // The variants that wrap another error have their samples beside their encodings.
        InvalidCommand::RepositoryBusy
        | InvalidCommand::Grouping(_)
        | InvalidCommand::Team(_)
        | InvalidCommand::Gate(_)
        | InvalidCommand::Scan(_) => return None,
    })
}

fn count_pulls() -> Command {
    let images = vec![(repository(), DIGEST, Pulls { count: 1, checks: 2, last_pull_ms: 3, last_check_ms: 4 })];
    Command::CountPulls(PullReport { session: 7, sequence: 9, is_counting: true, images })
}

/// Since format level 12.
pub(super) fn consensus() -> [(&'static str, Command); 9] {
    use crate::command::ConsensusChange::{MeasuredRoundTrip, SetLeader, SetLeaseExcluded, SetTiming};
    use crate::rows::{LeaderPlacement, TimingSetting};
    let (member, round_trip_ms) = (MemberId(3), 220);
    let changes = [
        ("lease-exclude", SetLeaseExcluded { member, excluded: true }),
        ("lease-include", SetLeaseExcluded { member, excluded: false }),
        ("timing-unset", SetTiming(TimingSetting::Unset)),
        ("timing-auto", SetTiming(TimingSetting::Auto { round_trip_ms: 0 })),
        ("timing-fixed", SetTiming(TimingSetting::Fixed { round_trip_ms })),
        ("timing-measured", MeasuredRoundTrip { round_trip_ms }),
        ("leader-auto", SetLeader(LeaderPlacement::Auto)),
        ("leader-off", SetLeader(LeaderPlacement::Off)),
        ("leader-pinned", SetLeader(LeaderPlacement::Pinned(RegionId(3)))),
    ];
    changes.map(|(name, change)| (name, Command::Consensus(change)))
}

/// Since format level 14.
pub(super) fn rate_limits() -> [(&'static str, Command); 3] {
    use domain::rate_limit::{Rate, RateLimit};
    let limit = RateLimit {
        requests: Some(Rate { per_hour: 1 }),
        burst: Some(2),
        manifest_pushes: Some(Rate { per_hour: 3 }),
        bandwidth: Some(4),
        is_observed: true,
    };
    let rules = [("limit-set", Some(limit)), ("limit-exempt", Some(RateLimit::default())), ("limit-remove", None)];
    rules.map(|(name, limit)| {
        let change = IdentityChange::SetRateLimit { subject: "@ci".to_owned(), limit };
        (name, Command::Auth(AuthChange::Identity(change)))
    })
}
