//! Summarizes commands as key-value pairs for operators who read the Raft log. Command names and keys are public
//! output.

use std::fmt::Display;

use domain::digest::encode_hex;
use domain::{Digest, RepositoryName};

use super::{
    AuthChange, Command, ConsensusChange, DnsChange, EventsChange, ExpireRequest, NewNode, Precondition, PutManifest,
    ReplicaRef, SetPolicy, SetPrincipal, StoreClaim, WebhookChange, ZoneSettings,
};
use crate::rows::{AuditRetention, Grant, Placement, Quota, Retention, TokenPurpose};

/// A command's name and main fields, without manifest bodies or secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandSummary {
    /// For example `put_manifest`.
    pub name: &'static str,
    /// Lists are separated by spaces. Empty values are omitted.
    pub fields: Fields,
}

type Fields = Vec<(&'static str, String)>;

/// The keys are printed as written and are public output, so they must not be renamed.
macro_rules! fields {
    ($($name:ident: $value:expr),* $(,)?) => {
        vec![$((stringify!($name), $value.to_string())),*]
    };
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
}

fn digest_references<'a>(items: impl IntoIterator<Item = &'a (RepositoryName, Digest)>) -> String {
    list(items.into_iter().map(|(repository, digest)| format!("{repository}@{digest}")))
}

fn replica_fields(claim: &StoreClaim, replicas: &[ReplicaRef]) -> Fields {
    let digests = list(replicas.iter().map(|replica| replica.digest));
    fields![store: claim.store, node: claim.node, boot: claim.boot, digests: digests]
}

fn node(node: &NewNode) -> Fields {
    let member = list(node.has_name_or_zone().then_some(&node.member));
    fields![region: node.region, member: member, zone: list(&node.zone), address: node.peer_address]
}

fn format_precondition(precondition: Option<&Precondition>) -> String {
    match precondition {
        None => String::new(),
        Some(Precondition::Absent) => "absent".to_owned(),
        Some(Precondition::Matches(digests)) => format!("matches {}", list(digests)),
        Some(Precondition::Differs(digests)) => format!("differs from {}", list(digests)),
    }
}

fn manifest(put: &PutManifest) -> Fields {
    fields![
        repository: put.repository,
        digest: put.digest,
        tags: list(&put.tags),
        media_type: put.media_type,
        subject: list(put.subject.iter().map(|subject| subject.digest)),
        precondition: format_precondition(put.precondition.as_ref()),
    ]
}

fn admission(new: &NewNode, replace: Option<domain::NodeId>, is_witness: bool) -> Fields {
    [node(new), fields![replace: list(replace), witness: list(is_witness.then_some("yes"))]].concat()
}

fn region_flag(region: domain::RegionId, action: &str) -> (&'static str, Fields) {
    ("set_region_flag", fields![region_id: region, action: action])
}

fn format_placement(placement: &Placement) -> Vec<String> {
    match placement {
        Placement::Everywhere => vec!["everywhere".to_owned()],
        Placement::Regions(regions) => regions.iter().map(|region| format!("region_{region}")).collect(),
    }
}

fn policy(policy: &SetPolicy) -> Fields {
    fields![
        prefix: policy.prefix,
        durability: list(policy.durability),
        sparse: list(policy.sparse),
        schema1: list(policy.schema1),
        strict_residency: list(policy.strict_residency),
        scan: list(policy.scan),
        immutable_tags: list(policy.immutable_tags.iter().flatten()),
        gc_grace_ms: list(policy.gc_grace_ms),
        trash_ms: list(policy.trash_ms),
        placement: list(policy.placement.iter().flat_map(format_placement)),
        quota: list(policy.quota.iter().flat_map(quota)),
        retention: list(policy.retention.iter().flat_map(retention)),
        expire: list(policy.expire.as_deref().map(super::details::describe_expiry)),
        remove: list(policy.remove.then_some("yes")),
    ]
}

fn pairs(items: &[(&str, Option<u64>)]) -> Vec<String> {
    items.iter().filter_map(|(name, value)| value.map(|value| format!("{name}={value}"))).collect()
}

fn quota(quota: &Quota) -> Vec<String> {
    let Quota { bytes, manifests, tags, repositories } = quota;
    pairs(&[("bytes", *bytes), ("manifests", *manifests), ("tags", *tags), ("repositories", *repositories)])
}

fn retention(retention: &Retention) -> Vec<String> {
    let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = retention;
    let times = [("pushed_ms", *pushed_ms), ("pulled_ms", *pulled_ms), ("untagged_ms", *untagged_ms)];
    let globs = matching.iter().map(|glob| format!("matching={glob}"));
    pairs(&[("last", last.map(u64::from)), ("size_bytes", *size_bytes)])
        .into_iter()
        .chain(pairs(&times))
        .chain(globs)
        .collect()
}

