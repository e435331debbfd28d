//! Golden bytes for every row type, to keep the on-disk format stable.

use bytes::Bytes;
use domain::audit::Record;
use domain::digest::encode_hex;
use domain::{
    Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, InvitationId, JoinAttemptId, KeyId, MemberId,
    MemberName, NodeId, RegionId, RegionName, ReplicaId, RepositoryName, RequestId, Revision, Role, StoreId, Tag,
};

use super::access::{PrincipalRow, SealedSecret};
use super::audit::AuditRow;
use super::auth::{ExposureRow, OidcBindingRow, OperatorRow, SessionRow, TokenRow};
use super::cluster::{BlobTotals, HashRow, Marker, MemberCounters, MemberRow, NodeRow, RequestRow, StoreRow, TimeMark};
use super::content::{
    BodyRow, ChildKind, CondemnedRow, DeletedTagRow, HeldRow, HolderRow, ReferrerRow, TagMoveRow, WantedRow,
};
use super::dns::{KeysRow, NetworkRow, TxtRow};
use super::identity::{RoleRow, named};
use super::placement::BlobPlacementRow;
use super::retention::{AgeRow, RemovalRow, TimestampRow};
use super::shared_bucket::SharedBucketRow;
use super::space::{self, Space};
use crate::codec::{DecodeError, Row};
use crate::command::ZoneSettings;
use crate::outcome::{Outcome, Refusal};
use crate::rows::{
    Actions, AuditChain, AuditRetention, Blob, BlobEntry, CaRow, Decommission, DnsMember, DnsZone, EndedSessions,
    Grant, Manifest, MemberState, Meta, Placement, PlacementMove, Policy, Pulls, Quota, QuotaRow, RemovedItem,
    Repository, RepositoryPulls, Retention, RetentionRow, SsoIssuer, SsoUser, TagOrder, TagRow, TokenPurpose, Usage,
    UsageCursor,
};

const DIGEST: Digest = Digest::Sha256([0x11; 32]);
const SHA512_DIGEST: Digest = Digest::Sha512([0x22; 64]);
const STORE: StoreId = StoreId([0x33; 16]);
const REPLICA: ReplicaId = ReplicaId([0x44; 16]);

struct GoldenLines(String);

impl GoldenLines {
    /// Adds a golden line. Also checks that the row round-trips, that a wrong length or version is rejected, and that
    /// corrupt bytes cause no panic.
    fn row<R: Row + PartialEq + std::fmt::Debug>(&mut self, name: &str, key: &[u8], row: &R) {
        let value = row.encode();
        assert_eq!(R::decode(&value).as_ref(), Ok(row), "{name}");
        for length in 0..value.len() {
            assert!(R::decode(&value[..length]).is_err(), "{name} truncated to {length} bytes");
        }
        let longer = [&value[..], &[0]].concat();
        assert_eq!(R::decode(&longer), Err(DecodeError("trailing bytes after the last field")), "{name}");
        let mut newer = value.clone();
        let with_version_2 = [
            Space::Quotas,
            Space::Retentions,
            Space::Removals,
            Space::Members,
            Space::PendingTags,
            Space::Tags,
            Space::TrashUndo,
            Space::Blocks,
            Space::Reporters,
            Space::ReporterLists,
        ];
        newer[0] += if with_version_2.iter().any(|space| *space as u8 == key[0]) { 2 } else { 1 };
        assert_eq!(R::decode(&newer), Err(DecodeError("unknown version byte")), "{name}");
        for at in 1..value.len() {
            let mut corrupt = value.clone();
            corrupt[at] ^= 0xff;
            let _ = R::decode(&corrupt);
        }
        self.0 += &format!("{name} {} {}\n", encode_hex(key), encode_hex(&value));
    }
}

fn cluster_rows(lines: &mut GoldenLines) {
    let meta = Meta {
        cluster: ClusterId([0x66; 16]),
        incarnation: 1,
        format_level: 1,
        cluster_time_ms: 60_000,
        dedup_horizon: Revision(5),
        next_member: 4,
        next_node: 6,
        mac_key: [0x77; 32],
        gc_grace_ms: 86_400_000,
    };
    lines.row("meta", &space::root(Space::Meta), &meta);
    let hash = HashRow { hash: [0x88; 32], recorded: vec![(Revision(9), [0x99; 32])] };
    lines.row("hash", &space::root(Space::Hash), &hash);
    lines.row("mark", &space::time_mark(9), &TimeMark(60_000));
    let request = RequestRow { revision: Revision(9), outcome: Outcome::Refused(Refusal::Fenced) };
    lines.row("request", &space::request(Revision(8), RequestId([0xaa; 16])), &request);
    let totals = BlobTotals { blobs: 2, bytes: 3000 };
    lines.row("totals", &space::root(Space::Totals), &totals);
    let member = MemberRow {
        name: MemberName::parse("eu-1").unwrap(),
        location: Coordinates { latitude_micros: 52_520_000, longitude_micros: -13_405_000 },
        public_url: "https://eu.example.com".to_owned(),
        state: MemberState::Ready,
        cordoned: true,
        grouping: None,
    };
    lines.row("region", &space::member(MemberId(1)), &member);
    let counters = MemberCounters { wanted: totals, cursor: Some(DIGEST), remaining: totals, total: totals };
    lines.row("region-counters", &space::member_counters(MemberId(1)), &counters);
    let node = NodeRow {
        member: MemberId(1),
        peer_address: "eu.example.com:7001".to_owned(),
        certificate: vec![1, 2],
        format_level_max: 1,
        removed: false,
        join_attempt: JoinAttemptId([0xbb; 16]),
    };
    lines.row("node", &space::node(NodeId(2)), &node);
    let store = StoreRow { member: MemberId(1), node: NodeId(2), boot: Boot(300), open: true };
    lines.row("store", &space::store(STORE), &store);
    lines.row("store-counters", &space::store_counters(STORE), &totals);
    let policy = Policy { durability: Durability::AtLeast(2), sparse: true, immutable_tags: vec!["v*".to_owned()] };
    lines.row("policy", &space::policy("team"), &policy);
}

