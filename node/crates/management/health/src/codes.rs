//! The stable codes of status problems, each with its meaning, its title and the next step.
//!
//! docs/reference/status-codes.md and the list in the CLI reference are generated from this table. Backticks enclose
//! commands and configuration keys.

use proto::admin::Problem;

/// Where the reference lists a code. Nodes report the codes of the first four sections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    NotReady,
    NotReadyForPushes,
    Degraded,
    Warning,
    /// Found by examining the status of the whole cluster.
    Cluster,
    /// Never reported.
    Unlisted,
}

pub struct Definition {
    pub code: ProblemCode,
    pub section: Section,
    pub name: &'static str,
    pub meaning: &'static str,
    pub title: &'static str,
    pub next_step: &'static str,
}

macro_rules! problem_codes {
    ($($section:ident { $($code:ident = $name:literal: $meaning:literal, $title:literal => $step:literal;)* })*) => {
        /// Identifies a status problem. Scripts and alerts match on the names, so never change one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemCode {
            $($(#[doc = $meaning] $code,)*)*
        }

        /// In the order of [`ProblemCode`].
        pub const DEFINITIONS: &[Definition] = &[$($(Definition {
            code: ProblemCode::$code,
            section: Section::$section,
            name: $name,
            meaning: $meaning,
            title: $title,
            next_step: $step,
        },)*)*];
    };
}

impl ProblemCode {
    /// A name that this release does not know is [`ProblemCode::Unclassified`].
    pub fn from_name(name: &str) -> ProblemCode {
        DEFINITIONS.iter().find(|known| known.name == name).map_or(ProblemCode::Unclassified, |known| known.code)
    }

    pub const fn definition(self) -> &'static Definition {
        &DEFINITIONS[self as usize]
    }

    pub fn with(self, message: impl Into<String>) -> Problem {
        Problem { code: self.definition().name.to_owned(), message: message.into() }
    }
}

