//! Generates random commands from a seed.

mod consensus;
mod gates;
mod in_use;
mod management;
mod members;
mod remote;
mod team;

use std::collections::BTreeSet;

use domain::limits::PAGE_ROWS_MAX;
use domain::{Boot, Durability, InvitationId, JoinAttemptId, KeyId, MemberId, NodeId, RegionId, Revision, Role};

use super::events::{arrivals, subscription};
use super::fixture::{Fixture, child, digest, new_node, only_if, put, replica_id, repo, store_id, subject, tag};
use crate::command::{
    AuthChange, Command, DeliveryReport, DnsChange, EventsChange, ExpireRequest, ManifestChild, Precondition,
    ReplicaRef, SetPolicy, SetPrincipal, StoreClaim, WebhookChange, ZoneSettings,
};
use crate::level::FORMAT_LEVEL;
use crate::rows::{
    Actions, AuditRetention, DnsKey, ExpiryRule, Grant, MemberState, Placement, PlacementMove, Quota, Retention, Store,
    TokenPurpose,
};
use crate::view::View;

const REPOSITORIES: [&str; 3] = ["a", "team/api", "team/web"];
const TAGS: [&str; 4] = ["latest", "v1", "v2", "rc"];
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A small random number generator that gives the same sequence on every platform.
pub(super) struct SplitMix64(pub(super) u64);

impl SplitMix64 {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    pub(super) fn one_in(&mut self, bound: usize) -> bool {
        self.below(bound) == 0
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { from.get(self.below(from.len())) }
    }

    fn number(&mut self) -> u8 {
        self.below(60) as u8
    }

    fn name(&mut self) -> &'static str {
        REPOSITORIES[self.below(REPOSITORIES.len())]
    }
}

/// Generates commands that are mostly valid for the current state.
pub(super) struct CommandGenerator {
    pub(super) rng: SplitMix64,
    last_replica_id: u64,
    last_store_id: u8,
    /// Whether lost stores may be reopened.
    reopen: bool,
    pub(super) store_reopened: bool,
}

impl CommandGenerator {
    pub(super) fn new(seed: u64, reopen: bool) -> CommandGenerator {
        CommandGenerator {
            rng: SplitMix64(seed),
            last_replica_id: 1000,
            last_store_id: 10,
            reopen,
            store_reopened: false,
        }
    }

    pub(super) fn claim(&mut self, view: &View) -> StoreClaim {
        let stores: Vec<Store> = view.stores().unwrap();
        let open: Vec<&Store> = stores.iter().filter(|store| store.open).collect();
        let Some(store) = self.rng.pick(&open).copied().or(stores.first()) else {
            return StoreClaim { store: store_id(0), node: NodeId(1), boot: Boot(0) };
        };
        let boot = if self.rng.one_in(30) { Boot(store.boot.0 - 1) } else { store.boot };
        StoreClaim { store: store.id, node: store.node, boot }
    }

    fn next_replica_id(&mut self) -> domain::ReplicaId {
        self.last_replica_id += 1;
        replica_id(self.last_replica_id)
    }

    pub(super) fn member(&mut self, view: &View) -> MemberId {
        let members = view.members().unwrap();
        self.rng.pick(&members).map_or(MemberId(77), |member| member.id)
    }

    fn region(&mut self, view: &View) -> RegionId {
        view.region_of(self.member(view)).unwrap()
    }

    pub(super) fn command(&mut self, fixture: &Fixture) -> Command {
        let view = fixture.view();
        match self.rng.below(167) {
            165.. => self.in_use(&view),
            161..=164 => self.gates(&view),
            154..=160 => self.team(),
            152..=153 => self.grouping(&view),
            127..=151 => self.remote(&view),
            124..=126 => Command::Consensus(self.consensus(&view)),
            106..=123 => self.management(&view),
            100..=104 => Command::Events(self.events(&view)),
            105 if self.rng.one_in(3) => {
                let read = view.certificate().unwrap().filter(|_| self.rng.one_in(2));
                Command::SetCertificate(Box::new(read.unwrap_or_default()))
            }
            105 => Command::Dns(self.dns(&view)),
            0..=17 => self.record(&view),
            18..=27 => self.fetch(&view),
            28..=30 => self.lose(&view),
            31..=33 => self.delete_replicas(&view),
            34..=37 => self.mount(),
            38 if self.rng.one_in(2) => self.expire(&view),
            38..=40 => {
                Command::DeleteBlobEntry { repository: repo(self.rng.name()), digest: digest(self.rng.number()) }
            }
            41..=59 => self.put(),
            60..=64 => self.delete_manifest(&view),
            65..=66 => self.delete_tag(),
            67..=72 => Command::Tick {
                elapsed_ms: self.rng.below(70_000) as u64,
                hash_index: view.recorded_hashes().unwrap().pop().map_or(Revision(0), |(index, _)| index),
                hash: view.recorded_hashes().unwrap().pop().map_or([0; 32], |(_, hash)| hash),
            },
            73..=78 => self.collect(&view),
            79..=83 if self.rng.one_in(2) => self.decommission(&view),
            79..=83 => self.advance(&view),
            _ => self.rare_command(&view),
        }
    }