fn repository_rows(lines: &mut GoldenLines) {
    let name = RepositoryName::parse("team/api").unwrap();
    let tag = Tag::parse("v1").unwrap();
    let actor = || "anonymous".to_owned();
    let row = Repository { created: Revision(3), manifests: 1, tags: 2, blob_entries: 4 };
    lines.row("repository", &space::repository(&name), &row);
    let kind = ChildKind { manifest: true, blob: true, missing: false };
    let manifest = Manifest {
        media_type: "application/x".to_owned(),
        size: 2,
        subject: Some(SHA512_DIGEST),
        artifact_type: Some("application/y".to_owned()),
        revision: Revision(9),
        pushed_at_ms: 1_700_000_000_000,
        actor: actor(),
        region: RegionId(1),
    };
    lines.row("manifest", &space::manifest(&name, &SHA512_DIGEST), &manifest);
    let row = BodyRow { children: vec![(DIGEST, kind)], body: Bytes::from_static(b"{}") };
    lines.row("body", &space::body(&name, &SHA512_DIGEST), &row);
    lines.row("child", &space::child(&name, &DIGEST, &SHA512_DIGEST), &kind);
    let entry = BlobEntry { present: true, references: 0, unreferenced_since_ms: Some(60_000) };
    lines.row("link", &space::blob_entry(&name, &DIGEST), &entry);
    let (revision, at_ms, region) = (Revision(9), 1_700_000_000_000, RegionId(1));
    let row = TagRow { digest: DIGEST, revision, at_ms, actor: actor(), region, order: TagOrder::Log };
    lines.row("tag", &space::tag(&name, &tag), &row);
    lines.row("dated-tag", &space::tag(&name, &tag), &TagRow { order: TagOrder::Date, ..row });
    lines.row("tagged", &space::tagged(&name, &DIGEST, &tag), &Marker);
    let row = TagMoveRow { number: 7, digest: Some(DIGEST), at_ms, actor: actor(), region };
    lines.row("move", &space::history(&name, &tag, 9), &row);
    let row = ReferrerRow {
        media_type: "application/x".to_owned(),
        size: 2,
        artifact_type: None,
        annotations: Some(r#"{"k":"v"}"#.to_owned()),
    };
    lines.row("referrer", &space::referrer(&name, &DIGEST, &SHA512_DIGEST), &row);
    lines.row("idle-link", &space::idle_blob_entry(60_000, &name, &DIGEST), &Marker);
}

fn blob_rows(lines: &mut GoldenLines) {
    let blob = Blob { size: 1 << 33, root: Blake3Root([0x55; 32]), references: 2, unreferenced_since_ms: None };
    lines.row("blob", &space::blob(&SHA512_DIGEST), &blob);
    lines.row("holder", &space::holder(&DIGEST, STORE), &HolderRow { replica: REPLICA, since_ms: 60_000 });
    lines.row("held", &space::held(STORE, &DIGEST), &HeldRow(REPLICA));
    lines.row("wanted", &space::wanted(MemberId(1), &DIGEST), &WantedRow { size: 1000, since_ms: 60_000 });
    lines.row("condemned", &space::condemned(STORE, &DIGEST, REPLICA), &CondemnedRow(Revision(9)));
    lines.row("idle-blob", &space::idle_blob(60_000, &DIGEST), &Marker);
}

/// The remaining rows, in the order of the golden file.
fn later_rows(lines: &mut GoldenLines) {
    lines.row(
        "departure",
        &space::decommission(MemberId(2)),
        &Decommission { next: Some(DIGEST), unreachable: vec![MemberId(3)] },
    );
    let (name, tag) = (RepositoryName::parse("team/api").unwrap(), Tag::parse("v1").unwrap());
    lines.row("deleted-tag", &space::deleted_tag(60_000, &name, &tag), &DeletedTagRow(Revision(9)));
    lines.row("witness", &space::witness(MemberId(2)), &Marker);
    lines.row("paused", &space::paused(MemberId(2)), &Marker);
    lines.row("rebuilding", &space::rebuilding(MemberId(2)), &Marker);
    let placement = Placement::Regions([RegionId(1), RegionId(3)].into());
    lines.row("placement", &space::placement("team"), &placement);
    let placement_move =
        PlacementMove { prefix: "team".to_owned(), before: placement.clone(), last: Some((name, DIGEST)) };
    lines.row("move-of-links", &space::root(Space::PlacementMove), &placement_move);
    retention_rows(lines);
    let mut entry_counts = BlobPlacementRow::default();
    entry_counts.add(&placement);
    lines.row("placed", &space::blob_placement(&DIGEST), &entry_counts);
    auth_rows(lines);
}

fn auth_rows(lines: &mut GoldenLines) {
    let ca = CaRow { certificate: vec![1, 2], sealed_key: vec![3, 4] };
    lines.row("authority", &space::root(Space::Ca), &ca);
    let (name, actor) = ("ada".to_owned(), "grace".to_owned());
    let operator = OperatorRow { name: name.clone(), role: Role::Own, at_ms: 1_700_000_000_000, actor: actor.clone() };
    lines.row("operator", &space::operator(KeyId([0xdd; 32])), &operator);
    let token = |purpose| TokenRow { purpose, expires_ms: 60_000, actor: actor.clone() };
    let key = space::token(InvitationId([0xcc; 32]));
    let region = RegionName::parse("eu-1").unwrap();
    lines.row("invitation-of-node", &key, &token(TokenPurpose::Join(Some(region))));
    lines.row("invitation-of-operator", &key, &token(TokenPurpose::Enroll { name, role: Role::View }));
    let principal = PrincipalRow {
        credential: "sha256:00".to_owned(),
        groups: ["dev".to_owned()].into(),
        expires_ms: Some(60_000),
        generation: Revision(9),
        actor: actor.clone(),
    };
    lines.row("principal", &space::principal("ada"), &principal);
    let grant = Grant { actions: Actions { pull: true, ..Actions::PUSH }, tags: vec!["v*".to_owned()] };
    lines.row("grant", &space::grant("team", "@dev"), &grant);
    lines.row("access", &space::root(Space::LoginRequired), &Marker);
    lines.row("signing", &space::root(Space::SigningKey), &SealedSecret(vec![1, 2, 3]));
}

/// Since format level 11.
fn single_sign_on_rows(lines: &mut GoldenLines) {
    lines.row("role", &named(Space::Roles, "@dev"), &RoleRow(Role::View));
    let issuer = SsoIssuer {
        url: "https://id.example.com".to_owned(),
        settings: "{}".to_owned(),
        sealed_secret: vec![1, 2],
        group_mappings: vec![("eng".to_owned(), "dev".to_owned())],
        robot_grace_ms: 60_000,
        changed: Revision(7),
    };
    lines.row("sso-issuer", &named(Space::SsoIssuers, "corp"), &issuer);
    let user = SsoUser {
        issuer: "corp".to_owned(),
        url: issuer.url,
        subject: "7".to_owned(),
        groups: vec!["dev".to_owned()],
        last_login_ms: 1_700_000_000_000,
        robots_until_ms: 60_000,
    };
    lines.row("sso-user", &named(Space::SsoUsers, "admin"), &user);
    lines.row("ended-sessions", &named(Space::EndedSessions, "admin"), &EndedSessions { through: 3, ids: vec![5, 9] });
}

/// Since format level 6.
fn login_rows(lines: &mut GoldenLines) {
    use super::identity::SsoAttempts;
    use crate::rows::{PreviousSecret, RobotUses, SsoAttempt};
    let previous = PreviousSecret { credential: "h".to_owned(), generation: Revision(2), until_ms: 3 };
    lines.row("previous-secret", &named(Space::PreviousSecrets, "r"), &previous);
    let uses = RobotUses { created: Revision(1), times: vec![(Revision(2), 3)] };
    lines.row("robot-uses", &named(Space::RobotUses, "r"), &uses);
    lines.row("retired-secret", &named(Space::RetiredSecrets, "h"), &Marker);
    lines.row("robot-lifetime", &named(Space::RobotLifetimes, "r"), &super::identity::RobotLifetime(3));
    let claims = vec![("n".to_owned(), "v".to_owned())];
    let attempt = SsoAttempt { at_ms: 3, subject: "s".to_owned(), refusal: "r".to_owned(), claims };
    lines.row("sso-attempts", &named(Space::SsoAttempts, "i"), &SsoAttempts(vec![attempt]));
}

fn identity_rows(lines: &mut GoldenLines) {
    let (name, oidc_config, at_ms) = ("ada".to_owned(), "oidc:{}".to_owned(), 1_700_000_000_000);
    let binding = OidcBindingRow {
        role: Role::Operate,
        oidc_config,
        secret_hash: InvitationId([0xcc; 32]),
        since: Revision(9),
        at_ms,
        actor: "grace".to_owned(),
    };
    lines.row("appointment", &space::oidc_binding("ada"), &binding);
    lines.row("session", &space::session(KeyId([0xdd; 32])), &SessionRow { name, at_ms, until_ms: 60_000 });
    let admin_grant = Grant { actions: Actions::ALL, tags: Vec::new() };
    lines.row("grant-of-admin", &space::grant("team", "ada"), &admin_grant);
}

fn retention_rows(lines: &mut GoldenLines) {
    let name = RepositoryName::parse("team/api").unwrap();
    let quota = QuotaRow {
        allowed: Quota { bytes: Some(1 << 33), manifests: None, tags: Some(0), repositories: None },
        used: Usage { bytes: 3000, manifests: 2, tags: 1, repositories: 0 },
        cursor: Some(UsageCursor { repository: name.clone(), last: Some(DIGEST) }),
    };
    lines.row("quota", &space::quota("team"), &quota);
    let retention = Retention {
        last: Some(10),
        pushed_ms: Some(1_000),
        pulled_ms: Some(2_000),
        matching: vec!["v*".to_owned()],
        untagged_ms: Some(3_000),
        size_bytes: None,
    };
    let row = RetentionRow { retention, pulls_tracked_since_ms: Some(60_000) };
    lines.row("retention", &space::retention("team"), &row);
    lines.row("age", &space::age(7), &AgeRow { index: Revision(9), time_ms: 60_000 });
    lines.row("untagged", &space::untagged(&name, &DIGEST), &TimestampRow(60_000));
    lines.row("pull", &space::pull(&name, &DIGEST), &TimestampRow(60_000));
    let removed = vec![
        RemovedItem::Tag(name.clone(), Tag::parse("v1").unwrap(), DIGEST),
        RemovedItem::Manifest(name.clone(), DIGEST),
        RemovedItem::BlobEntry(name, SHA512_DIGEST),
        RemovedItem::Blob(SHA512_DIGEST, 3000),
    ];
    let row = RemovalRow { number: 7, at_ms: 1_700_000_000_000, removed, is_eviction: false };
    lines.row("removal", &space::removal(Revision(9)), &row);
    let [actor, region, address, request] = ["ada", "eu-1", "192.0.2.1", "r-1"].map(str::to_owned);
    let (action, target) = ("tag.delete".to_owned(), "team/api:v1".to_owned());
    let details = vec![("by".to_owned(), "hand".to_owned())];
    let at_ms = 1_700_000_000_000;
    let record = Record { revision: Revision(0), at_ms, actor, region, address, request, action, target, details };
    lines.row("audit", &space::audit(Revision(9)), &AuditRow::new(record, [0xcc; 32]));
    let keep = AuditRetention { records: 1_000_000, age_ms: 90 * 86_400_000 };
    let chain = AuditChain { retention: keep, records: 7, before: [0xcc; 32], newest: [0xdd; 32] };
    lines.row("authority-known", &space::root(Space::SecretsExposed), &ExposureRow(Revision(9)));
    lines.row("audit-chain", &space::root(Space::AuditChain), &chain);
    identity_rows(lines);
    single_sign_on_rows(lines);
    // Since format level 7.
    lines.row("shared", &space::shared_bucket(STORE), &SharedBucketRow(StoreId([0x34; 16])));
    dns_rows(lines);
}

/// Since format level 8.
fn dns_rows(lines: &mut GoldenLines) {
    let name = "registry.example.com".to_owned();
    let settings = ZoneSettings { name, ttl_s: 30, regions_per_answer: 2, issuers: vec!["ca.example.net".to_owned()] };
    lines.row("dns-zone", &space::root(Space::DnsZone), &DnsZone { settings, changed: Revision(9) });
    let [registry, servers] = [["192.0.2.1", "2001:db8::1"], ["192.0.2.53", "2001:db8::53"]]
        .map(|addresses| addresses.map(|address| address.parse().unwrap()).to_vec());
    lines.row("dns-region", &space::dns_member(MemberId(3)), &DnsMember { registry, servers });
    lines.row("dns-network", &space::dns_network("10.0.0.0/8".parse().unwrap()), &NetworkRow(RegionId(3)));
    let key = crate::command::DnsKey { tag: 7, public: vec![1, 2], sealed: vec![3] };
    lines.row("dns-keys", &space::root(Space::DnsKeys), &KeysRow(vec![key]));
    let former = crate::table::dns::FormerNamesRow(vec!["old.example.com".to_owned()]);
    lines.row("dns-former-names", &space::root(Space::DnsFormerNames), &former);
    lines.row("dns-text", &space::dns_txt("_acme-challenge"), &TxtRow(vec!["token".to_owned()]));
}

/// Since format level 11.
fn pull_rows(lines: &mut GoldenLines) {
    use super::pulls::{ReporterRow, image_key, reporter_key, repository_key};
    let (name, mut row) = (RepositoryName::parse("team/api").unwrap(), RepositoryPulls::default());
    row.record(RegionId(3), Pulls { count: 1, checks: 2, last_pull_ms: 3, last_check_ms: 4 });
    lines.row("image-pulls", &image_key(&name, &DIGEST), &row.regions);
    lines.row("repository-pulls", &repository_key(&name), &row);
    lines.row("pull-reporter", &reporter_key(MemberId(3)), &ReporterRow { is_off: true, sessions: vec![(7, 9)] });
    lines.row("pulls-counted-since", &space::root(Space::PullsCountedSince), &TimestampRow(5));
}

/// Since format level 11.
fn trash_rows(lines: &mut GoldenLines) {
    use super::trash::{self, CountRow, EntryRow, Item, PeriodRow, TrashJob};
    use crate::rows::{Deletion, TrashAction, TrashReport, TrashUsage};
    let (name, item) = (RepositoryName::parse("team/api").unwrap(), Item::tag(&DIGEST, &Tag::parse("v1").unwrap()));
    let start = Deletion { revision: Revision(9), at_ms: 2, actor: "ci".to_owned(), period_ms: 3 };
    lines.row("trash-period", &trash::period_key("team"), &PeriodRow(3));
    lines.row("trash-ceiling", &trash::ceiling_key("team"), &Marker);
    lines.row("trash-entry", &item.key(&name), &EntryRow { deletion: start.clone(), pushed: Revision(4) });
    item.index_keys(&name, &start).iter().for_each(|key| lines.row("trash-index", key, &Marker));
    let deleted =
        trash::DeletedManifest { deleted: Revision(9), since_ms: 2, parts: vec![DIGEST], blobs: vec![DIGEST] };
    lines.row("deleted-manifest", &trash::deleted_key(&name, &DIGEST), &deleted);
    lines.row("deleted-manifest-time", &deleted.time_key(&name, &DIGEST), &Marker);
    lines.row("unlinked-blob", &trash::unlinked_key(&name, &DIGEST), &Marker);
    let image_job = trash::ImageJob {
        started: Revision(9),
        parts: vec![DIGEST],
        remaining: 1,
        manifests: Vec::new(),
        tags: vec![(Tag::parse("v1").unwrap(), DIGEST)],
        hold_ms: Some(3),
    };
    lines.row("image-job", &trash::image_job_key(&name), &image_job);
    lines.row("trash-link", &trash::entry_key(&name, &DIGEST), &CountRow(2));
    let usage = TrashUsage { manifests: 1, tags: 2, bytes: 3, repository_deleted: Some(Revision(9)) };
    lines.row("trash-usage", &trash::usage_key(&name), &usage);
    let job = TrashJob {
        action: TrashAction::Restore,
        repository: name.clone(),
        start,
        since: Revision(5),
        cursor: Some(vec![6]),
        has_uploads: true,
        report: TrashReport { manifests: 7, missing: 8, ..TrashReport::default() },
        is_running: false,
        failure: Some(Refusal::Denied),
    };
    lines.row("trash-job", &trash::job_key(&name), &job);
}

/// Since format level 12.
fn consensus_rows(lines: &mut GoldenLines) {
    use crate::rows::{ConsensusSettings, LeaderPlacement, TimingSetting};
    for (timing, leader) in [
        (TimingSetting::Unset, LeaderPlacement::Auto),
        (TimingSetting::Auto { round_trip_ms: 220 }, LeaderPlacement::Off),
        (TimingSetting::Fixed { round_trip_ms: 220 }, LeaderPlacement::Pinned(RegionId(2))),
    ] {
        let settings = ConsensusSettings { lease_excluded: [MemberId(3)].into(), timing, leader };
        lines.row("consensus", &space::root(Space::Consensus), &settings);
    }
}

/// Since format level 13. `wire/remote/golden.txt` has the rows that commands carry.
fn remote_rows(lines: &mut GoldenLines) {
    use super::cache::CacheRow;
    use super::identity::named;
    use super::remote::{self, ActiveImport, FlagRow, LastUse, OpaqueRow, Section, Tombstone};
    use crate::rows::{EvictionLimits, ImportPhase};
    let (name, job, image) = (RepositoryName::parse("hub/a").unwrap(), Revision(9), Digest::Sha256([7; 32]));
    let limits = EvictionLimits { size_bytes: Some(1), unused_ms: Some(2) };
    let cache =
        CacheRow { upstream: Some("u".into()), is_purging: false, limits, evicted_manifests: 3, evicted_bytes: 4 };
    lines.row("cache", &named(Space::Caches, "hub"), &cache);
    lines.row(
        "active-import",
        &named(Space::ActiveImports, "old"),
        &ActiveImport { created: job, phase: ImportPhase::Copying },
    );
    lines.row("import-problem", &Section::Problems.key(job).raw(b"k").build(), &OpaqueRow(vec![1]));
    lines.row("imported-repository", &remote::imported_key(job, &name), &FlagRow(true));
    for item in [Tombstone::Repository, Tombstone::Manifest(&image), Tombstone::Tag(&Tag::parse("v1").unwrap())] {
        lines.row("tombstone", &item.key(job, &name), &Marker);
    }
    lines.row("last-use", &remote::last_use_key(&name, &image), &LastUse { number: 1, since_ms: 2, at_ms: 3 });
    lines.row("schema1", &remote::schema1_key("old"), &FlagRow(true));
    let retention = Retention { size_bytes: Some(5), ..Retention::default() };
    lines.row("retention-size", &space::retention("ci"), &RetentionRow { retention, pulls_tracked_since_ms: None });
}

/// Since format level 14.
fn inheritance_and_undo_rows(lines: &mut GoldenLines) {
    use super::undo::{Hold, RestoredRow, UndoRow, restored_key, undo_key};
    let name = RepositoryName::parse("a").unwrap();
    let image = Digest::Sha256([7; 32]);
    let own = crate::rows::OwnSettings { durability: true, sparse: false, immutable_tags: false };
    lines.row("own-settings", &space::own_settings("a"), &own);
    lines.row("residency", &space::residency("a"), &super::remote::FlagRow(true));
    let undo = UndoRow { is_whole: true, pulled: Some(TimestampRow(5)), ..UndoRow::default() };
    lines.row("undo", &undo_key(&name, &super::trash::Item::manifest(&image)), &undo);
    let restored = RestoredRow { revision: Revision(9), hold: Some(Hold { until_ms: 4, rules: [3; 32] }) };
    lines.row("restored", &restored_key(&name, &image), &restored);
    let eviction = RemovalRow { number: 7, at_ms: 8, removed: Vec::new(), is_eviction: true };
    lines.row("eviction", &space::removal(Revision(9)), &eviction);
    lines.row("deferred-blobs", &space::root(Space::DeferredBlobs), &super::cluster::DeferredBlobsRow(vec![image]));
}

/// Since format level 14.
fn rate_limit_rows(lines: &mut GoldenLines) {
    use domain::rate_limit::{Rate, RateLimit};
    let limit = RateLimit {
        requests: Some(Rate { per_hour: 1 }),
        burst: Some(2),
        manifest_pushes: Some(Rate { per_hour: 3 }),
        bandwidth: Some(4),
        is_observed: true,
    };
    lines.row("rate-limit", &named(Space::RateLimits, "@ci"), &limit);
}

/// Since format level 14.
fn sibling_rows(lines: &mut GoldenLines) {
    use super::events::{PendingTagRow, pending_tag_key};
    let region = RegionName::parse("eu").unwrap();
    let zone = Some(domain::AvailabilityZone::parse("z").unwrap());
    let row = MemberRow {
        name: MemberName::parse("eu-2").unwrap(),
        location: Coordinates::default(),
        public_url: String::new(),
        state: MemberState::Ready,
        cordoned: false,
        grouping: Some(super::cluster::Grouping { region: RegionId(1), region_name: region.clone(), zone }),
    };
    lines.row("sibling", &space::member(MemberId(2)), &row);
    let token = TokenRow { purpose: TokenPurpose::JoinMany { region, uses: 3 }, expires_ms: 4, actor: String::new() };
    lines.row("invitation-of-members", &space::token(InvitationId([0xcc; 32])), &token);
    let key = pending_tag_key(MemberId(2), &RepositoryName::parse("a").unwrap(), &Tag::parse("t").unwrap());
    lines.row("announced-tag", &key, &PendingTagRow { since: Revision(9), is_announced: true });
}

/// Since format level 14.
fn team_rows(lines: &mut GoldenLines) {
    use super::team::{self, TeamGroupRow, TrashedDescription};
    use crate::rows::{Authority, Description, TeamPolicy, TeamPolicyRow};
    lines.row("team-group", &team::group_key("a/g"), &TeamGroupRow(vec!["u".to_owned()]));
    lines.row("team-membership", &team::membership_key("u", "a/g"), &Marker);
    let retention = Some(Retention { last: Some(2), size_bytes: Some(7), ..Retention::default() });
    let policy =
        TeamPolicy { immutable_tags: vec!["v*".to_owned()], trash_ms: Some(5), retention, ..TeamPolicy::default() };
    let authority = Authority { trash: None, retention: Some("a".to_owned()) };
    let row = TeamPolicyRow { policy, pulls_tracked_since_ms: Some(9), authority };
    lines.row("team-policy", &team::policy_key("a"), &row);
    let scanning = TeamPolicy { scan: true, ..TeamPolicy::default() };
    lines.row("team-scan", &team::policy_key("a"), &TeamPolicyRow { policy: scanning, ..TeamPolicyRow::default() });
    lines.row("team-trash", &team::TeamTrash::Bytes.prefix_key("a"), &super::trash::CountRow(3));
    let deleted = team::DeletedBlobRow { owner: RepositoryName::parse("a").unwrap() };
    lines.row("deleted-blob", &team::TeamTrash::DeletedBlobs.blob_key(&DIGEST).build(), &deleted);
    lines.row("owner", &team::owner_key("a\0gate a"), &team::OwnerRow { is_team: true, changed: Revision(4) });
    let tombstone = team::Tombstone { setting: "a".to_owned(), deleted: Revision(4) };
    lines.row("tombstone", &team::owner_key("a\0~"), &tombstone);
    lines.row("approved-issuer", &team::issuer_key("i", "a"), &Marker);
    lines.row("disabled-user", &named(Space::DisabledUsers, "u"), &Marker);
    let name = RepositoryName::parse("a").unwrap();
    let description = Description { text: "t".to_owned(), at_ms: 3, actor: "u".to_owned() };
    lines.row("description", &team::description_key(&name), &description);
    let trashed = TrashedDescription { description, created: Revision(4), deleted: Revision(6) };
    lines.row("trashed-description", &team::trashed_description_key(&name), &trashed);
    let namespace = crate::rows::NamespaceRow { exists: true, removed: Some(Revision(4)), created: None };
    lines.row("namespace", &named(Space::Namespaces, "a"), &namespace);
    let created = crate::rows::NamespaceRow { created: Some(Revision(6)), ..namespace };
    lines.row("namespace-created", &named(Space::Namespaces, "a"), &created);
    let removal = crate::rows::NamespaceRemoval { actor: "u".to_owned(), trash_ms: 5, stage: 2 };
    lines.row("namespace-removal", &named(Space::NamespaceRemovals, "a"), &removal);
}

fn team_activity_rows(lines: &mut GoldenLines) {
    use super::refusals::{self, RefusalCount, RefusalOrderRow};
    let position = domain::event::Position { revision: Revision(5), number: 2 };
    let push = crate::rows::RefusedPush {
        repository: RepositoryName::parse("a").unwrap(),
        reference: "t".to_owned(),
        account: "u".to_owned(),
        cause_name: String::new(),
        region: "r".to_owned(),
        status: 403,
        code: "c".to_owned(),
        reason: "x".to_owned(),
        at_ms: 3,
        count: 4,
    };
    lines.row("refusal-count", &refusals::count_key(), &RefusalCount(1));
    lines.row("refusal", &refusals::refusal_key("u", position), &push);
    let order = RefusalOrderRow { account: push.account, repository: push.repository };
    lines.row("refusal-order", &refusals::order_key(position), &order);
    lines.row("activity", &super::activity::activity_key("a", Revision(5)), &Marker);
    lines.row("team-kinds", &super::events::team_kinds_key("a"), &domain::event::Kinds(20));
}

fn gate_rows(lines: &mut GoldenLines) {
    use super::gates::{AssessmentRow, Grace, expiry_key, gate_key, image_key, signature_key};
    use crate::rows::{Assessment, Gate, GateOverride, GateRow, LastChange, OpenFindings, SignatureFact, SignerTrust};

    let text = str::to_owned;
    let repository = RepositoryName::parse("a").unwrap();
    let key = |space| image_key(space, &repository, &DIGEST);
    let severity = domain::Severity::High;
    let changed = LastChange { revision: Revision(2), at_ms: 3, actor: text("o") };
    lines.row("signer", &named(Space::Signers, "s"), &changed);
    lines.row("signer-key", &named(Space::SignerTrusts, "s"), &SignerTrust::Key(text("k")));
    let keyless = SignerTrust::Keyless { issuer: text("i"), identity: text("d"), trusted_root: Some(text("r")) };
    lines.row("signer-keyless", &named(Space::SignerTrusts, "s"), &keyless);
    let gate = Gate {
        tags: vec![text("p*")],
        signed_by: vec![text("s")],
        deny: Some(severity),
        fixable: true,
        allow_unscanned: false,
        allow_artifacts: false,
        pulls: true,
        observe: false,
    };
    let reverifying = vec![(text("s"), Revision(1))];
    let row = GateRow { gate, changed: changed.clone(), checked: None, pass_due: Some(Revision(4)), reverifying };
    lines.row("gate", &gate_key("a"), &row);
    let gate = Gate { allow_artifacts: true, ..row.gate.clone() };
    lines.row("gate-with-artifacts", &gate_key("a"), &GateRow { gate, ..row });
    lines.row("gate-override", &key(Space::GateOverrides), &GateOverride { reason: text("r"), expires_ms: 5, changed });
    let fact = SignatureFact { signer_revision: Revision(2), manifest: DIGEST };
    lines.row("signature-fact", &signature_key(&repository, &DIGEST, "s"), &fact);
    let open = OpenFindings::group([(severity, true, "D"), (severity, true, "C"), (severity, true, "C")]);
    let assessment = Assessment { findings: DIGEST, exceptions: Revision(6), expires_ms: Some(7), open };
    let graces = vec![Grace { severity, only_fixable: false, since_ms: 8 }];
    lines.row("assessment", &key(Space::Assessments), &AssessmentRow { assessment, is_complete: true, graces });
    lines.row("gate-queue", &key(Space::GateQueue), &Revision(9));
    lines.row("override-expiry", &expiry_key(5, &repository, &DIGEST), &Marker);
    let notice = crate::rows::PullNotice { ends_ms: Some(5), reason: text("r") };
    lines.row("pull-notice", &key(Space::PullNotices), &notice);
    lines.row("pull-deadline", &super::gates::deadline_key(5, &repository, &DIGEST), &notice);
}

/// A line of `golden.txt` (name, key, value) never changes; new lines may be added.
fn expiry_rows(lines: &mut GoldenLines) {
    use super::expiry::{ExpiryRow, UseWindow, UseWindowsRow, expiry_key, use_windows_key};
    use crate::rows::{ExpiryRule, TeamPolicy};
    let expire = vec![ExpiryRule { pattern: "p*".to_owned(), age_ms: 7 }];
    lines.row("expiry", &expiry_key("a"), &ExpiryRow(expire.clone()));
    lines.row("use-windows", &use_windows_key(true, "a"), &UseWindowsRow(vec![UseWindow { age_ms: 7, since_ms: 9 }]));
    lines.row("team-expiry", &super::team::policy_key("a"), &TeamPolicy { expire, ..TeamPolicy::default() });
}

fn deployment_rows(lines: &mut GoldenLines) {
    use super::deployments::{deployment_key, list_key};
    use crate::rows::{Deployment, DeploymentEntry, Reporter};
    let name = RepositoryName::parse("a").unwrap();
    let tag = domain::Reference::Tag(Tag::parse("t").unwrap());
    let reporter = Reporter { at_ms: 2, entries: 3, problem: String::new() };
    lines.row("reporter", &named(Space::Reporters, "r"), &reporter);
    let incomplete = Reporter { problem: "p".to_owned(), ..reporter };
    lines.row("reporter-with-problem", &named(Space::Reporters, "r"), &incomplete);
    let deployment = Deployment { until_ms: Some(5) };
    lines.row("deployment", &deployment_key(&name, &tag, "r"), &deployment);
    lines.row("list-entry", &list_key("r", &name, &tag), &DeploymentEntry { deployment, kinds: Vec::new() });
    let kinds = vec!["k".to_owned()];
    lines.row("list-entry-with-kinds", &list_key("r", &name, &tag), &DeploymentEntry { deployment, kinds });
}

fn block_rows(lines: &mut GoldenLines) {
    use super::blocks::{block_key, lifted_key};
    use super::digest_index::{CursorRow, index_key};
    use crate::rows::{Block, LastChange};
    let block = Block {
        reason: "r".to_owned(),
        parts: vec![DIGEST],
        changed: LastChange { revision: Revision(2), at_ms: 3, actor: "o".to_owned() },
        layers: Vec::new(),
        blobs: Vec::new(),
        image: String::new(),
        since_ms: 0,
    };
    lines.row("block", &block_key(&DIGEST, "i"), &block);
    let detailed = Block { layers: vec![DIGEST], image: "a:t".to_owned(), since_ms: 5, ..block };
    lines.row("block-with-layers", &block_key(&DIGEST, ""), &detailed);
    lines.row("lifted-block", &lifted_key(&DIGEST), &super::retention::TimestampRow(5));
    lines.row("digest-index", &index_key(&DIGEST, &RepositoryName::parse("a").unwrap()), &Marker);
    lines.row("digest-index-cursor", &space::root(Space::DigestIndexCursor), &CursorRow(vec![0x11]));
}

#[test]
fn rows_match_golden_bytes() {
    let mut lines = GoldenLines(String::new());
    login_rows(&mut lines);
    gate_rows(&mut lines);
    block_rows(&mut lines);
    deployment_rows(&mut lines);
    pull_rows(&mut lines);
    cluster_rows(&mut lines);
    repository_rows(&mut lines);
    blob_rows(&mut lines);
    later_rows(&mut lines);
    trash_rows(&mut lines);
    consensus_rows(&mut lines);
    remote_rows(&mut lines);
    inheritance_and_undo_rows(&mut lines);
    rate_limit_rows(&mut lines);
    sibling_rows(&mut lines);
    expiry_rows(&mut lines);
    team_rows(&mut lines);
    team_activity_rows(&mut lines);
    assert_eq!(lines.0, include_str!("golden.txt"), "\n{}", lines.0);
}

#[test]
fn state_hash_matches_golden_value() {
    use super::hash::{HashSum, hash_row, is_hashed};
    let mut sum = HashSum::default();
    for (key, value) in [(&b"\x01"[..], &b"\x01meta"[..]), (b"\x14a\x00v1", b"\x01tag"), (b"\x02", b"never counted")] {
        if is_hashed(key) {
            sum.add(hash_row(key, value));
        }
    }
    assert_eq!(encode_hex(&sum.to_bytes()), GOLDEN_HASH);
}

const GOLDEN_HASH: &str = "b0cde3d5d58357817bf5ee33a1de7a85605f458cbb39b49800fad5520447b674";