// Variant = "name": "meaning", "title" => "next step";
problem_codes! {
    NotReady {
        NodeUnjoined = "node_unjoined": "The node waits for `cluster-cli init` or `cluster-cli join`.",
            "No node has joined" => "Join a node to the region: see `cluster-cli join --help`.";
        NodeStarting = "node_starting": "The node is starting its services.",
            "Starting" => "Wait. If this lasts, read the node's log.";
        CatchingUp = "catching_up": "The node is applying the changes that it has missed. Requests wait for it.",
            "Catching up" => "Wait. If its revision does not advance, run `cluster-cli doctor`.";
        NodeDraining = "node_draining": "The node is shutting down.",
            "Shutting down" => "Start the node again after it has stopped.";
        NodeRemoved = "node_removed": "The node was removed from the cluster, or replaced.",
            "The node was removed" => "Stop the node, and use another region.";
        RegionJoining = "region_joining": "The region has not finished joining.",
            "Joining" => "Wait. If its revision does not advance, run `cluster-cli doctor`.";
        RegionBackfilling = "region_backfilling": "The new region is still fetching existing blobs.",
            "Backfilling" => "No action is needed. The region becomes ready when it has fetched the existing blobs.";
        RegionLeaving = "region_leaving": "The region is being removed.",
            "Leaving" => "Keep the node running until `cluster-cli leave` returns.";
        RegionCordoned = "region_cordoned": "An operator cordoned the region. Only `/readyz` lists this.",
            "Cordoned" => "Uncordon the region after its maintenance.";
        SiblingPreferred = "sibling_preferred": "Another member or region serves better. Only `/readyz` lists this.",
            "Clients use another member" => "Repair this node's other problems.";
        ScaledBelowMembers = "scaled_below_members": "There are fewer pods than members. With a quorum, a warning.",
            "Fewer pods than members" => "Raise `replicas` again, and remove the members first.";
        StateOutdated = "state_outdated": "The node was rolled back, cloned or superseded, or its peers lost writes.",
            "Metadata is outdated" => "Keep the node's volumes, and follow the steps in its message.";
        StateDiverged = "state_diverged": "The node's state is unreadable or differs from the majority's.",
            "Metadata has diverged" =>
                "Compare the hashes in `cluster-cli status --verbose`, and replace the node that differs.";
    }
    NotReadyForPushes {
        NoQuorum = "no_quorum": "A majority of the regions is unreachable, or the link to the leader is broken.",
            "No quorum" =>
                "Restore the nodes or the network. If their addresses have changed, set `peer.via`. If most regions \
                 are lost for good, see `cluster-cli recover --help`.";
        LeaderUnreachable = "leader_unreachable": "The node receives heartbeats, but cannot connect to the leader.",
            "A peer port is unreachable" => "Check the network and firewalls with `cluster-cli doctor`.";
        LogStalled = "log_stalled": "The leader has newer entries, but the node has applied none for 8 seconds.",
            "Metadata has stopped arriving" => "Check the link to the leader with `cluster-cli doctor`.";
        NoStateMajority = "no_state_majority": "The regions' states differ, and none has a majority.",
            "Metadata has diverged" =>
                "Compare the hashes in `cluster-cli status --verbose`, and replace the node that differs.";
        UpgradeIncomplete = "upgrade_incomplete":
            "A node runs a release that is too old, or holds the format level down.",
            "The upgrade is incomplete" => "Start the named members with this release, or remove those that are lost.";
        StateCorrupt = "state_corrupt": "The state file is corrupt and has not been replaced yet.",
            "Metadata is corrupt" => "Check the metadata disk. With a single region, restore a backup.";
        RaftStopped = "raft_stopped": "A write to the Raft log or state failed. The node must restart.",
            "The metadata disk failed" => "Free space or repair the disk, then restart the node.";
        DiskFault = "disk_fault": "A disk is stalled, or the metadata disk is full, missing or read-only.",
            "A disk is failing or full" => "Check the disk, or free space. The node resumes automatically.";
        DiskUnreadable = "disk_unreadable": "The disk with the blobs is missing, stalled or fails reads.",
            "The blob disk is failing" => "Check that it is mounted and writable. The node resumes automatically.";
        DiskUnwritable = "disk_unwritable": "Writes to the blob disk fail or are stalled.",
            "The blob disk is failing" => "Check that it is mounted and writable. The node resumes automatically.";
        StoreNotRegistered = "store_not_registered": "The blob store is not registered with the cluster yet.",
            "Starting" => "Wait. If this lasts, read the node's log.";
        StorageFull = "storage_full": "Only the reserved space or inodes are left in blob storage.",
            "Blob storage is full" => "Grow the disk, or find images to delete with `cluster-cli usage --unused 90d`.";
        BucketUnreadable = "bucket_unreadable": "Reads from the bucket fail.",
            "The bucket is failing" => "Check the bucket and its credentials with `cluster-cli doctor`.";
        BucketUnwritable = "bucket_unwritable": "Writes to the bucket fail.",
            "The bucket is failing" => "Check the bucket and its credentials with `cluster-cli doctor`.";
    }
    Degraded {
        RepairPaused = "repair_paused": "So many replicas are lost that an operator must confirm the loss.",
            "Repair is paused" => "Check that the blob disk is mounted before you confirm the loss.";
        NoIntactReplica = "no_intact_replica": "The only replica of a blob is corrupt. Push it again.",
            "Blobs are lost" =>
                "Rejoin each member that has no node. Then push the images again that `cluster-cli verify` lists.";
        ObjectsUnreadable = "objects_unreadable": "The bucket works, but does not return some objects.",
            "Objects cannot be read" => "Restore archived objects, or check their encryption key and permissions.";
        ImagesUnavailable = "images_unavailable": "Tagged images cannot be pulled.",
            "Some images cannot be pulled" =>
                "Start the regions that store them, or push them again. `cluster-cli status --json` lists them.";
        PushesBlocked = "pushes_blocked": "A prefix cannot take pushes. If it is the root, no node is ready for them.",
            "A prefix cannot take pushes" => "Start the regions of its placement, or change its policy.";
        CertificateInvalid = "certificate_invalid": "The TLS certificate is missing, out of date or for another name.",
            "The TLS certificate needs renewal" =>
                "Replace the certificate files, or check a managed certificate with `cluster-cli cert show`.";
        SecretLost = "secret_lost": "A secret or key was not restored from a backup.",
            "A secret was not restored" => "Replace the secret or key.";
        RestoreFailing = "restore_failing": "The node cannot copy blobs from the backup that it restores.",
            "The restore is failing" =>
                "Check that the node can read the backup, and that its blob store has space. It retries by itself.";
        LoginRejected = "login_rejected": "Another registry rejects the login of an upstream, an import or a mirror.",
            "Another registry rejects the login" =>
                "Cached and copied images stay. Set the login again with `--replace --username NAME`.";
        SplitBrain = "split_brain": "A node from before a restore or recovery serves as a separate registry.",
            "A second copy of the registry is running" => "Save the images that only it has, then stop and reset it.";
        BackupFailing = "backup_failing": "The node's last scheduled backup failed.",
            "Backups are failing" => "Check the free space and permissions of the backup destination.";
    }
    Warning {
        CertificateExpiring = "certificate_expiring": "The TLS certificate expires soon.",
            "The TLS certificate needs renewal" =>
                "Replace the certificate files, or check a managed certificate with `cluster-cli cert show`.";
        CertificateRenewalFailing = "certificate_renewal_failing": "The last ACME order failed.",
            "The TLS certificate needs renewal" =>
                "Replace the certificate files, or check a managed certificate with `cluster-cli cert show`.";
        UploadsFillDisk = "uploads_fill_disk": "Idle uploads take more of the blob disk than is left for pushes.",
            "Idle uploads fill the disk" => "Repair the client that abandons them, or set a quota.";
        NotInDns = "not_in_dns": "The registry has a DNS name, but the node has no `dns.addresses`.",
            "Missing from DNS" => "Set `dns.addresses` on the node, and restart it.";
        DnsRoutingGuess = "dns_routing_guess": "The name server does not know which region is nearest to its clients.",
            "DNS routing is a guess" =>
                "Open TCP port 53 and keep `dns.round_trips` on, or map the resolvers with `cluster-cli dns map`.";
        LowMtu = "low_mtu": "The path to a peer drops large packets, so the node sends smaller ones.",
            "A path drops large packets" => "Lower the MTU, or clamp the TCP MSS on the tunnel.";
        SingleReplica = "single_replica": "Only one region is left to store the blobs of a prefix, or of the cluster.",
            "A placement has only one replica" => "Join a region, or add one to the placement in its policy.";
        BlobDoesNotFit = "blob_does_not_fit": "A blob that this node should store is larger than its free disk space.",
            "A layer does not fit on the disk" =>
                "Enlarge the disk, delete images, or place the repository in other regions.";
        StandIn = "stand_in": "The node holds replicas for a region that cannot store them now.",
            "Standing in for another region" =>
                "Start or repair that region. The stand-in deletes its replicas once the region has its own.";
        DeletionDeferred = "deletion_deferred": "Files are kept because their other replicas are not confirmed.",
            "Replicas are kept for other regions" =>
                "Start or repair the regions that should store them. The deletion then continues.";
        RestoreRunning = "restore_running": "The node copies blobs from a backup, and serves pulls meanwhile.",
            "Blobs are being restored" => "Keep the backup readable until the restore has finished.";
        RestoreUnconfirmed = "restore_unconfirmed": "Unknown files are kept until an operator confirms their deletion.",
            "The restore is not confirmed" =>
                "Check that the right backup was restored, then run `cluster-cli recover --confirm`.";
        BucketPartInUse = "bucket_part_in_use": "Members still need the part of the bucket that a former member wrote.",
            "A former member's blobs are being copied" => "Keep its part of the bucket.";
        BucketPartUnused = "bucket_part_unused": "The part of the bucket that a former member wrote can be deleted.",
            "A part of the bucket is unused" =>
                "Take a new backup, then delete the directories that the warning names.";
        WatermarkStale = "watermark_stale": "The blob store's `WATERMARK` cannot be updated.",
            "The watermark cannot be updated" =>
                "Let the node write WATERMARK, and expire its old versions in a bucket.";
        BackupIncomplete = "backup_incomplete": "The first copy of the blobs into the node's backups has failed.",
            "The backup lacks blobs" => "Check the free space and permissions of the backup destination.";
        BackupNotPruned = "backup_not_pruned": "Expired backups, or the blobs that only they need, were not deleted.",
            "Old backups are kept" => "Allow deletions at the destination, or move away the file that cannot be read.";
        PausedAfterRestore = "paused_after_restore": "A restore or recovery paused a mirror or an import.",
            "A restore paused a mirror or an import" =>
                "Check that the other registry has nothing newer, then resume it.";
        SettingsNotApplied = "settings_not_applied": "The node failed to apply `bootstrap.settings_file`.",
            "The settings file is not applied" => "Correct the file. The node retries by itself.";
        RestoreDrill = "restore_drill": "The cluster is a copy for a drill, and contacts nothing outside.",
            "This cluster is a restore drill" => "Delete its data directory after the drill.";
        PolicyWeaker = "policy_weaker": "A policy protects less than its parent.",
            "A policy is weaker than its parent" =>
                "Unless that is intended, run `cluster-cli policy set PREFIX --inherit SETTING`.";
        ResidencyPending = "residency_pending": "Blobs of a strict placement are still stored outside it.",
            "Blobs are still outside a strict placement" => "Keep all regions running until the blobs have moved.";
        FencedNodeRunning = "fenced_node_running": "A node from before a recovery is running again.",
            "An outdated node is running" => "Stop that node and reset it.";
        WebhookFailing = "webhook_failing": "Deliveries to a webhook's receiver fail.",
            "Webhook deliveries have failed" =>
                "Repair the receiver, then redeliver any dead letters. `cluster-cli webhook list` shows the backlog.";
        WebhookDeadLetters = "webhook_dead_letters": "A webhook has dead-lettered events.",
            "Webhook deliveries have failed" =>
                "Repair the receiver, then redeliver any dead letters. `cluster-cli webhook list` shows the backlog.";
        WebhookMissedEvents = "webhook_missed_events": "Events expired before a webhook delivered them.",
            "A webhook missed events" => "Resynchronize the receiver with the registry.";
        WebhookStalled = "webhook_stalled": "The region that a webhook is bound to is unreachable.",
            "A webhook is stalled" => "Start its region, or bind the webhook to another one.";
        UpstreamFailing = "upstream_failing": "The node's last request to an upstream failed, within ten minutes.",
            "An upstream is failing" =>
                "Cached images are still served. Check the address and the login with `cluster-cli upstream status`.";
        UpstreamRateLimited = "upstream_rate_limited": "An upstream answered the node's last request with 429.",
            "An upstream's rate limit is used up" => "Wait, or give the upstream an account with a higher limit.";
        ImportFailing = "import_failing": "An import's last attempt failed as a whole.",
            "An import is failing" => "Repair the source, or correct the import's connection.";
        SourceWentBackwards = "source_went_backwards": "An import's source went backwards, so it only adds new tags.",
            "An import's source has gone backwards" =>
                "`cluster-cli import status NAME` lists what the source has lost. Push that to it before you resume.";
        ImportIncomplete = "import_incomplete": "An unfinished import could not copy some images.",
            "Some images were not imported" =>
                "`cluster-cli import status NAME` lists them. Repair or exclude them, then run another pass.";
        ScanQueueStalled = "scan_queue_stalled": "An image has waited more than an hour for its vulnerability scan.",
            "Scans are waiting" => "Run `cluster-cli scan status` for the reason.";
        ScanDatabaseStale = "scan_database_stale": "The advisory database is older than its maximum age.",
            "The advisory database is stale" => "Push or import a newer one, or check the upstream that it comes from.";
        ScanDatabaseRejected = "scan_database_rejected": "The newest advisory database was not activated.",
            "An advisory database was rejected" => "Push or import an intact one that is newer than the one in use.";
        PullRefusalScheduled = "pull_refusal_scheduled": "A pull gate will refuse an image that it still serves.",
            "Pulls will be refused" =>
                "Run `cluster-cli scan status` to list the images. Replace them, or accept their findings.";
        ReporterSilent = "reporter_silent": "A reporter of deployed images has sent no report for a day.",
            "A cluster does not report its images" =>
                "Check its CronJob. If the cluster is gone, run `cluster-cli deployed remove NAME`.";
        ReportIncomplete = "report_incomplete": "A reporter of deployed images cannot see or protect all that runs.",
            "A report of deployed images is incomplete" =>
                "Restore the account's permission `report`, or let the reporter's ClusterRole list the named kinds.";
        MirrorFailing = "mirror_failing": "Pushes to a mirror's target fail.",
            "A mirror is failing" => "Repair the target, or correct the mirror's connection.";
        MirrorLagging = "mirror_lagging": "A mirror that is not paused is more than five minutes behind.",
            "A mirror is behind" => "Check that its region is up, and the bandwidth to its target.";
        MirrorIncomplete = "mirror_incomplete": "A mirror could not push some images.",
            "Some images were not mirrored" =>
                "`cluster-cli mirror status NAME` lists them. Fix the causes, then run a full sync.";
    }
    Cluster {
        WritesUnavailable = "writes_unavailable":
            "Problem: writes are unavailable, and the node sent no code for the cause",
            "No quorum" =>
                "Restore the nodes or the network. If their addresses have changed, set `peer.via`. If most regions \
                 are lost for good, see `cluster-cli recover --help`.";
        RegionWithoutNode = "region_without_node": "Problem: a region has no node",
            "No node has joined" => "Join a node to the region: see `cluster-cli join --help`.";
        RegionWithoutVoter = "region_without_voter": "Problem: a ready region has no Raft voter",
            "Not a voter yet" => "Wait for it before you stop another region.";
        MemberWithoutNode = "member_without_node": "Problem: a member of a region with named members has no node",
            "No node has joined" => "Join a node to the region: see `cluster-cli join --help`.";
        MemberWithoutVote = "member_without_vote":
            "Problem: a ready member is due to become a Raft voter, but is not yet",
            "Not a voter yet" => "Wait for it before you stop another node.";
        NodeUnreachable = "node_unreachable": "Problem: a node did not respond",
            "Unreachable" =>
                "Start the node, or check the network with `cluster-cli doctor`. The region catches up automatically.";
        SiblingUnreachable = "sibling_unreachable":
            "Problem: a member cannot connect to a running member of its region",
            "A peer port is unreachable" => "Check the network and firewalls with `cluster-cli doctor`.";
        LinkBroken = "link_broken": "Problem: two nodes are running, but one cannot connect to the other",
            "A link is broken" => "Check the route and the firewalls with `cluster-cli doctor`.";
        NoReadyNode = "no_ready_node": "Problem: every member that could serve clients is cordoned",
            "No node is ready" => "Uncordon a region.";
        ClockSkew = "clock_skew": "Problem: a node's clock differs from the others by at least 30 seconds",
            "A clock is wrong" => "Synchronize the machine with NTP.";
        BlobsLost = "blobs_lost": "Problem: images need blobs that have no replica in any active region",
            "Blobs are lost" =>
                "Rejoin each member that has no node. Then push the images again that `cluster-cli verify` lists.";
        StateHashMismatch = "state_hash_mismatch": "Problem: two nodes have different metadata at the same revision",
            "Metadata has diverged" =>
                "Compare the hashes in `cluster-cli status --verbose`, and replace the node that differs.";
        DelegationBroken = "delegation_broken":
            "Problem: the parent zone delegates the registry's name to wrong servers, to only one region, \
             or not at all",
            "The parent zone's records differ" => "Run `cluster-cli dns check` to list every difference.";
        NameServerUnreachable = "name_server_unreachable": "Problem: a running member's name server does not answer",
            "A name server does not answer" => "Confirm the repair with `cluster-cli doctor`.";
        RegistryUnreachable = "registry_unreachable":
            "Problem: a running member's registry does not answer at its address",
            "Clients cannot connect" => "Confirm the repair with `cluster-cli doctor`.";
        PrivateAddress = "private_address": "Problem: a member of a public cluster has only a private address",
            "The address is private" => "Confirm the repair with `cluster-cli dns show`.";
        DelegationIncomplete = "delegation_incomplete":
            "Warning: the parent zone's records differ from `dns delegation`",
            "The parent zone's records differ" => "Run `cluster-cli dns check` to list every difference.";
        UnderReplicated = "under_replicated": "Warning: replication lags, and some blobs exist in only one region",
            "Some blobs have only one replica" =>
                "Keep this region running. Start or resume the regions that have a backlog.";
        QuorumContactLost = "quorum_contact_lost":
            "Warning: a node has no contact with a quorum, so its permissions may be out of date",
            "Permissions may be out of date" => "Restore contact with a majority of the regions.";
        SharedBucket = "shared_bucket": "Warning: several regions share a bucket and count as one replica",
            "Regions share a bucket" =>
                "To survive the loss of the bucket, keep a replica in a region with other storage.";
        MixedRaftProfiles = "mixed_raft_profiles": "Warning: `raft.profile` differs between nodes",
            "Raft profiles differ" => "Change `raft.profile`, and restart one node at a time.";
        InsecurePeers = "insecure_peers": "Warning: a node runs without mTLS",
            "The peer port is not authenticated" =>
                "Keep the peer port on a trusted network. Do not set `peer.insecure` in production.";
        TwoRegions = "two_regions": "Warning: the cluster has two regions, so losing one of them can stop writes",
            "Writes need both regions" =>
                "Add a third region. A witness is enough, and stores blobs only while a region is down.";
        NoBackup = "no_backup": "Warning: the cluster has images, and no member takes backups",
            "There is no backup" => "On a member's machine, repeat `cluster-cli init` or `join` with `--backup`.";
        BackupOverdue = "backup_overdue": "Warning: no member has a complete backup from the last two intervals",
            "There is no recent backup" => "`cluster-cli status` shows what is left to copy, and any failure.";
        BackupLeavesOutBlobs = "backup_leaves_out_blobs":
            "Warning: strict residency keeps the blobs of a prefix out of all backups",
            "A prefix has no backup" => "Set up backups on a member inside its placement.";
        CheckingImages = "checking_images": "Warning: the search for images that cannot be pulled has not finished",
            "Checking images" => "No action is needed. Images may be added to the problems until it ends.";
    }
    Unlisted {
        Unclassified = "unclassified": "Stands for a code of a later release.",
            "Needs attention" => "Run `cluster-cli doctor`, and read the node's log.";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTRODUCTION: &str = "\
# Status codes

<!-- Generated from node/crates/management/health/src/codes.rs by its test, with LONGSHORE_TEST_BLESS=1. -->

Each problem in a node's status has a `code` and a `message`. Match on the code in scripts and alerts: codes are stable,
and messages may change. A new release may add codes.

| Source | Field | Contents |
| --- | --- | --- |
| `GET /readyz` | `problems` | All problems except warnings, `backup_failing`, `certificate_invalid`, `restore_failing`, `secret_lost` and `split_brain` |
| Admin API, `NodeStatus` | `problems`, `warnings` | The problems and warnings that one node reports |
| Admin API, `ClusterStatus` | `write_problem` | Why the cluster refuses writes |

See [Troubleshooting](../operating/troubleshooting.md) for remedies.
";

    const HEADINGS: [(Section, &str); 4] = [
        (Section::NotReady, "Not ready for pulls or pushes"),
        (Section::NotReadyForPushes, "Not ready for pushes"),
        (Section::Degraded, "Degraded, but ready"),
        (Section::Warning, "Warnings"),
    ];

    #[test]
    fn every_code_is_found_by_its_name() {
        for definition in DEFINITIONS {
            assert_eq!(ProblemCode::from_name(definition.name), definition.code);
        }
        assert_eq!(ProblemCode::from_name("from_a_later_release"), ProblemCode::Unclassified);
    }

    #[test]
    fn reference_page_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../docs/reference/status-codes.md");
        let mut page = INTRODUCTION.to_owned();
        for (section, heading) in HEADINGS {
            page += &format!("\n## {heading}\n\n| Code | Meaning |\n| --- | --- |\n");
            for Definition { name, meaning, .. } in DEFINITIONS.iter().filter(|known| known.section == section) {
                page += &format!("| `{name}` | {meaning} |\n");
            }
        }
        if test_support::golden::should_rewrite("LONGSHORE_TEST_BLESS") {
            std::fs::write(path, &page).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert_eq!(written, page, "run this test with LONGSHORE_TEST_BLESS=1 to regenerate the page");
    }
}