fn expire(expire: &ExpireRequest) -> Fields {
    fields![
        repository: expire.repository,
        tags: list(expire.tags.iter().map(|(tag, _)| tag)),
        digests: list(&expire.untagged),
    ]
}

fn consensus(change: ConsensusChange) -> (&'static str, Fields) {
    match change {
        ConsensusChange::SetLeaseExcluded { member, excluded } => {
            ("set_lease_excluded", fields![region_id: member, excluded: excluded])
        }
        ConsensusChange::SetTiming(timing) => {
            ("set_timing", fields![mode: timing.name(), round_trip_ms: list(timing.round_trip_ms())])
        }
        ConsensusChange::MeasuredRoundTrip { round_trip_ms } => {
            ("measured_round_trip", fields![round_trip_ms: round_trip_ms])
        }
        ConsensusChange::SetLeader(leader) => {
            ("set_leader_placement", fields![mode: leader.name(), region_id: list(leader.pinned_region())])
        }
    }
}

fn blob(repository: &RepositoryName, digest: &Digest, size: u64, claim: &StoreClaim) -> (&'static str, Fields) {
    let blob = fields![repository: repository, digest: digest, size: size];
    ("record_blob", [blob, replica_fields(claim, &[])].concat())
}

fn described(kind: &'static str, description: (impl Display, impl Display, Fields)) -> (&'static str, Fields) {
    let (action, name, details) = description;
    (kind, [fields![action: action, name: name], details].concat())
}

fn dns(change: &DnsChange) -> (&'static str, Fields) {
    match change {
        DnsChange::SetZone(served) => {
            let ZoneSettings { name, ttl_s, regions_per_answer, issuers } = served.clone().unwrap_or_default();
            let fields =
                fields![name: name, ttl_s: ttl_s, regions_per_answer: regions_per_answer, issuers: list(issuers)];
            ("dns_serve", fields)
        }
        DnsChange::RemoveFormerName(name) => ("dns_remove_name", fields![name: name]),
        DnsChange::SetPublicUrl { member, url } => ("dns_public_url", fields![region_id: member, url: url]),
        DnsChange::SetAddresses { member, registry, servers } => {
            ("dns_reach", fields![region_id: member, registry: list(registry), servers: list(servers)])
        }
        DnsChange::MapNetworks { networks, region } => {
            ("dns_map", fields![networks: list(networks), region_id: list(region)])
        }
        DnsChange::SetTxt { name, records } => ("dns_text", fields![name: name, texts: list(records)]),
        DnsChange::AddKey(key) => ("dns_add_key", fields![key_tag: key.tag]),
        DnsChange::RemoveKey { tag } => ("dns_remove_key", fields![key_tag: tag]),
        DnsChange::ResealKey { .. } => ("dns_reseal_key", Fields::new()),
    }
}

fn tick(elapsed_ms: u64, hash_index: domain::Revision, hash: &[u8]) -> (&'static str, Fields) {
    ("tick", fields![elapsed_ms: elapsed_ms, hash_index: hash_index, hash: encode_hex(hash)])
}

fn events(change: &EventsChange) -> (&'static str, Fields) {
    match change {
        EventsChange::SetRetention { events_max, age_ms_max, kinds } => {
            let kinds = list(kinds.unwrap_or_default().iter().map(|kind| kind.name()));
            ("keep_events", fields![events_max: list(events_max), age_ms_max: list(age_ms_max), kinds: kinds])
        }
        EventsChange::SetEgress(to) => {
            ("allow_egress", fields![networks: list(&to.networks), ports: list(&to.ports), plain: to.plain])
        }
        EventsChange::Webhook(name, change) => match change {
            WebhookChange::Set { subscription, .. } => {
                ("set_webhook", fields![name: name, receiver: subscription.receiver])
            }
            WebhookChange::Remove => ("remove_webhook", fields![name: name]),
            WebhookChange::Pause(paused) => ("pause_webhook", fields![name: name, paused: paused]),
            WebhookChange::Replay(from) => ("replay_webhook", fields![name: name, from: from]),
            WebhookChange::Redeliver(named) => ("redeliver", fields![name: name, events: list(named)]),
            WebhookChange::Discard => ("discard_parked", fields![name: name]),
        },
        EventsChange::Claim(node, names) => ("claim_webhooks", fields![node: node, names: list(names)]),
        EventsChange::Report(reports) => {
            let cursors = reports.iter().map(|item| format!("{}@{}", item.name, item.deliveries.progress.cursor));
            ("delivered", fields![cursors: list(cursors)])
        }
        EventsChange::ReportArrivals(node, arrivals) => {
            let images = arrivals.iter().map(|item| format!("{}:{}", item.repository, item.tag));
            ("arrived", fields![node: node, images: list(images)])
        }
        EventsChange::AdvanceTagScan(member) => ("await_more", fields![region_id: member]),
        EventsChange::ReportSites(reports) => ("report_sites", fields![sites: reports.len()]),
        EventsChange::RemoveSite(site) => ("remove_site", fields![site: site]),
        EventsChange::ReportSiteUse(site, _) => ("report_site_use", fields![site: site]),
    }
}