    fn record(&mut self, view: &View) -> Command {
        let number = self.rng.number();
        let size = if self.rng.one_in(50) { 1 } else { super::fixture::size(&digest(number)) };
        Command::RecordBlob {
            repository: repo(self.rng.name()),
            digest: digest(number),
            size,
            root: domain::Blake3Root([number; 32]),
            claim: self.claim(view),
            replica: self.next_replica_id(),
            is_repair: false,
        }
    }

    fn fetch(&mut self, view: &View) -> Command {
        let claim = self.claim(view);
        let member = view.store(claim.store).unwrap().map_or(MemberId(1), |store| store.member);
        let mut replicas: Vec<ReplicaRef> = Vec::new();
        for row in view.wanted(member, None, self.rng.below(8) + 1).unwrap() {
            replicas.push(ReplicaRef { digest: row.digest, replica: self.next_replica_id() });
        }
        replicas.push(ReplicaRef { digest: digest(self.rng.number()), replica: self.next_replica_id() });
        if self.rng.one_in(8) {
            Command::ReplicasRecovered { claim, replicas }
        } else {
            Command::ReplicasStored { claim, replicas }
        }
    }

    fn lose(&mut self, view: &View) -> Command {
        let claim = self.claim(view);
        let held = view.held_by(claim.store, None, PAGE_ROWS_MAX).unwrap();
        let mut replicas = vec![ReplicaRef { digest: digest(self.rng.number()), replica: replica_id(1) }];
        replicas
            .extend(self.rng.pick(&held).map(|(digest, replica)| ReplicaRef { digest: *digest, replica: *replica }));
        // Other regions may report replicas that a closed store left in a shared bucket.
        let lost: Vec<Store> = view.stores().unwrap().into_iter().filter(|store| !store.open).collect();
        if let Some(store) = self.rng.pick(&lost) {
            let orphaned = view.held_by(store.id, None, PAGE_ROWS_MAX).unwrap();
            replicas.extend(
                self.rng.pick(&orphaned).map(|(digest, replica)| ReplicaRef { digest: *digest, replica: *replica }),
            );
        }
        Command::ReplicasLost { claim, replicas }
    }

    fn delete_replicas(&mut self, view: &View) -> Command {
        let claim = self.claim(view);
        if self.rng.one_in(2) {
            return Command::ReleaseReplicas { claim, replicas: view.surplus(claim.store, None, 6).unwrap() };
        }
        let rows = view.condemned(claim.store, self.rng.below(6)).unwrap();
        let replicas = rows.iter().map(|row| ReplicaRef { digest: row.digest, replica: row.replica }).collect();
        Command::ReplicasDeleted { claim, replicas }
    }

    fn mount(&mut self) -> Command {
        let from = if self.rng.one_in(2) { Some(repo(self.rng.name())) } else { None };
        Command::MountBlob { from, to: repo(self.rng.name()), digest: digest(self.rng.number()) }
    }

