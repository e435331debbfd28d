//! A title and a next step for each status code. Backticks enclose commands and configuration keys.

use crate::cluster::member_options;
use crate::problems::Problem;

/// For a code that this release does not know.
pub const FALLBACK: (&str, &str) = ("Needs attention", "Run `cluster-cli doctor`, and read the node's log.");

/// The title and the next step.
pub fn remedy(code: &str) -> (&'static str, &'static str) {
    membership_remedy(code)
        .or_else(|| service_remedy(code))
        .or_else(|| readiness_remedy(code))
        .or_else(|| remote_remedy(code))
        .or_else(|| safety_remedy(code))
        .or_else(|| scan_remedy(code))
        .unwrap_or(FALLBACK)
}

/// Like [`remedy`], but the next step for a problem of one member has commands that name it.
pub fn remedy_for(problem: &Problem) -> (&'static str, String) {
    let (title, general) = remedy(&problem.code);
    match (problem.code.as_str(), &problem.region, &problem.member) {
        ("two_regions", Some(_), _) => ("Writes need this region", general.to_owned()),
        (code, Some(region), Some(member)) => {
            (title, member_next_step(code, region, member).unwrap_or_else(|| general.to_owned()))
        }
        _ => (title, general.to_owned()),
    }
}

fn member_next_step(code: &str, region: &str, member: &str) -> Option<String> {
    let target = format!("{region} --member {member}");
    let join = format!("cluster-cli join ADDRESS {} --token TOKEN", member_options(region, member));
    Some(match code {
        "node_unreachable" => format!(
            "Start the node, or check the network with `cluster-cli doctor`. If it is lost for good, replace it with \
             `{join} --replace NODE`, or remove it with `cluster-cli leave {target}`."
        ),
        "member_without_node" => {
            format!("Run `{join}` on its machine, or remove the member with `cluster-cli leave {target}`.")
        }
        "region_cordoned" => format!("After its maintenance, run `cluster-cli uncordon {target}`."),
        "region_leaving" => format!("Keep the node running until `cluster-cli leave {target}` returns."),
        "region_backfilling" => {
            "No action is needed. The member becomes ready when it has fetched the existing blobs.".to_owned()
        }
        "no_quorum" => {
            "Restore the nodes or the network. If their addresses have changed, set `peer.via`. If most voters are \
             lost for good, see `cluster-cli recover --help`."
                .to_owned()
        }
        "quorum_contact_lost" => "Restore contact with a majority of the voting nodes.".to_owned(),
        "state_corrupt" => "Check the metadata disk. Restore a backup only if this is the only node.".to_owned(),
        _ => return None,
    })
}

fn membership_remedy(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "no_quorum" | "writes_unavailable" => (
            "No quorum",
            "Restore the nodes or the network. If their addresses have changed, set `peer.via`. If most regions are \
             lost for good, see `cluster-cli recover --help`.",
        ),
        "quorum_contact_lost" => ("Permissions may be out of date", "Restore contact with a majority of the regions."),
        "node_unreachable" => (
            "Unreachable",
            "Start the node, or check the network with `cluster-cli doctor`. The region catches up automatically.",
        ),
        "region_without_node" | "member_without_node" | "node_unjoined" => {
            ("No node has joined", "Join a node to the region: see `cluster-cli join --help`.")
        }
        "region_without_voter" => ("Not a voter yet", "Wait for it before you stop another region."),
        "member_without_vote" => ("Not a voter yet", "Wait for it before you stop another node."),
        "node_starting" | "store_not_registered" => ("Starting", "Wait. If this lasts, read the node's log."),
        "node_draining" => ("Shutting down", "Start the node again after it has stopped."),
        "node_removed" => ("The node was removed", "Stop the node, and use another region."),
        "region_joining" => ("Joining", "Wait. If its revision does not advance, run `cluster-cli doctor`."),
        "region_backfilling" => {
            ("Backfilling", "No action is needed. The region becomes ready when it has fetched the existing blobs.")
        }
        "region_cordoned" => ("Cordoned", "Uncordon the region after its maintenance."),
        "region_leaving" => ("Leaving", "Keep the node running until `cluster-cli leave` returns."),
        "state_diverged" | "no_state_majority" | "state_hash_mismatch" => (
            "Metadata has diverged",
            "Compare the hashes in `cluster-cli status --verbose`, and replace the node that differs.",
        ),
        "state_corrupt" => ("Metadata is corrupt", "Check the metadata disk. With a single region, restore a backup."),
        "state_outdated" => ("Metadata is outdated", "Keep the node's volumes, and follow the steps in its message."),
        "mixed_raft_profiles" => ("Raft profiles differ", "Change `raft.profile`, and restart one node at a time."),
        "insecure_peers" => (
            "The peer port is not authenticated",
            "Keep the peer port on a trusted network. Do not set `peer.insecure` in production.",
        ),
        "two_regions" => (
            "Writes need both regions",
            "Add a third region. A witness is enough, and stores blobs only while a region is down.",
        ),
        _ => return None,
    })
}

fn service_remedy(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "raft_stopped" => ("The metadata disk failed", "Free space or repair the disk, then restart the node."),
        "disk_fault" => ("A disk is failing or full", "Check the disk, or free space. The node resumes automatically."),
        "storage_full" => {
            ("Blob storage is full", "Grow the disk, or find images to delete with `cluster-cli usage --unused 90d`.")
        }
        "bucket_unreadable" | "bucket_unwritable" => {
            ("The bucket is failing", "Check the bucket and its credentials with `cluster-cli doctor`.")
        }
        "objects_unreadable" => {
            ("Objects cannot be read", "Restore archived objects, or check their encryption key and permissions.")
        }
        "repair_paused" => ("Repair is paused", "Check that the blob disk is mounted before you confirm the loss."),
        "no_intact_replica" | "blobs_lost" => (
            "Blobs are lost",
            "Rejoin each member that has no node. Then push the images again that `cluster-cli verify` lists.",
        ),
        "certificate_invalid" | "certificate_expiring" | "certificate_renewal_failing" => (
            "The TLS certificate needs renewal",
            "Replace the certificate files, or check a managed certificate with `cluster-cli cert show`.",
        ),
        "secret_lost" => ("A secret was not restored", "Replace the secret or key."),
        "backup_failing" => ("Backups are failing", "Check the free space and permissions of the backup destination."),
        "under_replicated" => (
            "Some blobs have only one replica",
            "Keep this region running. Start or resume the regions that have a backlog.",
        ),
        "single_replica" => ("A placement has only one replica", "Add a region to the placement in its policy."),
        "fenced_node_running" => ("An outdated node is running", "Stop that node and reset it."),
        "webhook_failing" | "webhook_dead_letters" => (
            "Webhook deliveries have failed",
            "Repair the receiver, then redeliver any dead letters. `cluster-cli webhook list` shows the backlog.",
        ),
        "webhook_missed_events" => ("A webhook missed events", "Resynchronize the receiver with the registry."),
        "webhook_stalled" => ("A webhook is stalled", "Start its region, or bind the webhook to another one."),
        "shared_bucket" => (
            "Regions share a bucket",
            "To survive the loss of the bucket, keep a replica in a region with other storage.",
        ),
        _ => return None,
    })
}

fn readiness_remedy(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "disk_unreadable" | "disk_unwritable" => {
            ("The blob disk is failing", "Check that it is mounted and writable. The node resumes automatically.")
        }
        "leader_unreachable" | "sibling_unreachable" => {
            ("A peer port is unreachable", "Check the network and firewalls with `cluster-cli doctor`.")
        }
        "link_broken" => ("A link is broken", "Check the route and the firewalls with `cluster-cli doctor`."),
        "log_stalled" => ("Metadata has stopped arriving", "Check the link to the leader with `cluster-cli doctor`."),
        "delegation_broken" | "delegation_incomplete" => {
            ("The parent zone's records differ", "Run `cluster-cli dns check` to list every difference.")
        }
        "name_server_unreachable" => ("A name server does not answer", "Confirm the repair with `cluster-cli doctor`."),
        "registry_unreachable" => ("Clients cannot connect", "Confirm the repair with `cluster-cli doctor`."),
        "private_address" => ("The address is private", "Confirm the repair with `cluster-cli dns show`."),
        "not_in_dns" => ("Missing from DNS", "Set `dns.addresses` on the node, and restart it."),
        "dns_routing_guess" => (
            "DNS routing is a guess",
            "Open TCP port 53 and keep `dns.round_trips` on, or map the resolvers with `cluster-cli dns map`.",
        ),
        "low_mtu" => ("A path drops large packets", "Lower the MTU, or clamp the TCP MSS on the tunnel."),
        "sibling_preferred" => ("Clients use another member", "Repair this node's other problems."),
        "no_ready_node" => ("No node is ready", "Uncordon a region."),
        "clock_skew" => ("A clock is wrong", "Synchronize the machine with NTP."),
        _ => return None,
    })
}

