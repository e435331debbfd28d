//! Turns a command into the action, target and details of its audit record.
//!
//! Each audited field is listed explicitly, so that neither secrets nor their hashes end up in a record. Records are
//! part of the state hash, so the strings in this file must not change.

use std::borrow::Cow;

use domain::event::Kind;
use domain::token::OIDC_PREFIX;
use domain::{MemberId, RegionId};

use crate::apply::ApplyContext;
use crate::command::MemberFlag::{Cordoned, LeaseExcluded, Paused};
use crate::command::details::{describe_expiry, prefix_or_all, retention_details};
use crate::command::{
    AuthChange, Command, ConsensusChange, DnsChange, EventsChange, LoginFailures, NewNode, PutManifest, SetPolicy,
    SetPrincipal, TeamChange, TrashChange, WebhookChange,
};
use crate::level::TEAMS_LEVEL;
use crate::outcome::Outcome;
use crate::rows::{AuditRetention, Certificate, Placement, Quota, TokenPurpose};
use crate::table::Error;
use crate::table::auth::OperatorRow;
use crate::table::read::ReadState;
use crate::table::space::{self};

/// Tags that the record of a retention run names. Part of format level 14.
const EXPIRED_TAGS_MAX: usize = 20;

/// The command-specific part of an audit record.
pub(super) struct AuditRecord {
    pub(super) action: Cow<'static, str>,
    pub(super) target: String,
    pub(super) details: Vec<(&'static str, String)>,
}

impl AuditRecord {
    fn new(action: impl Into<Cow<'static, str>>, target: impl ToString) -> Self {
        AuditRecord { action: action.into(), target: target.to_string(), details: Vec::new() }
    }

    fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.details.push((name, value.to_string()));
        self
    }

