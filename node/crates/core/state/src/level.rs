//! Format levels and the limits that `apply` enforces at each level.
//!
//! During a rolling upgrade, two releases apply the same log and must reach the same state. Every limit in `apply`
//! therefore belongs to the active format level, and a release must not change it. `docs/internals/storage-format.md`
//! describes the levels and how to add one.

/// Highest format level that this release supports.
pub const FORMAT_LEVEL: u32 = 21;

/// The lowest level at which a cluster takes writes, and which each of its nodes must support. Other crates assume it.
/// Lower levels exist so that old data opens, and old logs replay.
pub const FORMAT_LEVEL_MIN: u32 = 20;

/// Adds placements, witnesses, and the handover of last replicas during a decommission.
pub(crate) const PLACEMENT_LEVEL: u32 = 3;

/// Adds quotas, retention and the removal log.
pub(crate) const QUOTA_LEVEL: u32 = 3;

/// Adds the cluster CA, operators, and join and enrollment tokens.
pub(crate) const AUTH_LEVEL: u32 = 4;

/// Adds the audit log, and protects the child manifests of immutable tags.
pub(crate) const AUDIT_LEVEL: u32 = 5;

/// Adds OIDC login for operators, user-owned robots and prefix admins.
pub(crate) const IDENTITY_LEVEL: u32 = 6;

/// Adds buckets shared by several members.
pub(crate) const SHARED_BUCKET_LEVEL: u32 = 7;

/// Adds the DNS zone.
pub(crate) const DNS_LEVEL: u32 = 8;

/// Adds events and webhooks.
pub(crate) const EVENTS_LEVEL: u32 = 8;

/// Adds webhook gap counts and the cancellation of redeliveries.
pub(crate) const WEBHOOK_GAPS_LEVEL: u32 = 9;

/// Tightens retention, immutability, grants and quotas. `docs/internals/storage-format.md` lists the changes.
pub(crate) const SAFEGUARDS_LEVEL: u32 = 10;

/// Adds the trash, repository deletion, pull counts, account roles, single sign-on and conditional changes.
pub(crate) const MANAGEMENT_LEVEL: u32 = 11;

/// Adds read leases, cluster-wide timing and leader placement.
pub(crate) const LEASE_LEVEL: u32 = 12;

/// Adds upstreams, imports, mirrors, eviction, schema 1 manifests, bcrypt passwords and network grants.
pub(crate) const REMOTE_LEVEL: u32 = 13;

/// Adds inherited protections, residency, exact restores from the trash, safeguards for replicas and mirrors, rate
/// limits, the user names of other registries, and more groups from single sign-on.
pub(crate) const SAFETY_LEVEL: u32 = 14;

/// Adds regions with several members, member names, availability zones and join tokens with several uses.
pub(crate) const MEMBERS_LEVEL: u32 = 14;

/// Adds team robots, groups, policies and webhooks, descriptions, refused pushes and disabled users.
pub(crate) const TEAMS_LEVEL: u32 = 14;

/// Adds signers, gates, overrides and vulnerability scanning.
pub(crate) const GATES_LEVEL: u32 = 14;

/// Adds stricter scan verdicts, and the notice before a pull gate refuses an image that it serves.
pub(crate) const VERDICTS_LEVEL: u32 = 15;

/// Adds namespaces as objects, with their removal and their ceilings.
pub(crate) const NAMESPACES_LEVEL: u32 = 16;

/// Keeps the tokens of clients valid after a decommission.
pub(crate) const CONTINUITY_LEVEL: u32 = 17;

/// Gives deleted blobs an owner, and applies its quota and residency to them. Accepts a user's grant to the robot or
/// group of a removed namespace, like one to any other unknown name. Records when a namespace is created, and
/// keeps its team from restoring or purging what was deleted before.
pub(crate) const OWNERSHIP_LEVEL: u32 = 18;

/// Keeps serving a DNS name after it is replaced, and lets a member change its public URL.
pub(crate) const RENAME_LEVEL: u32 = 19;

/// Counts the replicas of stand-ins towards a push's durability, and keeps a stand-in from leaving early. Every node
/// also relays running uploads, and takes forwarded ones over its links.
pub(crate) const HANDOFF_LEVEL: u32 = 19;

/// Adds deployed images, blocks, the permission `report`, and the uses that edge sites report. A use restarts the
/// `untagged` period, and the content of a tag decides whether it is attached to an image.
pub(crate) const IN_USE_LEVEL: u32 = 20;

/// Protects data and access by default.
pub const SAFE_DEFAULTS_LEVEL: u32 = 21;

/// The incarnation of a cluster that was migrated from cc11a46, which only ever had incarnation 1. Nodes of different
/// incarnations refuse each other, so the two releases never exchange entries that they would apply differently.
pub const MIGRATED_INCARNATION: u32 = 2;

/// A pull is reported again after the retention policy's `pulled_ms` divided by this number.
pub const PULL_REPORTS_PER_WINDOW: u64 = 32;

/// The trash period where neither operators nor a team have chosen one, since [`SAFE_DEFAULTS_LEVEL`].
pub const DEFAULT_TRASH_MS: u64 = 7 * 86_400_000;

