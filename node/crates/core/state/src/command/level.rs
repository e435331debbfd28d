//! Classifies commands by required format level, by lifetime, and by whether they are allowed during state divergence.

use domain::event::Kind;

use super::{
    AuthChange, BlockDetails, Command, DnsChange, EventsChange, GateChange, IdentityChange, NO_EXPIRY, ScanChange,
    SetPolicy, TeamChange, TrashChange, WebhookChange,
};
use crate::level::{
    AUDIT_LEVEL, AUTH_LEVEL, DNS_LEVEL, EVENTS_LEVEL, GATES_LEVEL, IDENTITY_LEVEL, IN_USE_LEVEL, LEASE_LEVEL,
    MANAGEMENT_LEVEL, MEMBERS_LEVEL, NAMESPACES_LEVEL, PLACEMENT_LEVEL, QUOTA_LEVEL, REMOTE_LEVEL, RENAME_LEVEL,
    SAFE_DEFAULTS_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL, SHARED_BUCKET_LEVEL, TEAMS_LEVEL, VERDICTS_LEVEL,
    WEBHOOK_GAPS_LEVEL,
};
use crate::rows::{Gate, Principal, TokenPurpose};

/// Long lifetimes tolerate some lag, so that creating many accounts does not add a tick for each.
const LONG_LIFETIME_MS: u64 = 86_400_000;
const LONG_LIFETIME_LAG_MS: u64 = 1000;

impl SetPolicy {
    fn needs_safety_level(&self) -> bool {
        let super::Inherit { durability, sparse, immutable_tags, residency, scan, .. } = self.inherit;
        self.strict_residency.or(self.scan).is_some() || durability || sparse || immutable_tags || residency || scan
    }

    fn needs_safeguards(&self) -> bool {
        let retention_globs = self.retention.iter().flat_map(|retention| &retention.matching);
        self.remove
            || self.quota.is_some_and(|quota| quota.repositories.is_some())
            || self.immutable_tags.iter().flatten().chain(retention_globs).any(|glob| glob.starts_with('!'))
    }
}

impl AuthChange {
    fn needs_namespaces_level(&self) -> bool {
        matches!(self, AuthChange::SetPrincipal(set) if set.overlap_ms > 0)
            || matches!(self, AuthChange::Identity(change) if change.is_report())
    }

    fn grants_reserved_actions(&self) -> bool {
        matches!(self, AuthChange::Grant { grant: Some(grant), .. } if !grant.actions.reserved().is_empty())
    }
}

impl EventsChange {
    fn sets_team_webhook(&self) -> bool {
        let EventsChange::Webhook(_, WebhookChange::Set { subscription, .. }) = self else { return false };
        subscription.belongs_to_team
    }

    fn level(&self) -> u32 {
        match self {
            EventsChange::Webhook(_, WebhookChange::Set { subscription, .. }) if subscription.skip_backfill => {
                SAFEGUARDS_LEVEL
            }
            EventsChange::Report(reports) if reports.iter().any(|report| report.deliveries.progress.gaps > 0) => {
                WEBHOOK_GAPS_LEVEL
            }
            EventsChange::ReportSiteUse(..) => IN_USE_LEVEL,
            EventsChange::ReportSites(_) | EventsChange::RemoveSite(_) => SAFETY_LEVEL,
            _ => EVENTS_LEVEL,
        }
    }
}

impl Command {
    /// True if an older command uses something that was added with siblings.
    fn needs_members_level(&self) -> bool {
        match self {
            Command::Genesis { node, .. } | Command::AdmitNode { node, .. } => node.has_name_or_zone(),
            Command::Auth(AuthChange::CreateToken { purpose, .. }) => matches!(purpose, TokenPurpose::JoinMany { .. }),
            _ => false,
        }
    }

    /// True if an older command uses something that was added with caches and imports.
    fn needs_remote_level(&self) -> bool {
        match self {
            Command::SetPolicy(change) => {
                change.schema1.is_some()
                    || change.inherit.schema1
                    || change.retention.as_ref().is_some_and(|retention| retention.size_bytes.is_some())
            }
            Command::PutManifest(put) => domain::media_type::is_schema1(&put.media_type),
            Command::Auth(AuthChange::SetPrincipal(set)) => set.credential.as_deref().is_some_and(Principal::is_bcrypt),
            Command::Auth(AuthChange::RehashPassword { .. }) => true,
            _ => false,
        }
    }

    /// True if an older command uses a setting or an event kind that was added with the trash.
    fn needs_trash(&self) -> bool {
        match self {
            Command::SetPolicy(change) => change.trash_ms.is_some() || change.inherit != super::Inherit::default(),
            _ => self.selects_event(Kind::RepositoryDeleted),
        }
    }