fn safety_remedy(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "images_unavailable" => (
            "Some images cannot be pulled",
            "Start the regions that store them, or push them again. `cluster-cli status --json` lists them.",
        ),
        "checking_images" => {
            ("Checking images", "No action is needed. Images may be added to the problems until it ends.")
        }
        "pushes_blocked" => {
            ("A prefix cannot take pushes", "Start the regions of its placement, or change its policy.")
        }
        "blob_does_not_fit" => (
            "A layer does not fit on the disk",
            "Enlarge the disk, delete images, or place the repository in other regions.",
        ),
        "deletion_deferred" => (
            "Replicas are kept for other regions",
            "Start or repair the regions that should store them. The deletion then continues.",
        ),
        "restore_unconfirmed" => (
            "The restore is not confirmed",
            "Check that the right backup was restored, then run `cluster-cli recover --confirm`.",
        ),
        "watermark_stale" => (
            "The watermark cannot be updated",
            "Let the node write WATERMARK, and expire its old versions in a bucket.",
        ),
        "bucket_part_in_use" => ("A former member's blobs are being copied", "Keep its part of the bucket."),
        "bucket_part_unused" => {
            ("A part of the bucket is unused", "Take a new backup, then delete the directories that the warning names.")
        }
        "paused_after_restore" => (
            "A restore paused a mirror or an import",
            "Check that the other registry has nothing newer, then resume it.",
        ),
        "scaled_below_members" => ("Fewer pods than members", "Raise `replicas` again, and remove the members first."),
        "settings_not_applied" => ("The settings file is not applied", "Correct the file. The node retries by itself."),
        "restore_drill" => ("This cluster is a restore drill", "Delete its data directory after the drill."),
        "uploads_fill_disk" => ("Idle uploads fill the disk", "Repair the client that abandons them, or set a quota."),
        "policy_weaker" => (
            "A policy is weaker than its parent",
            "Unless that is intended, run `cluster-cli policy set PREFIX --inherit SETTING`.",
        ),
        "residency_pending" => {
            ("Blobs are still outside a strict placement", "Keep all regions running until the blobs have moved.")
        }
        _ => return None,
    })
}

fn scan_remedy(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "scan_queue_stalled" => ("Scans are waiting", "Run `cluster-cli scan status` for the reason."),
        "pull_refusal_scheduled" => (
            "Pulls will be refused",
            "Run `cluster-cli scan status` to list the images. Replace them, or accept their findings.",
        ),
        "reporter_silent" => (
            "A cluster does not report its images",
            "Check its CronJob. If the cluster is gone, run `cluster-cli deployed remove NAME`.",
        ),
        "scan_database_stale" => {
            ("The advisory database is stale", "Push or import a newer one, or check the upstream that it comes from.")
        }
        "scan_database_rejected" => {
            ("An advisory database was rejected", "Push or import an intact one that is newer than the one in use.")
        }
        _ => return None,
    })
}

fn remote_remedy(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "upstream_failing" => (
            "An upstream is failing",
            "Cached images are still served. Check the address and the login with `cluster-cli upstream status`.",
        ),
        "upstream_rate_limited" => {
            ("An upstream's rate limit is used up", "Wait, or give the upstream an account with a higher limit.")
        }
        "import_failing" => ("An import is failing", "Repair the source, or correct the import's connection."),
        "source_went_backwards" => (
            "An import's source has gone backwards",
            "`cluster-cli import status NAME` lists what the source has lost. Push that to it before you resume.",
        ),
        "import_incomplete" => (
            "Some images were not imported",
            "`cluster-cli import status NAME` lists them. Repair or exclude them, then run another pass.",
        ),
        "mirror_failing" => ("A mirror is failing", "Repair the target, or correct the mirror's connection."),
        "mirror_lagging" => ("A mirror is behind", "Check that its region is up, and the bandwidth to its target."),
        "mirror_incomplete" => (
            "Some images were not mirrored",
            "`cluster-cli mirror status NAME` lists them. Fix the causes, then run a full sync.",
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{received, response, stop};
    use crate::problems::health_problems;

    #[test]
    fn remedy_for_a_member_never_removes_its_region() {
        let mut response = response("paris: paris* paris-2*; oslo: oslo*");
        stop(&mut response, "paris");
        stop(&mut response, "oslo");
        let problems = health_problems(&received(response));
        assert!(remedy_for(&problems[0]).1.ends_with("`cluster-cli leave paris --member paris`."));
        assert_eq!(remedy_for(&problems[1]).1, remedy("node_unreachable").1);
    }

    #[test]
    fn corrupt_sibling_of_a_single_region_needs_no_restore() {
        let region = Some("paris".to_owned());
        let member = Some("paris-2".to_owned());
        let problem = Problem { code: "state_corrupt".to_owned(), region, member, message: String::new() };
        assert!(remedy_for(&problem).1.ends_with("only if this is the only node."));
    }
}