    fn put(&mut self) -> Command {
        let number = 100 + self.rng.below(20) as u8;
        // Derive the children from the digest, so that equal digests have equal content.
        let mut digest_rng = SplitMix64(u64::from(number));
        let children: Vec<u8> = (0..digest_rng.below(3)).map(|_| digest_rng.number()).collect();
        let tags: Vec<&str> = (0..self.rng.below(3)).map(|_| TAGS[self.rng.below(4)]).collect();
        let mut put = put(self.rng.name(), number, &children, &tags);
        if number > 115 {
            let index = |number| ManifestChild { may_be_manifest: true, ..child(number) };
            put.children = vec![index(number - 10), index(children.first().copied().unwrap_or(1))];
        }
        put.subject = subject(number - 3).filter(|_| number.is_multiple_of(5));
        match self.rng.below(12) {
            0 => put = only_if(put, Precondition::Absent),
            1 => put = only_if(put, Precondition::Matches(vec![digest(100 + self.rng.below(20) as u8)])),
            2 => put = only_if(put, Precondition::Differs(vec![digest(100 + self.rng.below(20) as u8)])),
            3 => put.children.iter_mut().for_each(|child| child.exempt = true),
            _ => {}
        }
        Command::PutManifest(Box::new(put))
    }

    fn delete_tag(&mut self) -> Command {
        let current = vec![digest(100 + self.rng.below(20) as u8)];
        let precondition = match self.rng.below(4) {
            0 => Some(Precondition::Matches(current)),
            1 => Some(Precondition::Differs(current)),
            _ => None,
        };
        Command::DeleteTag { repository: repo(self.rng.name()), tag: tag(TAGS[self.rng.below(4)]), precondition }
    }

    fn delete_manifest(&mut self, view: &View) -> Command {
        let repository = repo(self.rng.name());
        let tags = view.tags(&repository, None, 9).unwrap();
        let tagged = self.rng.pick(&tags).map(|(_, row)| row.digest);
        let digest = tagged.unwrap_or(digest(100 + self.rng.below(20) as u8));
        Command::DeleteManifest { repository, digest }
    }

    fn collect(&mut self, view: &View) -> Command {
        let meta = view.meta().unwrap().unwrap();
        let (now_ms, grace_ms) = (meta.cluster_time_ms, meta.gc_grace_ms);
        let candidates = view.gc_candidates(now_ms.saturating_sub(grace_ms / 2), 20).unwrap();
        Command::CollectGarbage { blob_entries: candidates.blob_entries, blobs: candidates.blobs }
    }

    fn advance(&mut self, view: &View) -> Command {
        let members = view.members().unwrap();
        let backfilling: Vec<_> = members.iter().filter(|member| member.state == MemberState::Backfilling).collect();
        match self.rng.pick(&backfilling) {
            Some(member) => {
                let from = if self.rng.one_in(9) { None } else { member.backfill_cursor };
                Command::AdvanceBackfill { member: member.id, from }
            }
            None => Command::AdvanceBackfill { member: MemberId(1), from: None },
        }
    }

    /// Advances in small steps, so that many changes happen behind the cursor.
    fn decommission(&mut self, view: &View) -> Command {
        let member = view.members().unwrap().into_iter().find(|member| member.decommission.is_some());
        match member {
            Some(member) => {
                let next = member.decommission.and_then(|decommission| decommission.next);
                let from = if self.rng.one_in(9) { None } else { next };
                let others = view.members().unwrap().into_iter().map(|row| row.id).filter(|id| *id != member.id);
                let unreachable = match self.rng.below(6) {
                    0 => vec![self.member(view)],
                    1 | 2 => others.collect(),
                    _ => Vec::new(),
                };
                Command::AdvanceDecommission {
                    member: member.id,
                    from,
                    blobs: 1 + self.rng.below(9) as u32,
                    unreachable,
                }
            }
            None if self.rng.one_in(4) => Command::RemoveMember { member: self.member(view), force: false },
            None => self.advance(view),
        }
    }

