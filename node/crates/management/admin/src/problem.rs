//! The stable codes of status problems. docs/reference/status-codes.md is generated from this list.

use crate::types::Problem;

macro_rules! problem_codes {
    ($($heading:literal { $($variant:ident = $code:literal: $meaning:literal,)* })*) => {
        /// Identifies a status problem. Scripts and alerts match on the codes, so never rename one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemCode {
            $($(#[doc = $meaning] $variant,)*)*
        }

        impl ProblemCode {
            pub fn with(self, message: impl Into<String>) -> Problem {
                let code = match self { $($(ProblemCode::$variant => $code,)*)* };
                Problem { code: code.to_owned(), message: message.into() }
            }
        }

        #[cfg(test)]
        const TABLES: &str = concat!($(
            "\n## ", $heading, "\n\n| Code | Meaning |\n| --- | --- |\n", $("| `", $code, "` | ", $meaning, " |\n",)*
        )*);
    };
}

problem_codes! {
    "Not ready for pulls or pushes" {
        NodeUnjoined = "node_unjoined": "The node waits for `cluster-cli init` or `cluster-cli join`.",
        NodeStarting = "node_starting": "The node is starting its services.",
        NodeDraining = "node_draining": "The node is shutting down.",
        NodeRemoved = "node_removed": "The node was removed from the cluster, or replaced.",
        RegionJoining = "region_joining": "The region has not finished joining.",
        RegionBackfilling = "region_backfilling": "The new region is still fetching existing blobs.",
        RegionLeaving = "region_leaving": "The region is being removed.",
        RegionCordoned = "region_cordoned": "An operator cordoned the region. Only `/readyz` lists this.",
        SiblingPreferred = "sibling_preferred": "Another member serves clients better. Only `/readyz` lists this.",
        ScaledBelowMembers = "scaled_below_members": "There are fewer pods than members. With a quorum, a warning.",
        StateOutdated = "state_outdated": "The node was rolled back, cloned or superseded, or its peers lost writes.",
        StateDiverged = "state_diverged": "The node's state is unreadable or differs from the majority's.",
    }
    "Not ready for pushes" {
        NoQuorum = "no_quorum": "A majority of the regions is unreachable, or the link to the leader is broken.",
        LeaderUnreachable = "leader_unreachable": "The node receives heartbeats, but cannot connect to the leader.",
        LogStalled = "log_stalled": "The leader has newer entries, but the node has applied none for 8 seconds.",
        NoStateMajority = "no_state_majority": "The regions' states differ, and none has a majority.",
        StateCorrupt = "state_corrupt": "The state file is corrupt and has not been replaced yet.",
        RaftStopped = "raft_stopped": "A write to the Raft log or state failed. The node must restart.",
        DiskFault = "disk_fault": "A disk is stalled, or the metadata disk is full, missing or read-only.",
        DiskUnreadable = "disk_unreadable": "The disk with the blobs is missing, stalled or fails reads.",
        DiskUnwritable = "disk_unwritable": "Writes to the blob disk fail or are stalled.",
        StoreNotRegistered = "store_not_registered": "The blob store is not registered with the cluster yet.",
        StorageFull = "storage_full": "Only the reserved space is left in blob storage.",
        BucketUnreadable = "bucket_unreadable": "Reads from the bucket fail.",
        BucketUnwritable = "bucket_unwritable": "Writes to the bucket fail.",
    }
    "Degraded, but ready" {
        RepairPaused = "repair_paused": "So many replicas are lost that an operator must confirm the loss.",
        NoIntactReplica = "no_intact_replica": "The only replica of a blob is corrupt. Push it again.",
        ObjectsUnreadable = "objects_unreadable": "The bucket works, but does not return some objects.",
        ImagesUnavailable = "images_unavailable": "Tagged images cannot be pulled.",
        PushesBlocked = "pushes_blocked": "A prefix cannot take pushes. If it is the root, no node is ready for them.",
        CertificateInvalid = "certificate_invalid": "The TLS certificate is missing, out of date or for another name.",
        SecretLost = "secret_lost": "A secret or key was not restored from a backup.",
        BackupFailing = "backup_failing": "The node's last scheduled backup failed.",
    }
    "Warnings" {
        CertificateExpiring = "certificate_expiring": "The TLS certificate expires soon.",
        CertificateRenewalFailing = "certificate_renewal_failing": "The last ACME order failed.",
        UploadsFillDisk = "uploads_fill_disk": "Idle uploads take more of the blob disk than is left for pushes.",
        NotInDns = "not_in_dns": "The registry has a DNS name, but the node has no `dns.addresses`.",
        DnsRoutingGuess = "dns_routing_guess": "The name server does not know which region is nearest to its clients.",
        LowMtu = "low_mtu": "The path to a peer drops large packets, so the node sends smaller ones.",
        SingleReplica = "single_replica": "Decommissions have reduced a placement to one replica.",
        BlobDoesNotFit = "blob_does_not_fit": "A blob that this node should store is larger than its free disk space.",
        DeletionDeferred = "deletion_deferred": "Files are kept because their other replicas are not confirmed.",
        RestoreUnconfirmed = "restore_unconfirmed": "Unknown files are kept until an operator confirms their deletion.",
        BucketPartInUse = "bucket_part_in_use": "Members still need the part of the bucket that a former member wrote.",
        BucketPartUnused = "bucket_part_unused": "The part of the bucket that a former member wrote can be deleted.",
        WatermarkStale = "watermark_stale": "The blob store's `WATERMARK` cannot be updated.",
        PausedAfterRestore = "paused_after_restore": "A restore or recovery paused a mirror or an import.",
        SettingsNotApplied = "settings_not_applied": "The node failed to apply `bootstrap.settings_file`.",
        RestoreDrill = "restore_drill": "The cluster is a copy for a drill, and contacts nothing outside.",
        PolicyWeaker = "policy_weaker": "A policy protects less than its parent.",
        ResidencyPending = "residency_pending": "Blobs of a strict placement are still stored outside it.",
        FencedNodeRunning = "fenced_node_running": "A node from before a recovery is running again.",
        WebhookFailing = "webhook_failing": "Deliveries to a webhook's receiver fail.",
        WebhookDeadLetters = "webhook_dead_letters": "A webhook has dead-lettered events.",
        WebhookMissedEvents = "webhook_missed_events": "Events expired before a webhook delivered them.",
        WebhookStalled = "webhook_stalled": "The region that a webhook is bound to is unreachable.",
        UpstreamFailing = "upstream_failing": "The node's last request to an upstream failed, within ten minutes.",
        UpstreamRateLimited = "upstream_rate_limited": "An upstream answered the node's last request with 429.",
        ImportFailing = "import_failing": "An import's last attempt failed as a whole.",
        SourceWentBackwards = "source_went_backwards": "An import's source went backwards, so it only adds new tags.",
        ImportIncomplete = "import_incomplete": "An unfinished import could not copy some images.",
        ScanQueueStalled = "scan_queue_stalled": "An image has waited more than an hour for its vulnerability scan.",
        ScanDatabaseStale = "scan_database_stale": "The advisory database is older than its maximum age.",
        ScanDatabaseRejected = "scan_database_rejected": "The newest advisory database was not activated.",
        PullRefusalScheduled = "pull_refusal_scheduled": "A pull gate will refuse an image that it still serves.",
        ReporterSilent = "reporter_silent": "A reporter of deployed images has sent no report for a day.",
        MirrorFailing = "mirror_failing": "Pushes to a mirror's target fail.",
        MirrorLagging = "mirror_lagging": "A mirror that is not paused is more than five minutes behind.",
        MirrorIncomplete = "mirror_incomplete": "A mirror could not push some images.",
    }
}

#[cfg(test)]
mod tests {
    const INTRODUCTION: &str = "\
# Status codes

<!-- Generated from node/crates/management/admin/src/problem.rs by its test, with LONGSHORE_TEST_BLESS=1. -->

Each problem in a node's status has a `code` and a `message`. Match on the code in scripts and alerts: codes are stable,
and messages may change. A new release may add codes.

| Source | Field | Contents |
| --- | --- | --- |
| `GET /readyz` | `problems` | All problems except warnings, `backup_failing`, `certificate_invalid` and `secret_lost` |
| Admin API, `NodeStatus` | `problems`, `warnings` | The problems and warnings that one node reports |
| Admin API, `ClusterStatus` | `write_problem` | Why the cluster refuses writes |

See [Troubleshooting](../operating/troubleshooting.md) for remedies.
";

    #[test]
    fn every_code_has_a_next_step() {
        let reported = super::TABLES.lines().filter_map(|line| line.split('`').nth(1));
        let found = health::problems::CODES.iter().map(|(code, _)| *code);
        let is_unknown = |code: &&str| health::remedies::remedy(code) == health::remedies::FALLBACK;
        assert_eq!(reported.chain(found).filter(is_unknown).collect::<Vec<_>>(), ["unclassified"]);
    }

    #[test]
    fn reference_page_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../docs/reference/status-codes.md");
        let page = [INTRODUCTION, super::TABLES].concat();
        if test_support::golden::should_rewrite("LONGSHORE_TEST_BLESS") {
            std::fs::write(path, &page).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert_eq!(written, page, "run this test with LONGSHORE_TEST_BLESS=1 to regenerate the page");
    }
}