/// Default size limit of the event log.
pub(crate) const DEFAULT_EVENTS_MAX: u64 = 1_000_000;

/// Default age limit of the event log, in cluster time.
pub(crate) const DEFAULT_EVENT_AGE_MS_MAX: u64 = 7 * 86_400_000;

/// Maximum advance of cluster time per tick, at any level.
pub const TICK_MS_MAX: u64 = LEVEL_1.tick_ms_max;

/// The limits of one format level. All durations are in cluster time. The limits that proposers use, in
/// `domain::limits`, never exceed these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Maximum advance of cluster time per tick. Twice the longest tick interval of 60 s.
    pub(crate) tick_ms_max: u64,
    /// Minimum spacing of time marks, which bounds their number at any tick rate.
    pub(crate) mark_ms_min: u64,
    /// Age after which a retry is refused as too old.
    pub(crate) dedup_window_ms: u64,
    /// Expired deduplication rows that each command prunes.
    pub(crate) requests_pruned_max: usize,
    /// Rows that one step of a paged operation may touch.
    pub(crate) command_rows_max: usize,
    /// Replicas per store report.
    pub(crate) report_replicas_max: usize,
    /// Blobs checked per decommission step.
    pub(crate) decommission_blobs_max: usize,
    /// Digests listed in a `LastReplicas` refusal.
    pub(crate) last_replicas_listed_max: usize,
    pub(crate) manifest_bytes_max: usize,
    /// Children per manifest.
    pub(crate) children_max: usize,
    /// Whether a put is refused if a descriptor has the wrong size.
    pub(crate) should_check_sizes: bool,
    /// Tags per manifest push.
    pub(crate) tags_per_put_max: usize,
    /// History entries per tag.
    pub(crate) history_max: u64,
    /// Tag globs per list.
    pub(crate) globs_max: usize,
    pub(crate) glob_bytes_max: usize,
    /// Bounded because one command deletes a manifest with all its tags.
    pub(crate) tags_per_manifest_max: usize,
    /// Highest N in a "keep the newest N tags" rule.
    pub(crate) retained_tags_max: usize,
    /// Rows in the removal log.
    pub(crate) removals_max: u64,
    /// Operator keys in the cluster.
    pub(crate) operators_max: usize,
    /// Outstanding join and enrollment tokens.
    pub(crate) tokens_max: usize,
    /// Joins with one token.
    pub(crate) token_uses_max: u32,
    /// Members of a region that have not been removed.
    pub(crate) members_per_region_max: usize,
    /// Users and robots in the cluster.
    pub(crate) principals_max: usize,
    /// Groups per principal.
    pub(crate) groups_max: usize,
    pub(crate) grants_max: usize,
    /// Robots per user, and the total grants to those robots.
    pub(crate) robots_per_user_max: usize,
    pub(crate) robot_grants_per_user_max: usize,
    /// Grants created by one user.
    pub(crate) grants_per_author_max: usize,
    /// Tag-to-glob comparisons for authorizing one write.
    pub(crate) glob_matches_max: usize,
    /// Concurrent OIDC sessions per operator, and their maximum lifetime.
    pub(crate) sessions_per_operator_max: usize,
    pub(crate) session_ms_max: u64,
    pub(crate) token_ttl_ms_max: u64,
    /// Default size and age limits of the audit log.
    pub(crate) audit_records: u64,
    pub(crate) audit_ms: u64,
    /// Lowest size and age limits that an operator may set for the audit log.
    pub(crate) audit_records_min: u64,
    pub(crate) audit_ms_min: u64,
    /// Accounts in one report of failed logins.
    pub(crate) failed_logins_max: usize,
    /// Length to which the strings of an `AuditOnly` command are truncated.
    pub(crate) audit_chars_max: usize,
    /// Addresses per member, counted separately for the registry and the name server.
    pub(crate) dns_addresses_max: usize,
    /// Networks that are mapped to regions.
    pub(crate) dns_networks_max: usize,
    /// Limits both the names with TXT records and the records per name. The byte limit is per name.
    pub(crate) dns_txt_records_max: usize,
    pub(crate) dns_txt_bytes_max: usize,
    /// Initial garbage collection grace period.
    pub(crate) grace_ms: u64,
    /// Shortest grace period. Blobs must survive until their manifest is pushed.
    pub(crate) grace_ms_min: u64,
    /// Tags per arrival report.
    pub(crate) arrivals_max: usize,
    /// Webhooks in the cluster, and the combined size of one webhook's URL, headers and CA bundle.
    pub(crate) webhooks_max: usize,
    pub(crate) webhook_bytes_max: usize,
    /// Events in each list of a webhook's progress, and attempts in its history.
    pub(crate) positions_max: usize,
    pub(crate) attempts_max: usize,
    /// Networks plus ports in the webhook egress allowlist.
    pub(crate) egress_max: usize,
    /// Combined size of the TLS certificate chain, its key and the ACME data.
    pub(crate) certificate_bytes_max: usize,
}