    fn changes_namespace(&self) -> bool {
        use TeamChange::{AdvanceRemoval, CreateNamespace, RemoveNamespace};
        matches!(self, Command::Team(CreateNamespace { .. } | RemoveNamespace { .. } | AdvanceRemoval(_)))
            || matches!(self, Command::Trash(TrashChange::Clear(_)))
    }

    fn selects_event(&self, kind: Kind) -> bool {
        let kinds = match self {
            Command::Events(EventsChange::SetRetention { kinds: Some(kinds), .. }) => *kinds,
            Command::Events(EventsChange::Webhook(_, WebhookChange::Set { subscription, .. })) => subscription.kinds,
            _ => return false,
        };
        kinds.contains(kind)
    }

    /// The level of the newest field or value that was added to the command later, if it uses one.
    fn level_of_options(&self) -> Option<u32> {
        Some(match self {
            Command::Gate(GateChange::SetBlock { details, .. }) if **details != BlockDetails::default() => {
                SAFE_DEFAULTS_LEVEL
            }
            Command::Gate(GateChange::ExtendBlocks { .. } | GateChange::AdvanceDigestIndex) => SAFE_DEFAULTS_LEVEL,
            _ if self.selects_event(Kind::ImageBlocked) || self.selects_event(Kind::ImageUnblocked) => {
                SAFE_DEFAULTS_LEVEL
            }
            Command::Auth(AuthChange::Grant { grant: Some(grant), .. }) if grant.actions.report => IN_USE_LEVEL,
            Command::SetPolicy(change) if change.expire.is_some() || change.inherit.expire => SAFE_DEFAULTS_LEVEL,
            Command::Team(TeamChange::SetPolicy { policy, .. }) if !policy.expire.is_empty() => SAFE_DEFAULTS_LEVEL,
            Command::ReportDeployments(report) if !report.kinds.is_empty() || report.problem.is_some() => {
                SAFE_DEFAULTS_LEVEL
            }
            Command::SetPolicy(change) if change.needs_safety_level() => SAFETY_LEVEL,
            Command::Auth(change) if change.needs_namespaces_level() => NAMESPACES_LEVEL,
            Command::Team(TeamChange::SetPolicy { policy, .. }) if policy.scan => NAMESPACES_LEVEL,
            _ if self.changes_namespace() => NAMESPACES_LEVEL,
            Command::Gate(GateChange::SetGate { prefix, .. }) if Gate::is_team(prefix) => NAMESPACES_LEVEL,
            Command::Gate(GateChange::SetGate { gate: Some(gate), .. }) if gate.allow_artifacts => VERDICTS_LEVEL,
            Command::Scan(ScanChange::SetDatabase(Some(source))) if source.accepted.is_some() => VERDICTS_LEVEL,
            _ if self.selects_event(Kind::PullRefusalScheduled) => VERDICTS_LEVEL,
            _ if self.selects_event(Kind::VulnerabilityFound) => GATES_LEVEL,
            Command::Events(change) if change.sets_team_webhook() => TEAMS_LEVEL,
            _ if self.needs_members_level() => MEMBERS_LEVEL,
            _ if self.needs_remote_level() => REMOTE_LEVEL,
            _ if self.needs_trash() => MANAGEMENT_LEVEL,
            Command::SetPolicy(change) if change.needs_safeguards() => SAFEGUARDS_LEVEL,
            _ => return None,
        })
    }