    fn rare_command(&mut self, view: &View) -> Command {
        let member = self.member(view);
        match self.rng.below(20) {
            0..=6 => {
                let state = match view.member(member).unwrap().map(|member| member.state) {
                    Some(MemberState::Joining) => MemberState::Backfilling,
                    _ => MemberState::Ready,
                };
                Command::SetMemberState { member, state }
            }
            7 if self.rng.one_in(2) => {
                let quotas = view.quotas().unwrap();
                let prefix = self.rng.pick(&quotas).map(|(prefix, _)| prefix.clone()).unwrap_or_default();
                Command::CountUsage { prefix }
            }
            7 if self.rng.one_in(2) => Command::SetPaused { member, paused: self.rng.one_in(2) },
            7 => Command::SetCordoned { member, cordoned: self.rng.one_in(2) },
            8 if self.rng.one_in(4) => Command::RemoveMember { member, force: self.rng.one_in(2) },
            9 | 10 => {
                let stores: Vec<Store> = view.stores().unwrap().into_iter().filter(|store| !store.open).collect();
                Command::ForgetStore { store: self.rng.pick(&stores).map_or(store_id(1), |store| store.id) }
            }
            11 => self.policy(),
            17 => match view.placement_move().unwrap() {
                Some(PlacementMove { last, .. }) => {
                    Command::AdvancePlacementMove { from: if self.rng.one_in(9) { None } else { last } }
                }
                None => {
                    let placement = if self.rng.one_in(2) {
                        Placement::Regions([self.region(view)].into())
                    } else {
                        Placement::Everywhere
                    };
                    Command::SetPolicy(SetPolicy { placement: Some(placement), ..SetPolicy::default() })
                }
            },
            18 => Command::CancelDecommission { member },
            16 => Command::RaiseFormat { level: self.rng.below(4) as u32 },
            12 if self.rng.one_in(2) => Command::Auth(self.auth_change(view)),
            12 => {
                // Pick a recent node, because most older ones have been removed.
                let newest = view.meta().unwrap().map_or(0, |meta| meta.next_node);
                let node = NodeId(newest.saturating_sub(self.rng.below(5) as u64));
                Command::SetNodeAddress { node, peer_address: format!("{}.example.com:1", self.last_replica_id) }
            }
            13 | 14 => {
                let name = NAMES[self.rng.below(4)];
                let nodes = view.nodes().unwrap();
                let member = view.members().unwrap().into_iter().find(|member| member.name.as_str() == name);
                let old = nodes.iter().rfind(|node| Some(node.member) == member.as_ref().map(|member| member.id));
                let replace = if self.rng.one_in(6) { old.map(|node| node.id) } else { None };
                let join_attempt = JoinAttemptId(self.next_replica_id().0);
                let witness = self.rng.one_in(6);
                let (node, format_level_max) = (new_node(name), FORMAT_LEVEL);
                Command::AdmitNode { node, replace, format_level_max, join_attempt, witness, token: None }
            }
            15 => Command::Genesis {
                cluster: domain::ClusterId([1; 16]),
                mac_key: [1; 32],
                node: new_node("z"),
                durability: Durability::Local,
                format_level: FORMAT_LEVEL,
                login: false,
            },
            _ => self.open(view),
        }
    }

    fn events(&mut self, view: &View) -> EventsChange {
        let nodes = view.nodes().unwrap();
        let node = &nodes[nodes.len() - 1 - self.rng.below(nodes.len().min(4))];
        let name = NAMES[self.rng.below(2)].to_owned();
        let (hook, newest) = (view.webhook(&name).unwrap(), view.event_log().unwrap().newest);
        let change = match self.rng.below(20) {
            0..=2 => {
                WebhookChange::Set { subscription: Box::new(subscription()), replaces: hook.map(|hook| hook.changed) }
            }
            3 => WebhookChange::Remove,
            4 => WebhookChange::Pause(self.rng.one_in(2)),
            5 => WebhookChange::Replay(Revision(self.rng.below(3_000) as u64)),
            6 => WebhookChange::Redeliver(vec![newest; self.rng.below(2)]),
            7 => WebhookChange::Discard,
            8 => return EventsChange::Claim(node.id, vec![name]),
            9 | 10 => {
                let mut deliveries = view.deliveries(&name).unwrap();
                deliveries.progress.dead_lettered = vec![std::mem::replace(&mut deliveries.progress.cursor, newest)];
                deliveries.progress.gaps +=
                    u64::from(view.meta().unwrap().unwrap().format_level >= crate::level::WEBHOOK_GAPS_LEVEL);
                return EventsChange::Report(vec![DeliveryReport {
                    name,
                    fence: hook.map_or(Revision(1), |hook| hook.fence),
                    deliveries,
                }]);
            }
            11 => {
                let [events_max, age_ms_max] = [500, 3_000_000].map(|max| Some(self.rng.below(max) as u64));
                return EventsChange::SetRetention { events_max, age_ms_max, kinds: None };
            }
            12 => return EventsChange::SetEgress(Default::default()),
            13 | 14 => return EventsChange::AdvanceTagScan(self.member(view)),
            _ => return EventsChange::ReportArrivals(node.id, arrivals(view, node.member)),
        };
        EventsChange::Webhook(name, change)
    }