/// Never change the values of a released level. Add a new level instead.
const LEVEL_1: Rules = Rules {
    tick_ms_max: 120_000,
    mark_ms_min: 5_000,
    dedup_window_ms: 120_000,
    requests_pruned_max: 4,
    command_rows_max: 1_000,
    report_replicas_max: 500,
    decommission_blobs_max: 500,
    last_replicas_listed_max: 100,
    manifest_bytes_max: 4 * 1024 * 1024,
    children_max: 4_096,
    should_check_sizes: true,
    tags_per_put_max: 100,
    history_max: 1_000,
    globs_max: 16,
    glob_bytes_max: 128,
    tags_per_manifest_max: 4_096,
    retained_tags_max: 1_000,
    removals_max: 1_000,
    operators_max: 1_000,
    tokens_max: 1_000,
    token_uses_max: 100,
    members_per_region_max: 5,
    principals_max: 10_000,
    groups_max: 64,
    grants_max: 10_000,
    robots_per_user_max: 0,
    robot_grants_per_user_max: 0,
    grants_per_author_max: usize::MAX,
    glob_matches_max: usize::MAX,
    sessions_per_operator_max: 0,
    session_ms_max: 0,
    token_ttl_ms_max: 30 * 86_400_000,
    audit_records: 1_000_000,
    audit_ms: 90 * 86_400_000,
    audit_records_min: 10_000,
    audit_ms_min: 7 * 86_400_000,
    failed_logins_max: 100,
    audit_chars_max: 512,
    dns_addresses_max: 0,
    dns_networks_max: 0,
    dns_txt_records_max: 0,
    dns_txt_bytes_max: 0,
    grace_ms: 86_400_000,
    grace_ms_min: 1_000,
    arrivals_max: 500,
    webhooks_max: 100,
    webhook_bytes_max: 32 * 1024,
    positions_max: 1_000,
    attempts_max: 100,
    egress_max: 1_000,
    certificate_bytes_max: 128 * 1024,
};

/// Rules for log entries from the first release (cc11a46).
pub(crate) const LEGACY_RULES: Rules =
    Rules { should_check_sizes: false, tags_per_manifest_max: usize::MAX, ..LEVEL_1 };

const LEVEL_6: Rules = Rules {
    robots_per_user_max: 20,
    robot_grants_per_user_max: 100,
    sessions_per_operator_max: 10,
    session_ms_max: 7 * 86_400_000,
    ..LEVEL_1
};

const LEVEL_8: Rules = Rules {
    dns_addresses_max: 16,
    dns_networks_max: 10_000,
    dns_txt_records_max: 100,
    dns_txt_bytes_max: 1_000,
    ..LEVEL_6
};

/// The limit on comparisons allows a full grant for all the tags that one manifest can have.
const LEVEL_10: Rules = Rules { grants_per_author_max: 500, glob_matches_max: 16 * 4_096, ..LEVEL_8 };

/// Every node reloads all accounts and grants after a change, and `apply` counts them for each new one. Higher limits
/// would need incremental versions of both.
const LEVEL_14: Rules = Rules { principals_max: 50_000, grants_max: 50_000, ..LEVEL_10 };

/// Returns the rules of a level, or `None` if this release does not support it.
pub(crate) fn rules(level: u32) -> Option<&'static Rules> {
    match level {
        // Levels 2 to 5 only added commands and their rows.
        1..IDENTITY_LEVEL => Some(&LEVEL_1),
        IDENTITY_LEVEL..=SHARED_BUCKET_LEVEL => Some(&LEVEL_6),
        DNS_LEVEL..=WEBHOOK_GAPS_LEVEL => Some(&LEVEL_8),
        SAFEGUARDS_LEVEL..=REMOTE_LEVEL => Some(&LEVEL_10),
        SAFETY_LEVEL..=SAFE_DEFAULTS_LEVEL => Some(&LEVEL_14),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use domain::limits;

    use super::*;

    /// Otherwise the API could accept a request that `apply` refuses in a cluster at an older level.
    #[test]
    fn api_limits_fit_every_format_level() {
        for level in 1..=FORMAT_LEVEL {
            let rules = rules(level).expect("every level up to FORMAT_LEVEL has rules");
            assert!(limits::MANIFEST_BYTES_MAX <= rules.manifest_bytes_max);
            assert!(limits::MANIFEST_CHILDREN_MAX <= rules.children_max);
            assert!(limits::TAGS_PER_PUT_MAX <= rules.tags_per_put_max);
            assert!(limits::REPORT_DIGESTS_MAX <= rules.report_replicas_max);
            assert!(limits::ARRIVALS_MAX <= rules.arrivals_max && limits::WEBHOOK_WINDOW <= rules.positions_max);
            assert!(limits::JOIN_TOKEN_USES_MAX <= rules.token_uses_max);
            assert_eq!(limits::MEMBERS_PER_REGION_MAX, rules.members_per_region_max);
            assert!(limits::TAG_BYTES_MAX <= rules.glob_bytes_max);
            assert!(limits::DEDUPLICATION_WINDOW_MS >= rules.dedup_window_ms, "pins must outlive every retry");
        }
        assert!(rules(FORMAT_LEVEL + 1).is_none() && rules(0).is_none());
    }
}