    /// Returns the format level that introduced this command. Below that level, `apply` refuses it and no node proposes
    /// it, because older releases cannot decode it.
    pub fn level(&self) -> u32 {
        if let Some(level) = self.level_of_options() {
            return level;
        }
        match self {
            Command::Remote(change) => change.level(),
            Command::Team(_) => TEAMS_LEVEL,
            Command::ReportDeployments(_) | Command::Gate(GateChange::SetBlock { .. }) => IN_USE_LEVEL,
            Command::Gate(_) | Command::Scan(_) => GATES_LEVEL,
            Command::SetRegionFlag { .. } | Command::MergeRegion { .. } => MEMBERS_LEVEL,
            Command::RecordBlob { is_repair: true, .. } => SAFEGUARDS_LEVEL,
            Command::Auth(
                AuthChange::SetAuditRetention(_)
                | AuthChange::FailedLogins(_)
                | AuthChange::RotateCa { .. }
                | AuthChange::RotateSecrets
                | AuthChange::AuditOnly { .. },
            ) => AUDIT_LEVEL,
            Command::OpenStore { bucket: Some(_), .. } => SHARED_BUCKET_LEVEL,
            Command::Dns(DnsChange::RemoveFormerName(_) | DnsChange::SetPublicUrl { .. }) => RENAME_LEVEL,
            Command::Dns(_) | Command::SetCertificate(_) => DNS_LEVEL,
            Command::ReleaseReplicas { .. }
            | Command::Auth(AuthChange::Identity(IdentityChange::SetRateLimit { .. })) => SAFETY_LEVEL,
            Command::Consensus(_) => LEASE_LEVEL,
            Command::Events(change) => change.level(),
            Command::CountPulls(_) | Command::Trash(_) | Command::Auth(AuthChange::Identity(_)) => MANAGEMENT_LEVEL,
            Command::Auth(AuthChange::BindOidc { .. } | AuthChange::LogIn { .. }) => IDENTITY_LEVEL,
            Command::Auth(change) if change.grants_reserved_actions() => GATES_LEVEL,
            // Older releases would ignore `admin` and grant only the other actions.
            Command::Auth(AuthChange::Grant { grant: Some(grant), .. }) if grant.actions.admin => IDENTITY_LEVEL,
            Command::Auth(_) | Command::AdmitNode { token: Some(_), .. } => AUTH_LEVEL,
            Command::CancelDecommission { .. }
            | Command::AdvancePlacementMove { .. }
            | Command::AdmitNode { witness: true, .. }
            | Command::SetPolicy(SetPolicy { placement: Some(_), .. }) => PLACEMENT_LEVEL,
            Command::CountUsage { .. }
            | Command::Expire(_)
            | Command::RecordPulls { .. }
            | Command::SetPaused { .. }
            | Command::SetPolicy(SetPolicy { quota: Some(_), .. } | SetPolicy { retention: Some(_), .. }) => {
                QUOTA_LEVEL
            }
            Command::ReplicasRecovered { .. }
            | Command::AdvanceDecommission { .. }
            | Command::RemoveMember { force: false, .. }
            | Command::DeleteTag { precondition: Some(_), .. } => 2,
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
            | Command::DeleteManifest { .. }
            | Command::DeleteTag { precondition: None, .. }
            | Command::CollectGarbage { .. }
            | Command::AdvanceBackfill { .. }
            | Command::SetMemberState { .. }
            | Command::SetCordoned { .. }
            | Command::RemoveMember { force: true, .. }
            | Command::ForgetStore { .. }
            | Command::SetPolicy(_)
            | Command::SetNodeAddress { .. }
            | Command::RaiseFormat { .. }
            // Allowed at any level, because no other node is left to decode it.
            | Command::Recover { .. } => 1,
        }
    }

    /// For a command that starts a lifetime, how far cluster time may lag when it is applied. The lifetime ends that
    /// much too early. `None` for other commands.
    pub fn clock_lag_ms_max(&self) -> Option<u64> {
        let ttl_ms = match self {
            Command::Auth(AuthChange::SetPrincipal(set)) if set.overlap_ms > 0 => return Some(0),
            Command::Auth(AuthChange::SetPrincipal(set)) => set.ttl_ms.filter(|ttl_ms| *ttl_ms != NO_EXPIRY)?,
            Command::Auth(AuthChange::CreateToken { ttl_ms, .. } | AuthChange::LogIn { ttl_ms, .. }) => *ttl_ms,
            Command::Gate(GateChange::SetOverride { ttl_ms, .. }) => *ttl_ms,
            Command::Scan(change) => change.ttl_ms()?,
            // A login starts the grace period of the user's robots.
            Command::Auth(AuthChange::Identity(IdentityChange::LogIn { .. } | IdentityChange::Link(_))) => {
                LONG_LIFETIME_MS
            }
            _ => return None,
        };
        Some(if ttl_ms < LONG_LIFETIME_MS { 0 } else { LONG_LIFETIME_LAG_MS })
    }

    /// True if a gate may have to approve the command, so that it must not be applied with an outdated cluster time.
    pub fn may_move_tag(&self) -> bool {
        match self {
            Command::PutManifest(put) => !put.tags.is_empty(),
            Command::Trash(_) => true,
            _ => false,
        }
    }

    /// True for commands that advance time or are needed to replace nodes. These are accepted even while the nodes'
    /// states have diverged without a majority.
    pub fn is_maintenance(&self) -> bool {
        matches!(
            self,
            Command::Genesis { .. }
            | Command::Tick { .. }
            | Command::AdmitNode { .. }
            | Command::OpenStore { .. }
            | Command::SetMemberState { .. }
            | Command::SetNodeAddress { .. }
            | Command::Recover { .. }
            // Replacing a node needs a join token and a key rotation.
            | Command::Auth(AuthChange::CreateToken { .. } | AuthChange::SetSigningKey(_) | AuthChange::RotateCa { .. })
            | Command::RaiseFormat { .. }
        )
    }
}