fn auth(change: &AuthChange) -> (&'static str, Fields) {
    match change {
        AuthChange::SetCa { node, key, .. } => ("set_authority", fields![node: node, key: key]),
        AuthChange::CreateToken { token, purpose, ttl_ms } => {
            let recipient = match purpose {
                TokenPurpose::Join(region) => fields![region: list(region)],
                TokenPurpose::JoinMany { region, uses } => fields![region: region, uses: uses],
                TokenPurpose::Enroll { name, role } => fields![name: name, role: role],
            };
            ("invite", [fields![invitation: token, ttl_ms: ttl_ms], recipient].concat())
        }
        AuthChange::AuditOnly { action, target } => ("note", fields![action: action, target: target]),
        AuthChange::Identity(change) => described("identity", change.describe()),
        AuthChange::RotateSecrets => ("renew_secrets", Fields::new()),
        AuthChange::RotateCa { .. } => ("replace_authority", Fields::new()),
        AuthChange::RevokeToken { token } => ("uninvite", fields![invitation: token]),
        AuthChange::AddOperator { key, name, role } => ("add_operator", fields![name: name, role: role, key: key]),
        AuthChange::Enroll { token, key } => ("enrol", fields![invitation: token, key: key]),
        AuthChange::BindOidc { name, role, oidc_config: _, secret_hash: _ } => {
            ("appoint", fields![name: name, role: role])
        }
        AuthChange::LogIn { name, binding_revision, key, ttl_ms } => {
            ("log_in", fields![name: name, appointed: binding_revision, key: key, ttl_ms: ttl_ms])
        }
        AuthChange::RemoveOperator { name } => ("remove_operator", fields![name: name]),
        AuthChange::RequireLogin(required) => ("require_login", fields![required: required]),
        AuthChange::SetSigningKey(_) => ("set_signing", Fields::new()),
        AuthChange::SetPrincipal(SetPrincipal { name, groups, ttl_ms, .. }) => {
            ("set_principal", fields![name: name, groups: list(groups.iter().flatten()), ttl_ms: list(ttl_ms)])
        }
        AuthChange::RemovePrincipal { name } => ("remove_principal", fields![name: name]),
        AuthChange::RehashPassword { name, .. } => ("rehash_password", fields![name: name]),
        AuthChange::SetAuditRetention(AuditRetention { records, age_ms }) => {
            ("keep_audit", fields![records: records, age_ms: age_ms])
        }
        AuthChange::FailedLogins(failures) => {
            ("failed_logins", fields![names: list(failures.iter().map(|item| &item.name))])
        }
        AuthChange::Grant { prefix, grantee, grant } => {
            let Grant { actions, tags } = grant.clone().unwrap_or_default();
            let actions = list(actions.names());
            ("grant", fields![prefix: prefix, grantee: grantee, actions: actions, tags: list(tags)])
        }
    }
}

impl Command {
    pub fn summary(&self) -> CommandSummary {
        let (name, mut fields) = self.name_and_fields();
        fields.retain(|(_, text)| !text.is_empty());
        CommandSummary { name, fields }
    }