    fn dns(&mut self, view: &View) -> DnsChange {
        let (member, address) = (self.member(view), std::net::IpAddr::from([192, 0, 2, self.rng.number()]));
        let key = self.rng.number() % 3;
        let name = format!("registry-{key}.example.com");
        match self.rng.below(9) {
            7 => DnsChange::RemoveFormerName(name),
            8 => DnsChange::SetPublicUrl { member, url: format!("https://{name}") },
            4 => DnsChange::AddKey(DnsKey { tag: key.into(), public: vec![key; 68], sealed: vec![key] }),
            5 => DnsChange::RemoveKey { tag: key.into() },
            6 => DnsChange::ResealKey { before: vec![key], sealed: vec![key + 1] },
            0 => DnsChange::SetZone(Some(ZoneSettings {
                name,
                ttl_s: 30,
                regions_per_answer: 1,
                ..ZoneSettings::default()
            })),
            1 => DnsChange::SetAddresses { member, registry: vec![address], servers: vec![address] },
            2 => DnsChange::MapNetworks {
                networks: Vec::from_iter(domain::Network::containing(address, 28)),
                region: Some(self.region(view)),
            },
            _ => {
                DnsChange::SetTxt { name: NAMES[self.rng.below(4)].to_owned(), records: vec![name; self.rng.below(2)] }
            }
        }
    }

    /// Never sets a CA, because every join would then need a token.
    fn auth_change(&mut self, view: &View) -> AuthChange {
        let (number, role) = (self.rng.below(4) as u8, Role::ALL[self.rng.below(3)]);
        let (token, key) = (InvitationId([number; 32]), KeyId([self.rng.number(); 32]));
        let name = NAMES[self.rng.below(4)].to_owned();
        match self.rng.below(13) {
            10 => AuthChange::BindOidc { name, role, oidc_config: String::new(), secret_hash: token },
            11 | 12 => {
                let binding_revision = view.oidc_binding(&name).unwrap().map_or(Revision(1), |row| row.since);
                AuthChange::LogIn { name, binding_revision, key, ttl_ms: 1 + self.rng.below(600_000) as u64 }
            }
            6 | 7 => AuthChange::SetPrincipal(SetPrincipal {
                name: if self.rng.one_in(3) { format!("{name}+ci") } else { name },
                credential: self.rng.one_in(2).then(|| format!("sha256:{:02}", self.rng.below(50))),
                groups: self.rng.one_in(2).then(|| ["dev".to_owned()].into()),
                ttl_ms: self.rng.one_in(4).then_some(100_000),
                overlap_ms: if self.rng.one_in(4) { 50_000 } else { 0 },
            }),
            8 => {
                let (push, delete, admin) = (self.rng.one_in(2), self.rng.one_in(4), self.rng.one_in(8));
                let actions = Actions { push, delete, admin, ..Actions::PULL };
                let grant = self.rng.one_in(2).then(|| Grant { actions, tags: Vec::new() });
                let grantee = if self.rng.one_in(3) { format!("{name}+ci") } else { name };
                AuthChange::Grant { prefix: REPOSITORIES[self.rng.below(3)].to_owned(), grantee, grant }
            }
            9 if self.rng.one_in(2) => AuthChange::SetSigningKey(vec![1, 2, 3].into()),
            9 if self.rng.one_in(2) => AuthChange::SetAuditRetention(AuditRetention { records: 0, age_ms: 0 }),
            9 => AuthChange::RemovePrincipal { name },
            0 | 1 => {
                let purpose =
                    if self.rng.one_in(4) { TokenPurpose::Join(None) } else { TokenPurpose::Enroll { name, role } };
                AuthChange::CreateToken { token, purpose, ttl_ms: 1 + self.rng.below(600_000) as u64 }
            }
            2 => AuthChange::AddOperator { key, name, role },
            3 | 4 => AuthChange::Enroll { token, key },
            _ if self.rng.one_in(3) => AuthChange::RevokeToken { token },
            _ => AuthChange::RemoveOperator { name },
        }
    }