    fn with_optional(self, name: &'static str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds the member's name and zone, unless the region's name says it all.
    fn with_member(self, node: &NewNode) -> Self {
        let member = node.has_name_or_zone().then_some(&node.member);
        self.with_optional("member", member).with_optional("zone", node.zone.as_ref())
    }

    /// Adds a space-separated list, unless it is empty.
    fn with_list<T: ToString>(self, name: &'static str, values: impl IntoIterator<Item = T>) -> Self {
        let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
        if values.is_empty() { self } else { self.with(name, values.join(" ")) }
    }
}

impl<A: Into<Cow<'static, str>>, T: ToString> From<(A, T, Vec<(&'static str, String)>)> for AuditRecord {
    fn from((action, target, details): (A, T, Vec<(&'static str, String)>)) -> Self {
        AuditRecord { details, ..AuditRecord::new(action, target) }
    }
}

fn describe_failed_logins(failures: &[LoginFailures]) -> AuditRecord {
    let total: u64 = failures.iter().map(|account| account.count).sum();
    let describe = |LoginFailures { name, address, count }: &LoginFailures| {
        format!("{}@{address}*{count}", if name.is_empty() { "?" } else { name })
    };
    AuditRecord::new("login.failed", total).with_list("from", failures.iter().map(describe))
}

/// `region` resolves a region id to its name.
fn describe_dns<E>(
    change: &DnsChange,
    region: impl Fn(RegionId) -> Result<String, E>,
) -> Result<Option<AuditRecord>, E> {
    Ok(Some(match change {
        DnsChange::SetZone(Some(zone)) => AuditRecord::new("dns.serve", &zone.name).with("ttl-s", zone.ttl_s),
        DnsChange::RemoveFormerName(name) => AuditRecord::new("dns.name.remove", name),
        DnsChange::SetZone(None) => AuditRecord::new("dns.stop", "*"),
        DnsChange::MapNetworks { networks, region: Some(to) } => {
            AuditRecord::new("dns.map", region(*to)?).with_list("networks", networks)
        }
        DnsChange::MapNetworks { networks, region: None } => {
            AuditRecord::new("dns.unmap", "").with_list("networks", networks)
        }
        DnsChange::SetTxt { name, records } => AuditRecord::new("dns.text", name).with("texts", records.len()),
        DnsChange::AddKey(key) => AuditRecord::new("dns.key.add", key.tag),
        DnsChange::RemoveKey { tag } => AuditRecord::new("dns.key.remove", tag),
        // Nodes issue these commands automatically.
        DnsChange::SetAddresses { .. } | DnsChange::SetPublicUrl { .. } | DnsChange::ResealKey { .. } => {
            return Ok(None);
        }
    }))
}

fn describe_join(node: &NewNode, replace: Option<domain::NodeId>, witness: bool, outcome: &Outcome) -> AuditRecord {
    let id = if let Outcome::NodeAdmitted { node, .. } = outcome { Some(node) } else { None };
    AuditRecord::new("node.join", &node.region)
        .with_member(node)
        .with_optional("node", id)
        .with_optional("replaces", replace)
        .with_optional("witness", witness.then_some(true))
        .with("address", &node.peer_address)
}

fn describe_token(id: String, purpose: &TokenPurpose, ttl_ms: u64) -> AuditRecord {
    let record = AuditRecord::new("invitation.create", id).with("ttl-ms", ttl_ms);
    match purpose {
        TokenPurpose::Join(region) => record.with("for", "join").with_optional("region", region.as_ref()),
        TokenPurpose::JoinMany { region, uses } => record.with("for", "join").with("region", region).with("uses", uses),
        TokenPurpose::Enroll { name, role } => record.with("for", "operate").with("name", name).with("role", role),
    }
}

fn describe_address(node: domain::NodeId, address: &str) -> AuditRecord {
    AuditRecord::new("node.address", node).with("address", address)
}

impl ApplyContext<'_> {
    fn describe_team_change(&self, change: &TeamChange) -> Result<Option<AuditRecord>, Error> {
        Ok(match change {
            TeamChange::SetDisabled { name, is_disabled } if self.can_disable_robots() && !self.is_user(name)? => {
                Some(AuditRecord::new(if *is_disabled { "robot.disable" } else { "robot.enable" }, name))
            }
            _ => change.is_audited().then(|| change.describe().into()),
        })
    }

    /// Describes a command for the audit log. Returns `None` if the command is not audited.
    pub(super) fn describe_command(&self, command: &Command, outcome: &Outcome) -> Result<Option<AuditRecord>, Error> {
        let region = |id| self.region_label(id);
        Ok(Some(match command {
            Command::Genesis { cluster, node, .. } => {
                AuditRecord::new("cluster.create", cluster).with("region", &node.region).with_member(node)
            }
            Command::Recover { node, incarnation } => {
                AuditRecord::new("cluster.recover", node).with("incarnation", incarnation)
            }
            Command::AdmitNode { node, replace, witness, .. } => describe_join(node, *replace, *witness, outcome),
            // A repeated push that changed nothing is not audited.
            Command::PutManifest(_) if *outcome != (Outcome::ManifestPut { revision: self.index }) => return Ok(None),
            Command::PutManifest(put) => self.describe_push(put),
            Command::DeleteManifest { repository, digest } => {
                AuditRecord::new("manifest.delete", format!("{repository}@{digest}"))
            }
            Command::DeleteTag { repository, tag, .. } => AuditRecord::new("tag.delete", format!("{repository}:{tag}")),
            Command::DeleteBlobEntry { repository, digest } => {
                AuditRecord::new("blob.delete", format!("{repository}@{digest}"))
            }
            Command::SetCordoned { member, cordoned } => self.describe_member(Cordoned.action(*cordoned), *member)?,
            Command::SetPaused { member, paused } => self.describe_member(Paused.action(*paused), *member)?,
            Command::SetRegionFlag { region: id, flag, is_set } => AuditRecord::new(flag.action(*is_set), region(*id)?),
            Command::MergeRegion { source, target } => self.describe_merge(*source, *target)?,
            Command::RemoveMember { member, force } => {
                self.describe_member("region.remove", *member)?.with_optional("force", force.then_some(true))
            }
            Command::CancelDecommission { member } => self.describe_member("region.stay", *member)?,
            Command::SetPolicy(change) => describe_policy(change),
            Command::SetNodeAddress { node, peer_address } => describe_address(*node, peer_address),
            Command::RaiseFormat { level } => AuditRecord::new("format.raise", level),
            Command::SetCertificate(row) => describe_certificate(row),
            Command::Trash(change) => return Ok(describe_trash(change, outcome)),
            Command::Expire(request) => return Ok(self.describe_expiry(request.repository.as_str())),
            Command::Remote(change) => return Ok(change.is_audited().then(|| change.describe().into())),
            Command::Team(change) => return self.describe_team_change(change),
            Command::Gate(change) => return Ok(change.is_operator_change().then(|| change.describe().into())),
            Command::ReportDeployments(report) if report.is_removal && report.removed.is_empty() => {
                AuditRecord::new("reporter.remove", report.reporter.as_str())
            }
            Command::Scan(change) => return Ok(change.is_audited().then(|| change.describe().into())),
            Command::Events(change) => {
                let owner = self.has_changed_team_webhook.then_some("team");
                return Ok(describe_events(change).map(|record| record.with_optional("owner", owner)));
            }
            Command::Auth(change) => return self.describe_auth(change),
            Command::Consensus(change) => return self.describe_consensus(*change),
            Command::Dns(change) => return describe_dns(change, region),
            // Store reports, blob mounts and background maintenance are not audited.
            Command::Tick { .. }
            | Command::OpenStore { .. }
            | Command::RecordBlob { .. }
            | Command::ReplicasStored { .. }
            | Command::ReplicasRecovered { .. }
            | Command::ReleaseReplicas { .. }
            | Command::ReplicasLost { .. }
            | Command::ReplicasDeleted { .. }
            | Command::MountBlob { .. }
            | Command::CollectGarbage { .. }
            | Command::AdvanceBackfill { .. }
            | Command::SetMemberState { .. }
            | Command::ForgetStore { .. }
            | Command::AdvanceDecommission { .. }
            | Command::AdvancePlacementMove { .. }
            | Command::CountUsage { .. }
            | Command::CountPulls(_)
            | Command::ReportDeployments(_)
            | Command::RecordPulls { .. } => return Ok(None),
        }))
    }

    fn describe_push(&self, put: &PutManifest) -> AuditRecord {
        let mut record = AuditRecord::new("manifest.push", format!("{}@{}", put.repository, put.digest));
        if let Some(promotion) = &self.proposal.source.promotion {
            record = record.with(if promotion.is_part { "part-of" } else { "source" }, &promotion.from);
        }
        self.gate_details.iter().fold(record.with_list("tags", &put.tags), |all, (name, value)| all.with(name, value))
    }

    /// `None` if retention deleted nothing, and before format level 14.
    fn describe_expiry(&self, repository: &str) -> Option<AuditRecord> {
        let deleted = |kind: Kind| self.events.iter().filter(move |event| event.kind == kind);
        let manifests = deleted(Kind::ManifestDeleted).count();
        let tags = Vec::from_iter(deleted(Kind::TagDeleted).filter_map(|event| event.tag.as_ref()));
        if self.meta.format_level < TEAMS_LEVEL || manifests + tags.len() == 0 {
            return None;
        }
        let record = AuditRecord::new("retention.delete", repository).with("manifests", manifests);
        Some(record.with("tag-count", tags.len()).with_list("tags", tags.iter().take(EXPIRED_TAGS_MAX)))
    }

    /// The region's name, or its id if it no longer exists.
    fn region_label(&self, region: RegionId) -> Result<String, Error> {
        let members = self.state.members_of(region)?;
        Ok(members.first().map_or_else(|| region.to_string(), |(_, row)| row.region_name().to_string()))
    }

    /// The target is the member's region. A detail names the member, unless it is all there is to the region.
    fn describe_member(&self, action: &'static str, member: MemberId) -> Result<AuditRecord, Error> {
        let Some(row) = self.state.member(member)? else { return Ok(AuditRecord::new(action, member)) };
        let region = row.region_name();
        let is_plain = row.name == region.default_member() && self.state.siblings(member)?.is_empty();
        Ok(AuditRecord::new(action, region).with_optional("member", (!is_plain).then_some(row.name)))
    }

    fn describe_merge(&self, source: RegionId, target: RegionId) -> Result<AuditRecord, Error> {
        // After the merge, only its event has the name of the source.
        let left = self.events.iter().find(|event| event.kind == Kind::RegionLeft);
        let source = left.map_or_else(|| source.to_string(), |event| event.name.clone());
        Ok(AuditRecord::new("region.merge", source).with("into", self.region_label(target)?))
    }

    fn describe_consensus(&self, change: ConsensusChange) -> Result<Option<AuditRecord>, Error> {
        Ok(Some(match change {
            ConsensusChange::SetLeaseExcluded { member, excluded } => {
                self.describe_member(LeaseExcluded.action(excluded), member)?
            }
            ConsensusChange::SetTiming(timing) => {
                AuditRecord::new("timing.set", timing.name()).with_optional("round-trip-ms", timing.round_trip_ms())
            }
            ConsensusChange::SetLeader(leader) => {
                let pinned = leader.pinned_region().map(|region| self.region_label(region)).transpose()?;
                AuditRecord::new("leader.placement", leader.name()).with_optional("region", pinned)
            }
            ConsensusChange::MeasuredRoundTrip { .. } => return Ok(None),
        }))
    }

    fn describe_auth(&self, change: &AuthChange) -> Result<Option<AuditRecord>, Error> {
        let short_id = |id: &domain::InvitationId| id.to_string().chars().take(12).collect::<String>();
        Ok(Some(match change {
            AuthChange::SetCa { node, .. } => AuditRecord::new("authority.set", node),
            AuthChange::AuditOnly { action, target } => {
                let truncate = |text: &String| text.chars().take(self.rules.audit_chars_max).collect::<String>();
                AuditRecord::new(truncate(action), truncate(target))
            }
            AuthChange::Identity(change) => return Ok(change.is_audited().then(|| change.describe().into())),
            AuthChange::RotateSecrets => AuditRecord::new("secrets.renew", "*"),
            AuthChange::RotateCa { .. } => AuditRecord::new("authority.replace", "*"),
            AuthChange::CreateToken { token: id, purpose, ttl_ms } => describe_token(short_id(id), purpose, *ttl_ms),
            AuthChange::RevokeToken { token: id } => AuditRecord::new("invitation.revoke", short_id(id)),
            AuthChange::AddOperator { name, role, key } => {
                AuditRecord::new("operator.add", name).with("role", role).with("key", key)
            }
            AuthChange::Enroll { token: id, key } => {
                let row: Option<OperatorRow> = self.state.row(&space::operator(*key))?;
                let record = AuditRecord::new("operator.login", row.map(|row| row.name).unwrap_or_default());
                record.with("invitation", short_id(id)).with("key", key)
            }
            AuthChange::BindOidc { name, role, oidc_config: credential, secret_hash: _ } => {
                // The OIDC issuer and claims are not secret.
                AuditRecord::new("operator.appoint", name)
                    .with("role", role)
                    .with_optional("tokens", credential.strip_prefix(OIDC_PREFIX))
            }
            AuthChange::LogIn { name, binding_revision: _, key, ttl_ms } => {
                AuditRecord::new("operator.login", name).with("key", key).with("ttl-ms", ttl_ms)
            }
            AuthChange::RemoveOperator { name } => AuditRecord::new("operator.remove", name),
            AuthChange::RequireLogin(required) => {
                AuditRecord::new(if *required { "login.require" } else { "login.open" }, "*")
            }
            AuthChange::SetSigningKey(_) => AuditRecord::new("tokens.key", "*"),
            AuthChange::SetPrincipal(set) => {
                let is_team_robot = self.is_team_name(&set.name) && !self.is_user(&set.name)?;
                describe_account(if is_team_robot { "robot.set" } else { "user.set" }, set)
            }
            AuthChange::RemovePrincipal { name } if self.has_removed_team_robot => {
                AuditRecord::new("robot.remove", name)
            }
            AuthChange::RemovePrincipal { name } => AuditRecord::new("user.remove", name),
            AuthChange::RehashPassword { name, .. } => AuditRecord::new("user.rehash", name),
            AuthChange::Grant { prefix, grantee, grant } => {
                let target = prefix_or_all(prefix);
                match grant {
                    None => AuditRecord::new("grant.revoke", target).with("to", grantee),
                    Some(grant) => AuditRecord::new("grant.set", target)
                        .with("to", grantee)
                        .with_list("rights", grant.actions.names())
                        .with_list("tags", &grant.tags),
                }
            }
            AuthChange::SetAuditRetention(AuditRetention { records, age_ms }) => {
                AuditRecord::new("audit.keep", "*").with("records", records).with("age-ms", age_ms)
            }
            AuthChange::FailedLogins(failures) => describe_failed_logins(failures),
        }))
    }
}

fn describe_account(action: &'static str, set: &SetPrincipal) -> AuditRecord {
    let SetPrincipal { name, credential, groups, ttl_ms, overlap_ms } = set;
    // The OIDC issuer and claims are not secret.
    let oidc_config = credential.as_ref().and_then(|credential| credential.strip_prefix(OIDC_PREFIX));
    // Security control: audit-secret-redacted
    let secret = credential.as_ref().filter(|_| oidc_config.is_none()).map(|_| "changed");
    let record = AuditRecord::new(action, name).with_optional("secret", secret).with_optional("tokens", oidc_config);
    let groups = groups.as_ref().map(|all| all.iter().cloned().collect::<Vec<_>>().join(" "));
    let record = record.with_optional("groups", groups).with_optional("ttl-ms", *ttl_ms);
    record.with_optional("overlap-ms", (*overlap_ms > 0).then_some(overlap_ms))
}

fn describe_trash(change: &TrashChange, outcome: &Outcome) -> Option<AuditRecord> {
    let (Outcome::Trash(report), (action, target)) = (outcome, change.describe()?) else { return None };
    let since = if let TrashChange::Repository { since, .. } = change { *since } else { None };
    let record = AuditRecord::new(action, target)
        .with_optional("digest", report.digest)
        .with_optional("since", since)
        .with_optional("trash-ms", (report.period_ms > 0).then_some(report.period_ms));
    // The totals of a job on a whole repository are not known yet.
    Some(match report.job.filter(|_| report.digest.is_none()) {
        Some(job) => record.with("job", job),
        None => record.with("manifests", report.manifests).with("tag-count", report.tags.count),
    })
}

fn describe_certificate(row: &Certificate) -> AuditRecord {
    let action = match (row.failures, row.is_due) {
        (0, false) => "certificate.set",
        (0, true) => "certificate.order",
        _ => "certificate.failed",
    };
    AuditRecord::new(action, prefix_or_all(&row.directory))
}

fn describe_events(change: &EventsChange) -> Option<AuditRecord> {
    Some(match change {
        EventsChange::SetRetention { events_max, age_ms_max, kinds } => AuditRecord::new("events.keep", "*")
            .with_optional("events", *events_max)
            .with_optional("age-ms", *age_ms_max)
            .with_list("kinds", kinds.unwrap_or_default().iter().map(|kind| kind.name())),
        EventsChange::SetEgress(egress) => AuditRecord::new("webhook.allow", "*")
            .with_list("networks", &egress.networks)
            .with_list("ports", &egress.ports)
            .with("plain", egress.plain),
        EventsChange::Webhook(name, change) => match change {
            WebhookChange::Set { subscription, .. } => AuditRecord::new("webhook.set", name)
                .with("receiver", &subscription.receiver)
                .with("prefix", prefix_or_all(&subscription.prefix)),
            WebhookChange::Remove => AuditRecord::new("webhook.remove", name),
            WebhookChange::Pause(paused) => {
                AuditRecord::new(if *paused { "webhook.pause" } else { "webhook.resume" }, name)
            }
            WebhookChange::Replay(from) => AuditRecord::new("webhook.replay", name).with("from", from),
            WebhookChange::Redeliver(positions) => {
                AuditRecord::new("webhook.redeliver", name).with_list("events", positions)
            }
            WebhookChange::Discard => AuditRecord::new("webhook.discard", name),
        },
        EventsChange::RemoveSite(site) => AuditRecord::new("site.remove", site.as_str()),
        EventsChange::Claim(..)
        | EventsChange::ReportSites(_)
        | EventsChange::ReportSiteUse(..)
        | EventsChange::Report(_)
        | EventsChange::ReportArrivals(..)
        | EventsChange::AdvanceTagScan(_) => return None,
    })
}

fn describe_policy(change: &SetPolicy) -> AuditRecord {
    let SetPolicy { prefix, durability, sparse, immutable_tags, gc_grace_ms, placement, quota, retention, .. } = change;
    if change.remove {
        return AuditRecord::new("policy.remove", prefix_or_all(prefix));
    }
    let mut record = AuditRecord::new("policy.set", prefix_or_all(prefix))
        .with_optional("durability", *durability)
        .with_optional("sparse", *sparse)
        .with_optional("schema1", change.schema1)
        .with_optional("inherit-schema1", change.inherit.schema1.then_some(true))
        .with_optional("immutable-tags", immutable_tags.as_ref().map(|globs| globs.join(" ")))
        .with_optional("gc-grace-ms", *gc_grace_ms)
        .with_optional("trash-ms", change.trash_ms)
        .with_optional("strict-residency", change.strict_residency)
        .with_optional("scan", change.scan)
        .with_optional("inherit-scan", change.inherit.scan.then_some(true))
        .with_optional("inherit-durability", change.inherit.durability.then_some(true))
        .with_optional("inherit-sparse", change.inherit.sparse.then_some(true))
        .with_optional("inherit-immutable-tags", change.inherit.immutable_tags.then_some(true))
        .with_optional("inherit-residency", change.inherit.residency.then_some(true))
        .with_optional("inherit-placement", change.inherit.placement.then_some(true))
        .with_optional("inherit-retention", change.inherit.retention.then_some(true))
        .with_optional("expire", change.expire.as_deref().map(describe_expiry))
        .with_optional("inherit-expire", change.inherit.expire.then_some(true))
        .with_optional("inherit-trash", change.inherit.trash.then_some(true));
    if let Some(placement) = placement {
        let regions = match placement {
            Placement::Everywhere => "*".to_owned(),
            Placement::Regions(regions) => regions.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        };
        record = record.with("regions", regions);
    }
    if let Some(Quota { bytes, manifests, tags, repositories }) = quota {
        record = record
            .with("quota", "set")
            .with_optional("bytes", *bytes)
            .with_optional("manifests", *manifests)
            .with_optional("tags", *tags)
            .with_optional("repositories", *repositories);
    }
    record.details.extend(retention.iter().flat_map(retention_details));
    record
}