    fn name_and_fields(&self) -> (&'static str, Fields) {
        match self {
            Command::Genesis { node: first, cluster, durability, .. } => {
                ("genesis", [node(first), fields![cluster: cluster, durability: durability]].concat())
            }
            Command::Tick { elapsed_ms, hash_index, hash } => tick(*elapsed_ms, *hash_index, hash),
            Command::AdmitNode { node: new, replace, witness, .. } => ("mint_node", admission(new, *replace, *witness)),
            Command::OpenStore { store, node, member, .. } => {
                ("open_store", fields![store: store, node: node, region_id: member])
            }
            Command::RecordBlob { repository, digest, size, claim, .. } => blob(repository, digest, *size, claim),
            Command::ReplicasStored { claim, replicas: held } => ("held", replica_fields(claim, held)),
            Command::ReplicasRecovered { claim, replicas: held } => ("held_again", replica_fields(claim, held)),
            Command::ReplicasLost { claim, replicas: lost } => ("lost", replica_fields(claim, lost)),
            Command::ReleaseReplicas { claim, replicas } => ("release", replica_fields(claim, replicas)),
            Command::ReplicasDeleted { claim, replicas: deleted } => ("deleted", replica_fields(claim, deleted)),
            Command::MountBlob { from, to, digest } => {
                ("mount_blob", fields![repository: to, digest: digest, from: list(from)])
            }
            Command::DeleteBlobEntry { repository, digest } => {
                ("unlink_blob", fields![repository: repository, digest: digest])
            }
            Command::PutManifest(put) => ("put_manifest", manifest(put)),
            Command::DeleteManifest { repository, digest } => {
                ("delete_manifest", fields![repository: repository, digest: digest])
            }
            Command::DeleteTag { repository, tag, precondition } => {
                let precondition = format_precondition(precondition.as_ref());
                ("delete_tag", fields![repository: repository, tag: tag, precondition: precondition])
            }
            Command::CollectGarbage { blob_entries, blobs } => {
                ("collect", fields![blob_entries: digest_references(blob_entries), digests: list(blobs)])
            }
            Command::AdvanceBackfill { member, from } => {
                ("advance_backfill", fields![region_id: member, from: list(from)])
            }
            Command::SetMemberState { member, state } => ("set_region_state", fields![region_id: member, state: state]),
            Command::SetCordoned { member, cordoned: on } => ("set_cordoned", fields![region_id: member, cordoned: on]),
            Command::SetPaused { member, paused } => ("set_paused", fields![region_id: member, paused: paused]),
            Command::SetRegionFlag { region, flag, is_set } => region_flag(*region, flag.action(*is_set)),
            Command::MergeRegion { source, target } => ("merge_region", fields![region_id: source, into: target]),
            Command::RemoveMember { member, force } => ("remove_region", fields![region_id: member, force: force]),
            Command::ForgetStore { store } => ("forget_store", fields![store: store]),
            Command::SetPolicy(set) => ("set_policy", policy(set)),
            Command::SetNodeAddress { node, peer_address } => {
                ("set_node_address", fields![node: node, address: peer_address])
            }
            Command::AdvanceDecommission { member, from, unreachable, .. } => {
                ("advance_departure", fields![region_id: member, from: list(from), silent: list(unreachable)])
            }
            Command::CancelDecommission { member } => ("call_off_departure", fields![region_id: member]),
            Command::AdvancePlacementMove { from } => ("advance_move", fields![from: digest_references(from)]),
            Command::CountUsage { prefix } => ("count_usage", fields![prefix: prefix]),
            Command::Expire(request) => ("expire", expire(request)),
            Command::CountPulls(report) => ("count_pulls", fields![images: report.images.len()]),
            Command::RecordPulls { manifests } => ("pulled", fields![manifests: digest_references(manifests)]),
            Command::Recover { node, incarnation } => ("recover", fields![node: node, incarnation: incarnation]),
            Command::Auth(change) => auth(change),
            Command::Consensus(change) => consensus(*change),
            Command::Dns(change) => dns(change),
            Command::SetCertificate(row) => ("set_certificate", fields![acme: row.directory, failures: row.failures]),
            Command::Trash(change) => change.summary(),
            Command::Remote(change) => described("remote", change.describe()),
            Command::Team(change) => described("team", change.describe()),
            Command::Gate(change) => described("gate", change.describe()),
            Command::ReportDeployments(report) => ("report_deployments", fields![reporter: report.reporter]),
            Command::Scan(change) => described("scan", change.describe()),
            Command::Events(change) => events(change),
            Command::RaiseFormat { level } => ("raise_format", fields![level: level]),
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, Coordinates, Durability, MemberName, RegionName, RepositoryName, StorageKind, Tag};

    use super::*;

    #[test]
    fn summary_omits_secrets_and_empty_fields() {
        let first = NewNode {
            region: RegionName::parse("paris").unwrap(),
            member: MemberName::parse("paris").unwrap(),
            zone: None,
            storage: StorageKind::Disk,
            location: Coordinates { latitude_micros: 0, longitude_micros: 0 },
            public_url: String::new(),
            peer_address: "10.1.0.4:7000".to_owned(),
            certificate: Vec::new(),
        };
        let genesis = Command::Genesis {
            cluster: ClusterId([7; 16]),
            mac_key: [0xab; 32],
            node: first,
            durability: Durability::Majority,
            format_level: 2,
            login: true,
        };
        assert!(!format!("{:?}", genesis.summary()).contains("abab"));
        let repository = RepositoryName::parse("team/app").unwrap();
        let tag = Tag::parse("latest").unwrap();
        let delete = Command::DeleteTag { repository, tag, precondition: None };
        let named = |name, text: &str| (name, text.to_owned());
        let about = vec![named("repository", "team/app"), named("tag", "latest")];
        assert_eq!(delete.summary(), CommandSummary { name: "delete_tag", fields: about });
    }
}