    fn policy(&mut self) -> Command {
        let prefixes = ["", "team", "team/api", "a", "no such/"];
        let durabilities = [Durability::Local, Durability::Majority, Durability::AtLeast(2), Durability::All];
        Command::SetPolicy(SetPolicy {
            prefix: prefixes[self.rng.below(5)].to_owned(),
            durability: Some(durabilities[self.rng.below(4)]),
            sparse: Some(self.rng.one_in(3)),
            immutable_tags: Some(if self.rng.one_in(4) { vec!["v?".to_owned()] } else { Vec::new() }),
            gc_grace_ms: self.rng.one_in(4).then(|| 100_000 + self.rng.below(200_000) as u64),
            placement: self.placement(),
            quota: self.quota(),
            retention: self.retention(),
            remove: self.rng.one_in(12),
            ..SetPolicy::default()
        })
    }

    /// Proposes both valid and invalid retention candidates.
    fn expire(&mut self, view: &View) -> Command {
        let repository = repo(self.rng.name());
        let manifests = view.manifests(&repository, None, 9).unwrap();
        if self.rng.one_in(4) {
            let pulled = manifests.into_iter().map(|digest| (repository.clone(), digest)).collect();
            return Command::RecordPulls { manifests: pulled };
        }
        let tags: Vec<_> = view.tags(&repository, None, 9).unwrap();
        Command::Expire(ExpireRequest {
            repository,
            newest: tags.iter().map(|(tag, _)| tag.clone()).collect(),
            tags: tags.into_iter().map(|(tag, row)| (tag, row.revision)).collect(),
            untagged: manifests,
        })
    }

    fn quota(&mut self) -> Option<Quota> {
        let bounds = |rng: &mut SplitMix64, max| (!rng.one_in(3)).then(|| rng.below(max) as u64);
        let quota = Quota {
            bytes: bounds(&mut self.rng, 100_000),
            manifests: bounds(&mut self.rng, 60),
            tags: bounds(&mut self.rng, 16),
            repositories: self.rng.one_in(3).then_some(2),
        };
        self.rng.one_in(6).then_some(quota)
    }

    fn retention(&mut self) -> Option<Retention> {
        let time = |rng: &mut SplitMix64| rng.one_in(2).then(|| 1 + rng.below(600_000) as u64);
        let retention = Retention {
            last: self.rng.one_in(2).then(|| 1 + self.rng.below(4) as u32),
            pushed_ms: time(&mut self.rng),
            pulled_ms: time(&mut self.rng),
            matching: if self.rng.one_in(4) { vec!["rc".to_owned()] } else { Vec::new() },
            untagged_ms: time(&mut self.rng),
            size_bytes: self.rng.one_in(3).then_some(4_000),
        };
        self.rng.one_in(4).then_some(retention)
    }

    fn expiry_rules(&mut self) -> Vec<ExpiryRule> {
        let count = self.rng.below(3);
        let rule =
            |pattern: &&str| ExpiryRule { pattern: (*pattern).to_owned(), age_ms: 1 + self.rng.below(600_000) as u64 };
        ["*", "r?"].iter().take(count).map(rule).collect()
    }

    fn placement(&mut self) -> Option<Placement> {
        let regions: BTreeSet<RegionId> =
            (0..self.rng.below(4)).map(|_| RegionId(1 + self.rng.below(5) as u32)).collect();
        match self.rng.below(3) {
            0 => None,
            _ if regions.is_empty() => Some(Placement::Everywhere),
            _ => Some(Placement::Regions(regions)),
        }
    }

    fn open(&mut self, view: &View) -> Command {
        let nodes: Vec<_> = view.nodes().unwrap().into_iter().filter(|node| !node.removed).collect();
        let Some(node) = self.rng.pick(&nodes) else { return self.policy() };
        let stores = view.stores().unwrap();
        let current = stores.iter().find(|store| store.node == node.id && store.open).map(|store| store.id);
        let lost: Vec<&Store> = stores.iter().filter(|store| !store.open && store.member == node.member).collect();
        let returning = if self.reopen && self.rng.one_in(4) { self.rng.pick(&lost).copied() } else { None };
        let store = match (returning, current) {
            (Some(lost), _) => {
                self.store_reopened = true;
                lost.id
            }
            (None, Some(current)) if !self.rng.one_in(6) => current,
            (None, _) => {
                self.last_store_id += 1;
                store_id(self.last_store_id)
            }
        };
        let (node, member, format_level_max) = (node.id, node.member, FORMAT_LEVEL);
        let is_new = stores.iter().all(|existing| existing.id != store);
        let bucket = if is_new { self.bucket(view, member) } else { None };
        Command::OpenStore { store, node, member, format_level_max, bucket }
    }
}
