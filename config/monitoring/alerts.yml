# Prometheus alert rules for Longshore. See docs/operating/monitoring.md.
#
# Each `job` is one cluster. The target labels `region` and `member` are optional.
# Replace https://example.com/longshore in the runbook links with the address of your copy of the repository.
groups:
  - name: longshore-availability
    rules:
      # The second line recognizes a node under any job name, for a day after its last scrape.
      - alert: LongshoreNodeDown
        expr: |
          up{job=~".*longshore.*"} == 0
          or (up == 0 and last_over_time(longshore_ready[1d]))
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape {{ or $labels.member $labels.region $labels.instance }}
          description: Start the node, or check that metrics.listen is reachable.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenodedown

      - alert: LongshoreMetricsAbsent
        expr: absent(longshore_ready)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No Longshore node reports metrics
          description: Every node is down, or Prometheus has no working target. Check its Targets page.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoremetricsabsent

      - alert: LongshorePeerUnreachable
        expr: count by (job, peer, peer_member) (longshore_peer_reachable == 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Other {{ if $labels.peer_member }}nodes{{ else }}regions{{ end }} cannot reach {{ or $labels.peer_member $labels.peer }}
          description: Run `cluster-cli doctor` to find the link that fails.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepeerunreachable

      # A node does not report on itself, so the second part excludes regions that still have a scraped node.
      # Beside a target label `region`, the label of the metric becomes `exported_region`.
      - alert: LongshoreRegionUnreachable
        expr: |
          max by (job, peer) (longshore_peer_reachable{peer_member!=""}) == 0
          unless on (job, peer) label_replace(
            label_replace(longshore_member_info, "peer", "$1", "region", "(.+)"), "peer", "$1", "exported_region", "(.+)"
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No member of region {{ $labels.peer }} responds
          description: Its clients must use another region. Start its nodes, or repair its network.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreregionunreachable

      - alert: LongshoreReadLeaseUnstable
        expr: max by (job, peer, peer_member) (max_over_time(longshore_read_lease_state{state=~"suspended|lagging"}[5m]))
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.peer_member }}Member {{ . }}{{ else }}Region {{ $labels.peer }}{{ end }} keeps losing its read lease"
          description: Run `cluster-cli lease list`. Repair the {{ if $labels.peer_member }}member{{ else }}region{{ end }}'s link or disk, or exclude it.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereadleaseunstable

      - alert: LongshoreQuorumLost
        expr: longshore_quorum_heard == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} has no quorum"
          description: It refuses pushes and serves stale pulls. Restore the nodes or the network.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorequorumlost

      - alert: LongshoreNotReady
        expr: |
          longshore_ready == 0
          unless ignoring (code) longshore_problem{code=~"region_cordoned|region_backfilling|region_leaving"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} is not ready for pulls"
          description: Load balancers send it no clients. Its /readyz gives the reason.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenotready

      # The other causes of `longshore_ready_for_push == 0` have alerts of their own.
      - alert: LongshoreNoProgress
        expr: max without (code) (longshore_problem{code=~"log_stalled|leader_unreachable"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} hears the leader, but cannot take pushes"
          description: Run `cluster-cli doctor`, which checks its links and their MTU.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenoprogress

      - alert: LongshoreFrequentElections
        expr: changes(longshore_term[15m]) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} sees frequent leader elections"
          description: Each election delays writes. Check the links, the disks and raft.profile.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorefrequentelections

      - alert: LongshoreStateDiverged
        expr: longshore_diverged == 1 or longshore_undecided == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The metadata of {{ or $labels.member $labels.region $labels.instance }} differs from that of other {{ if $labels.member }}nodes{{ else }}regions{{ end }}
          description: Keep the logs of all nodes, and follow the runbook before you change anything.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorestatediverged

      - alert: LongshoreSplitBrain
        expr: max by (job) (longshore_split_brain_nodes) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A former node serves as a separate registry
          description: Run `cluster-cli status`, which names the node and the repair.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoresplitbrain

  - name: longshore-requests
    rules:
      - alert: LongshoreHighErrorRate
        expr: |
          sum without (method, route, code) (rate(longshore_http_requests_total{route!="operators", code=~"5.."}[5m]))
          / sum without (method, route, code) (rate(longshore_http_requests_total{route!="operators"}[5m]))
          > 0.05
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} fails more than 5% of its requests"
          description: Run `cluster-cli status`, and cordon the {{ if $labels.member }}member{{ else }}region{{ end }} if the others are healthy.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorehigherrorrate

      - alert: LongshoreRequestsThrottled
        expr: rate(longshore_http_too_many_requests_total{cause!="replication"}[5m]) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} rejects requests at its limit for {{ $labels.cause }}"
          description: Clients get 429. Find the client that causes the load, or raise the limit.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorerequeststhrottled

      - alert: LongshoreSlowWrites
        expr: histogram_quantile(0.9, rate(longshore_commit_seconds_bucket[5m])) > 2
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Metadata writes in {{ or $labels.member $labels.region $labels.instance }} take more than 2 s
          description: Check the round-trip times between regions, and the metadata disks.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreslowwrites

      - alert: LongshoreFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.7 and longshore_ready
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} uses more than 70% of its file descriptors"
          description: It will soon refuse connections. Raise its open-file limit.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorefiledescriptorslow

  - name: longshore-replication
    rules:
      - alert: LongshoreReplicationStalled
        expr: |
          longshore_backlog_blobs > 0 and rate(longshore_requested_bytes_total[5m]) == 0
          unless longshore_replication_paused == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} has a backlog and fetches nothing"
          description: Check its storage, and that it can reach the regions that have the blobs.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereplicationstalled

      - alert: LongshoreReplicationLagging
        expr: |
          longshore_backlog_age_seconds > 60
          unless longshore_replication_paused == 1
          unless ignoring (code) longshore_problem{code="region_backfilling"}
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Replication to {{ or $labels.member $labels.region $labels.instance }} does not keep up
          description: Pulls of new images are slower there. Check replication.bandwidth and the link.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereplicationlagging

      # A busy region always has a few new blobs, so this also requires a region that is behind or unreachable.
      - alert: LongshoreBlobsUnderReplicated
        expr: |
          longshore_alone_blobs > 0
          and on (job) (longshore_backlog_age_seconds > 60 or longshore_peer_reachable == 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} has the only replica of some blobs"
          description: They would be lost with its storage. Find out why the other regions do not fetch them.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreblobsunderreplicated

      - alert: LongshoreBlobsLost
        expr: longshore_lost_blobs > 0 or longshore_damaged_last_copies > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} reports blobs that have no intact replica"
          description: Some images cannot be pulled. Run `cluster-cli status`, which names them and the repair.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreblobslost

      - alert: LongshoreImagesUnavailable
        expr: max by (job) (longshore_unavailable_images) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Tagged images cannot be pulled
          description: Run `cluster-cli status`, which names the images and the repair.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreimagesunavailable

      - alert: LongshorePushesBlocked
        expr: max by (job) (longshore_blocked_prefixes) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Some prefixes cannot take pushes
          description: Run `cluster-cli status`, which names the prefixes and the repair.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepushesblocked

      - alert: LongshoreSecretLost
        expr: max by (job) (longshore_lost_secrets) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A restore lost secrets or keys
          description: Run `cluster-cli status`, which names each secret and the repair.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoresecretlost

  - name: longshore-storage
    rules:
      - alert: LongshoreDiskAlmostFull
        expr: |
          (
            longshore_blob_disk_free_bytes - longshore_blob_disk_reserve_bytes
            + sum without (kind) (longshore_blob_disk_leftover_bytes)
          ) / longshore_blob_disk_bytes < 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Less than 10% of the blob disk of {{ or $labels.member $labels.region $labels.instance }} is available
          description: Uploads and replication will stop. Grow the disk, or delete images.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorediskalmostfull

      - alert: LongshoreStorageUnavailable
        expr: |
          longshore_problem{code=~"storage_full|disk_.*|raft_stopped|state_corrupt|store_not_registered|bucket_.*"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} refuses pushes because of its storage ({{ $labels.code }})"
          description: Run `cluster-cli status` for the details.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorestorageunavailable

      - alert: LongshoreCorruptionFound
        expr: |
          increase(longshore_damaged_copies_total[1h]) > 0 or increase(longshore_log_damaged_entries_total[1h]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} found missing or corrupt data"
          description: The node repairs it from other regions. Check the health of its disks.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecorruptionfound

      - alert: LongshoreRepairPaused
        expr: longshore_confirm_loss == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.member $labels.region $labels.instance }} paused repair because many replicas failed"
          description: Check that the blob disk is mounted before you run `cluster-cli sync --confirm-loss --node HOST:PORT`.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorerepairpaused

  - name: longshore-administration
    rules:
      - alert: LongshoreCertificateExpiring
        expr: |
          (longshore_certificate_chain_not_after_seconds or longshore_certificate_not_after_seconds) - time() > 0 < 14 * 86400
          unless longshore_certificate_renewal_on_schedule == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The TLS certificate of {{ or $labels.member $labels.region $labels.instance }} expires within 14 days
          description: Replace it, or run `cluster-cli cert show` to see why renewal fails.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecertificateexpiring

      - alert: LongshoreCertificateExpired
        expr: (longshore_certificate_chain_not_after_seconds or longshore_certificate_not_after_seconds) <= time()
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The TLS certificate of {{ or $labels.member $labels.region $labels.instance }} has expired or is missing
          description: Clients cannot connect. Install a valid certificate.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecertificateexpired

      - alert: LongshoreRobotExpiring
        expr: min by (job, robot) (longshore_robot_expiry_timestamp_seconds) - time() > -86400 < 7 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Robot {{ $labels.robot }} expires within 7 days, or has just expired
          description: Renew it with `cluster-cli robot renew`, or remove it.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorerobotexpiring

      - alert: LongshoreQuotaAlmostFull
        expr: max by (job, prefix, resource) (longshore_quota_used / (longshore_quota_limit > 0)) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Prefix {{ $labels.prefix }} uses more than 90% of its quota of {{ $labels.resource }}
          description: Pushes beyond the quota get 403. Delete images, or raise the quota.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorequotaalmostfull

      - alert: LongshoreBackupOverdue
        expr: |
          time() - max by (job) (longshore_backup_last_success_timestamp_seconds)
          > 2 * min by (job) (longshore_backup_interval_seconds > 0)
          unless (
            max by (job) (longshore_backup_last_success_timestamp_seconds) == 0
            and sum by (job) (increase(longshore_backup_sent_bytes_total[1h])) > 0
          )
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: There is no complete backup from the last two intervals
          description: Run `cluster-cli status` to see what is left to copy, and any failure.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorebackupoverdue

      - alert: LongshoreBackupFailing
        expr: |
          increase(longshore_backup_failures_total[1h]) > 0
          unless changes(longshore_backup_last_success_timestamp_seconds[1h]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Scheduled backups fail on {{ or $labels.member $labels.region $labels.instance }}
          description: Its log gives the reason. Check the space and permissions of the destination.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorebackupfailing

      - alert: LongshoreWebhookFailing
        expr: |
          max by (job, webhook) (rate(longshore_webhook_failed_attempts_total[10m])) > 0
          unless max by (job, webhook) (rate(longshore_webhook_delivered_events_total[10m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Every delivery of webhook {{ $labels.webhook }} fails
          description: "`cluster-cli webhook history` shows the errors."
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorewebhookfailing

      - alert: LongshoreWebhookEventsUndelivered
        expr: max by (job, webhook) (longshore_webhook_parked_events + longshore_webhook_gaps) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Webhook {{ $labels.webhook }} has dead-lettered or expired events
          description: Use `cluster-cli webhook redeliver` or `cluster-cli webhook discard`.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorewebhookeventsundelivered

  - name: longshore-other-registries
    rules:
      - alert: LongshoreUpstreamFailing
        expr: max by (job, upstream) (longshore_upstream_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Requests to upstream {{ $labels.upstream }} fail or are rate limited
          description: Only cached images can be pulled. Run `cluster-cli upstream status`.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreupstreamfailing

      - alert: LongshoreImportFailing
        expr: max by (job, import) (longshore_import_failing + longshore_import_failed_images) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Import {{ $labels.import }} fails or has failed images
          description: Run `cluster-cli import status NAME` for the reasons.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreimportfailing

      - alert: LongshoreMirrorFailing
        expr: max by (job, mirror) (longshore_mirror_failing + longshore_mirror_failed_images) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Mirror {{ $labels.mirror }} fails or has failed images
          description: Run `cluster-cli mirror status NAME` for the reasons.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoremirrorfailing

      - alert: LongshoreMirrorLagging
        expr: min by (job, mirror) (longshore_mirror_lag_seconds unless longshore_mirror_paused == 1) > 10
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Mirror {{ $labels.mirror }} does not keep up with pushes
          description: The target lacks recent images. Run `cluster-cli mirror status NAME`.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoremirrorlagging

      - alert: LongshoreSiteLagging
        expr: min by (job, account, site) (longshore_site_lag_seconds{state!="paused"}) > 10
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Site {{ $labels.site }} of {{ $labels.account }} has not caught up for an hour
          description: The site lacks recent images. Run `cluster-cli site list --behind`.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoresitelagging

      - alert: LongshoreScanQueueStalled
        expr: min by (job) (longshore_scan_queue_age_seconds) > 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: An image has waited more than an hour for its scan
          description: Gates may refuse new images. Run `cluster-cli scan status` for the reason.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorescanqueuestalled

      - alert: LongshorePullRefusalScheduled
        expr: min by (job) (longshore_gate_grace_remaining_seconds) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A pull gate will refuse an image in {{ $value | humanizeDuration }}
          description: The image is still served. Run `cluster-cli scan status` for all such images and the reasons.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepullrefusalscheduled

      - alert: LongshoreScanDatabaseStale
        expr: min by (job) (longshore_scan_database_stale) == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The advisory database is older than its maximum age
          description: New vulnerabilities go unnoticed. Run `cluster-cli scan database show`.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorescandatabasestale

      - alert: LongshoreScanDatabaseRejected
        expr: min by (job) (longshore_scan_database_rejected) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The newest advisory database was rejected
          description: Scans use the previous one, if any. Run `cluster-cli scan database show` for the reason.
          runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorescandatabaserejected
