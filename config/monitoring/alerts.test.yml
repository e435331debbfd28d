# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: LongshoreNodeDown fires
    interval: 1m
    input_series:
      - series: up{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 9m
        alertname: LongshoreNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: Prometheus cannot scrape paris
              description: Start the node, or check that metrics.listen is reachable.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenodedown

  - name: LongshoreNodeDown names the member
    interval: 1m
    input_series:
      - series: up{job="longshore",region="paris",member="paris-1"}
        values: 0+0x90
      - series: up{job="longshore",region="paris",member="paris-2"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 9m
        alertname: LongshoreNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris, member: paris-1 }
            exp_annotations:
              summary: Prometheus cannot scrape paris-1
              description: Start the node, or check that metrics.listen is reachable.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenodedown

  - name: LongshoreNodeDown is silent (a short restart)
    interval: 1m
    input_series:
      - series: up{job="longshore",region="paris"}
        values: 1+0x7 0 0 1
    alert_rule_test:
      - eval_time: 9m
        alertname: LongshoreNodeDown
        exp_alerts: []

  - name: LongshoreNodeDown is silent (another service)
    interval: 1m
    input_series:
      - series: up{job="database"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 9m
        alertname: LongshoreNodeDown
        exp_alerts: []

  - name: LongshoreMetricsAbsent fires
    interval: 1m
    input_series:
      - series: longshore_ready{job="longshore",region="paris"}
        values: 1 stale
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreMetricsAbsent
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No Longshore node reports metrics
              description: Every node is down, or Prometheus has no working target. Check its Targets page.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoremetricsabsent

  - name: LongshoreMetricsAbsent is silent (one node reports)
    interval: 1m
    input_series:
      - series: longshore_ready{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreMetricsAbsent
        exp_alerts: []

  - name: LongshorePeerUnreachable fires
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshorePeerUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, peer: tokyo }
            exp_annotations:
              summary: Other regions cannot reach tokyo
              description: Run `cluster-cli doctor` to find the link that fails.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepeerunreachable

  - name: LongshorePeerUnreachable is silent (the peer responds)
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshorePeerUnreachable
        exp_alerts: []

  - name: LongshorePeerUnreachable names the member, and LongshoreRegionUnreachable is silent (a sibling responds)
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo",peer_member="tokyo-1"}
        values: 0+0x90
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo",peer_member="tokyo-2"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshorePeerUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, peer: tokyo, peer_member: tokyo-1 }
            exp_annotations:
              summary: Other nodes cannot reach tokyo-1
              description: Run `cluster-cli doctor` to find the link that fails.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepeerunreachable
      - eval_time: 10m
        alertname: LongshoreRegionUnreachable
        exp_alerts: []

  - name: LongshoreRegionUnreachable fires
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo",peer_member="tokyo-1"}
        values: 0+0x90
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo",peer_member="tokyo-2"}
        values: 0+0x90
      - series: longshore_member_info{job="longshore",region="paris",exported_region="paris",member="paris"}
        values: 1+0x90
      - series: longshore_member_info{job="other",region="tokyo",member="tokyo-1"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreRegionUnreachable
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, peer: tokyo }
            exp_annotations:
              summary: No member of region tokyo responds
              description: Its clients must use another region. Start its nodes, or repair its network.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreregionunreachable

  - name: LongshoreRegionUnreachable is silent (the last member of a region runs)
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",region="eu",member="paris-1",peer="paris",peer_member="paris-2"}
        values: 0+0x90
      - series: longshore_peer_reachable{job="longshore",region="eu",member="paris-1",peer="paris",peer_member="paris-3"}
        values: 0+0x90
      - series: longshore_member_info{job="longshore",region="eu",member="paris-1",exported_region="paris",exported_member="paris-1"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreRegionUnreachable
        exp_alerts: []

  - name: LongshoreRegionUnreachable is silent (the same, without target labels)
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",instance="a:5100",peer="paris",peer_member="paris-2"}
        values: 0+0x90
      - series: longshore_member_info{job="longshore",instance="a:5100",region="paris",member="paris-1"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreRegionUnreachable
        exp_alerts: []

  - name: LongshoreRegionUnreachable is silent (a region that is one node)
    interval: 1m
    input_series:
      - series: longshore_peer_reachable{job="longshore",region="paris",peer="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreRegionUnreachable
        exp_alerts: []

  - name: LongshoreQuorumLost fires
    interval: 1m
    input_series:
      - series: longshore_quorum_heard{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 7m
        alertname: LongshoreQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: paris has no quorum
              description: It refuses pushes and serves stale pulls. Restore the nodes or the network.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorequorumlost

  - name: LongshoreQuorumLost is silent (an election)
    interval: 1m
    input_series:
      - series: longshore_quorum_heard{job="longshore",region="paris"}
        values: 1+0x6 0
    alert_rule_test:
      - eval_time: 7m
        alertname: LongshoreQuorumLost
        exp_alerts: []

  - name: LongshoreNotReady fires
    interval: 1m
    input_series:
      - series: longshore_ready{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_problem{job="longshore",region="paris",code="node_unjoined"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreNotReady
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris is not ready for pulls
              description: Load balancers send it no clients. Its /readyz gives the reason.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenotready

  - name: LongshoreNotReady is silent (a cordon)
    interval: 1m
    input_series:
      - series: longshore_ready{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_problem{job="longshore",region="paris",code="region_cordoned"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreNotReady
        exp_alerts: []

  - name: LongshoreNotReady is silent (a backfill)
    interval: 1m
    input_series:
      - series: longshore_ready{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_problem{job="longshore",region="paris",code="region_backfilling"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreNotReady
        exp_alerts: []

  - name: LongshoreNoProgress fires
    interval: 1m
    input_series:
      - series: longshore_problem{job="longshore",region="paris",code="log_stalled"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreNoProgress
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: paris hears the leader, but cannot take pushes
              description: Run `cluster-cli doctor`, which checks its links and their MTU.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorenoprogress

  - name: LongshoreNoProgress is silent (a backfill)
    interval: 1m
    input_series:
      - series: longshore_problem{job="longshore",region="paris",code="region_backfilling"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreNoProgress
        exp_alerts: []

  - name: LongshoreFrequentElections fires
    interval: 1m
    input_series:
      - series: longshore_term{job="longshore",region="paris"}
        values: 1+1x30
    alert_rule_test:
      - eval_time: 12m
        alertname: LongshoreFrequentElections
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris sees frequent leader elections
              description: Each election delays writes. Check the links, the disks and raft.profile.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorefrequentelections

  - name: LongshoreFrequentElections is silent (a rolling restart)
    interval: 1m
    input_series:
      - series: longshore_term{job="longshore",region="paris"}
        values: 1 2 3 4+0x30
    alert_rule_test:
      - eval_time: 12m
        alertname: LongshoreFrequentElections
        exp_alerts: []

  - name: LongshoreStateDiverged fires on longshore_diverged
    interval: 1m
    input_series:
      - series: longshore_diverged{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 6m
        alertname: LongshoreStateDiverged
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: The metadata of paris differs from that of other regions
              description: Keep the logs of all nodes, and follow the runbook before you change anything.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorestatediverged

  - name: LongshoreStateDiverged fires on longshore_undecided
    interval: 1m
    input_series:
      - series: longshore_undecided{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 6m
        alertname: LongshoreStateDiverged
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: The metadata of paris differs from that of other regions
              description: Keep the logs of all nodes, and follow the runbook before you change anything.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorestatediverged

  - name: LongshoreStateDiverged is silent (equal states)
    interval: 1m
    input_series:
      - series: longshore_diverged{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_undecided{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 6m
        alertname: LongshoreStateDiverged
        exp_alerts: []

  - name: LongshoreSplitBrain fires
    interval: 1m
    input_series:
      - series: longshore_split_brain_nodes{job="longshore",region="paris"}
        values: 1+0x90
      - series: longshore_split_brain_nodes{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreSplitBrain
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore }
            exp_annotations:
              summary: A former node serves as a separate registry
              description: Run `cluster-cli status`, which names the node and the repair.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoresplitbrain

  - name: LongshoreSplitBrain is silent (the node was stopped)
    interval: 1m
    input_series:
      - series: longshore_split_brain_nodes{job="longshore",region="paris"}
        values: 1+0x5 0+0x84
      - series: longshore_split_brain_nodes{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreSplitBrain
        exp_alerts: []

  - name: LongshoreHighErrorRate fires
    interval: 1m
    input_series:
      - series: longshore_http_requests_total{job="longshore",region="paris",route="blobs",code="503"}
        values: 0+6x30
      - series: longshore_http_requests_total{job="longshore",region="paris",route="blobs",code="200"}
        values: 0+94x30
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreHighErrorRate
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: paris fails more than 5% of its requests
              description: Run `cluster-cli status`, and cordon the region if the others are healthy.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorehigherrorrate

  - name: LongshoreHighErrorRate advises to cordon only the member
    interval: 1m
    input_series:
      - series: longshore_http_requests_total{job="longshore",region="paris",member="paris-1",route="blobs",code="503"}
        values: 0+6x30
      - series: longshore_http_requests_total{job="longshore",region="paris",member="paris-2",route="blobs",code="200"}
        values: 0+994x30
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreHighErrorRate
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris, member: paris-1 }
            exp_annotations:
              summary: paris-1 fails more than 5% of its requests
              description: Run `cluster-cli status`, and cordon the member if the others are healthy.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorehigherrorrate

  - name: LongshoreHighErrorRate is silent (few errors, 404s and failed probes)
    interval: 1m
    input_series:
      - series: longshore_http_requests_total{job="longshore",region="paris",route="blobs",code="503"}
        values: 0+4x30
      - series: longshore_http_requests_total{job="longshore",region="paris",route="blobs",code="404"}
        values: 0+96x30
      - series: longshore_http_requests_total{job="longshore",region="paris",route="operators",code="503"}
        values: 0+99x30
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreHighErrorRate
        exp_alerts: []

  - name: LongshoreRequestsThrottled fires
    interval: 1m
    input_series:
      - series: longshore_http_too_many_requests_total{job="longshore",region="paris",cause="uploads"}
        values: 0+12x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreRequestsThrottled
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris, cause: uploads }
            exp_annotations:
              summary: paris rejects requests at its limit for uploads
              description: Clients get 429. Find the client that causes the load, or raise the limit.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorerequeststhrottled

  - name: LongshoreRequestsThrottled is silent (pushes that wait for replication)
    interval: 1m
    input_series:
      - series: longshore_http_too_many_requests_total{job="longshore",region="paris",cause="replication"}
        values: 0+60x30
      - series: longshore_http_too_many_requests_total{job="longshore",region="paris",cause="uploads"}
        values: 0+1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreRequestsThrottled
        exp_alerts: []

  - name: LongshoreSlowWrites fires
    interval: 1m
    input_series:
      - series: longshore_commit_seconds_bucket{job="longshore",region="paris",le="1.024"}
        values: 0+80x30
      - series: longshore_commit_seconds_bucket{job="longshore",region="paris",le="2.048"}
        values: 0+80x30
      - series: longshore_commit_seconds_bucket{job="longshore",region="paris",le="+Inf"}
        values: 0+100x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreSlowWrites
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: Metadata writes in paris take more than 2 s
              description: Check the round-trip times between regions, and the metadata disks.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreslowwrites

  - name: LongshoreSlowWrites is silent (a few slow writes)
    interval: 1m
    input_series:
      - series: longshore_commit_seconds_bucket{job="longshore",region="paris",le="1.024"}
        values: 0+95x30
      - series: longshore_commit_seconds_bucket{job="longshore",region="paris",le="2.048"}
        values: 0+95x30
      - series: longshore_commit_seconds_bucket{job="longshore",region="paris",le="+Inf"}
        values: 0+100x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreSlowWrites
        exp_alerts: []

  - name: LongshoreFileDescriptorsLow fires
    interval: 1m
    input_series:
      - series: process_open_fds{job="longshore",region="paris"}
        values: 71+0x90
      - series: process_max_fds{job="longshore",region="paris"}
        values: 100+0x90
      - series: longshore_ready{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreFileDescriptorsLow
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris uses more than 70% of its file descriptors
              description: It will soon refuse connections. Raise its open-file limit.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorefiledescriptorslow

  - name: LongshoreFileDescriptorsLow is silent (another service)
    interval: 1m
    input_series:
      - series: process_open_fds{job="database"}
        values: 99+0x90
      - series: process_max_fds{job="database"}
        values: 100+0x90
      - series: process_open_fds{job="longshore",region="paris"}
        values: 69+0x90
      - series: process_max_fds{job="longshore",region="paris"}
        values: 100+0x90
      - series: longshore_ready{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 15m
        alertname: LongshoreFileDescriptorsLow
        exp_alerts: []

  - name: LongshoreReplicationStalled fires
    interval: 1m
    input_series:
      - series: longshore_backlog_blobs{job="longshore",region="paris"}
        values: 3+0x90
      - series: longshore_requested_bytes_total{job="longshore",region="paris"}
        values: 9+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreReplicationStalled
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris has a backlog and fetches nothing
              description: Check its storage, and that it can reach the regions that have the blobs.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereplicationstalled

  - name: LongshoreReplicationStalled is silent (progress)
    interval: 1m
    input_series:
      - series: longshore_backlog_blobs{job="longshore",region="paris"}
        values: 3+0x90
      - series: longshore_requested_bytes_total{job="longshore",region="paris"}
        values: 0+9x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreReplicationStalled
        exp_alerts: []

  - name: LongshoreReplicationStalled is silent (a pause)
    interval: 1m
    input_series:
      - series: longshore_backlog_blobs{job="longshore",region="paris"}
        values: 3+0x90
      - series: longshore_requested_bytes_total{job="longshore",region="paris"}
        values: 9+0x90
      - series: longshore_replication_paused{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreReplicationStalled
        exp_alerts: []

  - name: LongshoreReplicationLagging fires
    interval: 1m
    input_series:
      - series: longshore_backlog_age_seconds{job="longshore",region="paris"}
        values: 0+60x60
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreReplicationLagging
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: Replication to paris does not keep up
              description: Pulls of new images are slower there. Check replication.bandwidth and the link.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereplicationlagging

  - name: LongshoreReplicationLagging is silent (a short backlog)
    interval: 1m
    input_series:
      - series: longshore_backlog_age_seconds{job="longshore",region="paris"}
        values: 20+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreReplicationLagging
        exp_alerts: []

  - name: LongshoreReplicationLagging is silent (a pause)
    interval: 1m
    input_series:
      - series: longshore_backlog_age_seconds{job="longshore",region="paris"}
        values: 900+0x90
      - series: longshore_replication_paused{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreReplicationLagging
        exp_alerts: []

  - name: LongshoreReplicationLagging is silent (a backfill)
    interval: 1m
    input_series:
      - series: longshore_backlog_age_seconds{job="longshore",region="paris"}
        values: 900+0x90
      - series: longshore_problem{job="longshore",region="paris",code="region_backfilling"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreReplicationLagging
        exp_alerts: []

  - name: LongshoreBlobsUnderReplicated fires
    interval: 1m
    input_series:
      - series: longshore_alone_blobs{job="longshore",region="paris"}
        values: 2+0x90
      - series: longshore_backlog_age_seconds{job="longshore",region="tokyo"}
        values: 900+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreBlobsUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris has the only replica of some blobs
              description: They would be lost with its storage. Find out why the other regions do not fetch them.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreblobsunderreplicated

  - name: LongshoreBlobsUnderReplicated is silent (steady pushes)
    interval: 1m
    input_series:
      - series: longshore_alone_blobs{job="longshore",region="paris"}
        values: 2+0x90
      - series: longshore_backlog_age_seconds{job="longshore",region="paris"}
        values: 10+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreBlobsUnderReplicated
        exp_alerts: []

  - name: LongshoreBlobsLost fires on longshore_lost_blobs
    interval: 1m
    input_series:
      - series: longshore_lost_blobs{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreBlobsLost
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: paris reports blobs that have no intact replica
              description: Some images cannot be pulled. Run `cluster-cli status`, which names them and the repair.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreblobslost

  - name: LongshoreBlobsLost fires on longshore_damaged_last_copies
    interval: 1m
    input_series:
      - series: longshore_damaged_last_copies{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreBlobsLost
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: paris reports blobs that have no intact replica
              description: Some images cannot be pulled. Run `cluster-cli status`, which names them and the repair.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreblobslost

  - name: LongshoreBlobsLost is silent (no loss)
    interval: 1m
    input_series:
      - series: longshore_lost_blobs{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_damaged_last_copies{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreBlobsLost
        exp_alerts: []

  - name: LongshoreImagesUnavailable fires
    interval: 1m
    input_series:
      - series: longshore_unavailable_images{job="longshore",region="paris"}
        values: 2+0x90
      - series: longshore_unavailable_images{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreImagesUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore }
            exp_annotations:
              summary: Tagged images cannot be pulled
              description: Run `cluster-cli status`, which names the images and the repair.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreimagesunavailable

  - name: LongshoreImagesUnavailable is silent (a short fault)
    interval: 1m
    input_series:
      - series: longshore_unavailable_images{job="longshore",region="paris"}
        values: 0+0x7 2+0x3 0+0x80
      - series: longshore_unavailable_images{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreImagesUnavailable
        exp_alerts: []

  - name: LongshorePushesBlocked fires
    interval: 1m
    input_series:
      - series: longshore_blocked_prefixes{job="longshore",region="paris"}
        values: 2+0x90
      - series: longshore_blocked_prefixes{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshorePushesBlocked
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore }
            exp_annotations:
              summary: Some prefixes cannot take pushes
              description: Run `cluster-cli status`, which names the prefixes and the repair.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepushesblocked

  - name: LongshorePushesBlocked is silent (a short fault)
    interval: 1m
    input_series:
      - series: longshore_blocked_prefixes{job="longshore",region="paris"}
        values: 0+0x7 2+0x3 0+0x80
      - series: longshore_blocked_prefixes{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshorePushesBlocked
        exp_alerts: []

  - name: LongshoreSecretLost fires
    interval: 1m
    input_series:
      - series: longshore_lost_secrets{job="longshore",region="paris"}
        values: 2+0x90
      - series: longshore_lost_secrets{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreSecretLost
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore }
            exp_annotations:
              summary: A restore lost secrets or keys
              description: Run `cluster-cli status`, which names each secret and the repair.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoresecretlost

  - name: LongshoreSecretLost is silent (a short fault)
    interval: 1m
    input_series:
      - series: longshore_lost_secrets{job="longshore",region="paris"}
        values: 0+0x7 2+0x3 0+0x80
      - series: longshore_lost_secrets{job="longshore",region="tokyo"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreSecretLost
        exp_alerts: []

  - name: LongshoreDiskAlmostFull fires
    interval: 1m
    input_series:
      - series: longshore_blob_disk_bytes{job="longshore",region="paris"}
        values: 100+0x90
      - series: longshore_blob_disk_free_bytes{job="longshore",region="paris"}
        values: 14+0x90
      - series: longshore_blob_disk_reserve_bytes{job="longshore",region="paris"}
        values: 5+0x90
      - series: longshore_blob_disk_leftover_bytes{job="longshore",region="paris",kind="cache"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreDiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: Less than 10% of the blob disk of paris is available
              description: Uploads and replication will stop. Grow the disk, or delete images.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorediskalmostfull

  - name: LongshoreDiskAlmostFull is silent (a cache that can be reclaimed)
    interval: 1m
    input_series:
      - series: longshore_blob_disk_bytes{job="longshore",region="paris"}
        values: 100+0x90
      - series: longshore_blob_disk_free_bytes{job="longshore",region="paris"}
        values: 6+0x90
      - series: longshore_blob_disk_reserve_bytes{job="longshore",region="paris"}
        values: 5+0x90
      - series: longshore_blob_disk_leftover_bytes{job="longshore",region="paris",kind="cache"}
        values: 10+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreDiskAlmostFull
        exp_alerts: []

  - name: LongshoreStorageUnavailable fires
    interval: 1m
    input_series:
      - series: longshore_problem{job="longshore",region="paris",code="bucket_unwritable"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreStorageUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris, code: bucket_unwritable }
            exp_annotations:
              summary: paris refuses pushes because of its storage (bucket_unwritable)
              description: Run `cluster-cli status` for the details.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorestorageunavailable

  - name: LongshoreStorageUnavailable is silent (a cordon)
    interval: 1m
    input_series:
      - series: longshore_problem{job="longshore",region="paris",code="region_cordoned"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreStorageUnavailable
        exp_alerts: []

  - name: LongshoreCorruptionFound fires on longshore_damaged_copies_total
    interval: 1m
    input_series:
      - series: longshore_damaged_copies_total{job="longshore",region="paris"}
        values: 0 1+0x9
    alert_rule_test:
      - eval_time: 6m
        alertname: LongshoreCorruptionFound
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris found missing or corrupt data
              description: The node repairs it from other regions. Check the health of its disks.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecorruptionfound

  - name: LongshoreCorruptionFound fires on longshore_log_damaged_entries_total
    interval: 1m
    input_series:
      - series: longshore_log_damaged_entries_total{job="longshore",region="paris"}
        values: 0 1+0x9
    alert_rule_test:
      - eval_time: 6m
        alertname: LongshoreCorruptionFound
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: paris found missing or corrupt data
              description: The node repairs it from other regions. Check the health of its disks.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecorruptionfound

  - name: LongshoreCorruptionFound is silent (old damage)
    interval: 1m
    input_series:
      - series: longshore_damaged_copies_total{job="longshore",region="paris"}
        values: 4+0x90
    alert_rule_test:
      - eval_time: 6m
        alertname: LongshoreCorruptionFound
        exp_alerts: []

  - name: LongshoreRepairPaused fires
    interval: 1m
    input_series:
      - series: longshore_confirm_loss{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreRepairPaused
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: paris paused repair because many replicas failed
              description: Check that the blob disk is mounted before you run `cluster-cli sync --confirm-loss --node HOST:PORT`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorerepairpaused

  - name: LongshoreRepairPaused is silent (normal repair)
    interval: 1m
    input_series:
      - series: longshore_confirm_loss{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreRepairPaused
        exp_alerts: []

  - name: LongshoreCertificateExpiring fires on longshore_certificate_not_after_seconds
    interval: 1m
    input_series:
      - series: longshore_certificate_not_after_seconds{job="longshore",region="paris"}
        values: 1123200+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: The TLS certificate of paris expires within 14 days
              description: Replace it, or run `cluster-cli cert show` to see why renewal fails.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecertificateexpiring

  - name: LongshoreCertificateExpiring fires on longshore_certificate_chain_not_after_seconds
    interval: 1m
    input_series:
      - series: longshore_certificate_not_after_seconds{job="longshore",region="paris"}
        values: 7776000+0x90
      - series: longshore_certificate_chain_not_after_seconds{job="longshore",region="paris"}
        values: 86400+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: The TLS certificate of paris expires within 14 days
              description: Replace it, or run `cluster-cli cert show` to see why renewal fails.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecertificateexpiring

  - name: LongshoreCertificateExpiring is silent (15 days left)
    interval: 1m
    input_series:
      - series: longshore_certificate_not_after_seconds{job="longshore",region="paris"}
        values: 1296000+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreCertificateExpiring
        exp_alerts: []

  - name: LongshoreCertificateExpiring is silent (a short-lived ACME certificate)
    interval: 1m
    input_series:
      - series: longshore_certificate_not_after_seconds{job="longshore",region="paris"}
        values: 432000+0x90
      - series: longshore_certificate_renewal_on_schedule{job="longshore",region="paris"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreCertificateExpiring
        exp_alerts: []

  - name: LongshoreCertificateExpired fires
    interval: 1m
    input_series:
      - series: longshore_certificate_not_after_seconds{job="longshore",region="paris"}
        values: 60+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreCertificateExpired
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore, region: paris }
            exp_annotations:
              summary: The TLS certificate of paris has expired or is missing
              description: Clients cannot connect. Install a valid certificate.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorecertificateexpired

  - name: LongshoreCertificateExpired is silent (a day left)
    interval: 1m
    input_series:
      - series: longshore_certificate_not_after_seconds{job="longshore",region="paris"}
        values: 86400+0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: LongshoreCertificateExpired
        exp_alerts: []

  - name: LongshoreRobotExpiring fires
    interval: 1m
    input_series:
      - series: longshore_robot_expiry_timestamp_seconds{job="longshore",region="paris",robot="ci"}
        values: 518400+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreRobotExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, robot: ci }
            exp_annotations:
              summary: Robot ci expires within 7 days, or has just expired
              description: Renew it with `cluster-cli robot renew`, or remove it.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorerobotexpiring

  - name: LongshoreRobotExpiring is silent (8 days left)
    interval: 1m
    input_series:
      - series: longshore_robot_expiry_timestamp_seconds{job="longshore",region="paris",robot="ci"}
        values: 691200+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreRobotExpiring
        exp_alerts: []

  - name: LongshoreRobotExpiring is silent (an expiry two days ago)
    interval: 1m
    input_series:
      - series: longshore_robot_expiry_timestamp_seconds{job="longshore",region="paris",robot="ci"}
        values: -172800+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreRobotExpiring
        exp_alerts: []

  - name: LongshoreQuotaAlmostFull fires
    interval: 1m
    input_series:
      - series: longshore_quota_used{job="longshore",region="paris",prefix="team",resource="tags"}
        values: 91+0x90
      - series: longshore_quota_limit{job="longshore",region="paris",prefix="team",resource="tags"}
        values: 100+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreQuotaAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, prefix: team, resource: tags }
            exp_annotations:
              summary: Prefix team uses more than 90% of its quota of tags
              description: Pushes beyond the quota get 403. Delete images, or raise the quota.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorequotaalmostfull

  - name: LongshoreQuotaAlmostFull is silent (89% used)
    interval: 1m
    input_series:
      - series: longshore_quota_used{job="longshore",region="paris",prefix="team",resource="tags"}
        values: 89+0x90
      - series: longshore_quota_limit{job="longshore",region="paris",prefix="team",resource="tags"}
        values: 100+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreQuotaAlmostFull
        exp_alerts: []

  - name: LongshoreQuotaAlmostFull is silent (a closed prefix)
    interval: 1m
    input_series:
      - series: longshore_quota_used{job="longshore",region="paris",prefix="team",resource="tags"}
        values: 5+0x90
      - series: longshore_quota_limit{job="longshore",region="paris",prefix="team",resource="tags"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreQuotaAlmostFull
        exp_alerts: []

  - name: LongshoreBackupOverdue fires
    interval: 1m
    input_series:
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_backup_interval_seconds{job="longshore",region="paris"}
        values: 60+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreBackupOverdue
        exp_alerts:
          - exp_labels: { severity: critical, job: longshore }
            exp_annotations:
              summary: There is no complete backup from the last two intervals
              description: Run `cluster-cli status` to see what is left to copy, and any failure.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorebackupoverdue

  - name: LongshoreBackupOverdue is silent (the first copy is running)
    interval: 1m
    input_series:
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_backup_interval_seconds{job="longshore",region="paris"}
        values: 60+0x90
      - series: longshore_backup_sent_bytes_total{job="longshore",region="paris"}
        values: 0+1000x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreBackupOverdue
        exp_alerts: []

  - name: LongshoreBackupOverdue is silent (backups are off)
    interval: 1m
    input_series:
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_backup_interval_seconds{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreBackupOverdue
        exp_alerts: []

  - name: LongshoreBackupOverdue is silent (another node took the backup)
    interval: 1m
    input_series:
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",region="paris"}
        values: 0+0x90
      - series: longshore_backup_interval_seconds{job="longshore",region="paris"}
        values: 60+0x90
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",instance="tokyo:5100"}
        values: 0+60x60
    alert_rule_test:
      - eval_time: 35m
        alertname: LongshoreBackupOverdue
        exp_alerts: []

  - name: LongshoreBackupFailing fires
    interval: 1m
    input_series:
      - series: longshore_backup_failures_total{job="longshore",region="paris"}
        values: 0+1x30
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",region="paris"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreBackupFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, region: paris }
            exp_annotations:
              summary: Scheduled backups fail on paris
              description: Its log gives the reason. Check the space and permissions of the destination.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorebackupfailing

  - name: LongshoreBackupFailing is silent (a retry succeeded)
    interval: 1m
    input_series:
      - series: longshore_backup_failures_total{job="longshore",region="paris"}
        values: 0 1+0x30
      - series: longshore_backup_last_success_timestamp_seconds{job="longshore",region="paris"}
        values: 0 0 120+0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreBackupFailing
        exp_alerts: []

  - name: LongshoreWebhookFailing fires
    interval: 1m
    input_series:
      - series: longshore_webhook_failed_attempts_total{job="longshore",region="paris",webhook="deploy"}
        values: 0+2x30
      - series: longshore_webhook_delivered_events_total{job="longshore",region="paris",webhook="deploy"}
        values: 5+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreWebhookFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, webhook: deploy }
            exp_annotations:
              summary: Every delivery of webhook deploy fails
              description: "`cluster-cli webhook history` shows the errors."
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorewebhookfailing

  - name: LongshoreWebhookFailing is silent (retries succeed)
    interval: 1m
    input_series:
      - series: longshore_webhook_failed_attempts_total{job="longshore",region="paris",webhook="deploy"}
        values: 0+2x30
      - series: longshore_webhook_delivered_events_total{job="longshore",region="paris",webhook="deploy"}
        values: 0+2x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreWebhookFailing
        exp_alerts: []

  - name: LongshoreWebhookEventsUndelivered fires on longshore_webhook_parked_events
    interval: 1m
    input_series:
      - series: longshore_webhook_parked_events{job="longshore",region="paris",webhook="deploy"}
        values: 1+0x90
      - series: longshore_webhook_gaps{job="longshore",region="paris",webhook="deploy"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreWebhookEventsUndelivered
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, webhook: deploy }
            exp_annotations:
              summary: Webhook deploy has dead-lettered or expired events
              description: Use `cluster-cli webhook redeliver` or `cluster-cli webhook discard`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorewebhookeventsundelivered

  - name: LongshoreWebhookEventsUndelivered fires on longshore_webhook_gaps
    interval: 1m
    input_series:
      - series: longshore_webhook_parked_events{job="longshore",region="paris",webhook="deploy"}
        values: 0+0x90
      - series: longshore_webhook_gaps{job="longshore",region="paris",webhook="deploy"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreWebhookEventsUndelivered
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, webhook: deploy }
            exp_annotations:
              summary: Webhook deploy has dead-lettered or expired events
              description: Use `cluster-cli webhook redeliver` or `cluster-cli webhook discard`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorewebhookeventsundelivered

  - name: LongshoreWebhookEventsUndelivered is silent (all events delivered)
    interval: 1m
    input_series:
      - series: longshore_webhook_parked_events{job="longshore",region="paris",webhook="deploy"}
        values: 0+0x90
      - series: longshore_webhook_gaps{job="longshore",region="paris",webhook="deploy"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreWebhookEventsUndelivered
        exp_alerts: []

  - name: LongshoreReadLeaseUnstable fires although the lease returns briefly
    interval: 1m
    input_series:
      - series: longshore_read_lease_state{job="longshore",region="paris",peer="tokyo",state="suspended"}
        values: 1+0x5 stale 1+0x5 stale 1+0x5 stale 1+0x5
    alert_rule_test:
      - eval_time: 21m
        alertname: LongshoreReadLeaseUnstable
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, peer: tokyo }
            exp_annotations:
              summary: Region tokyo keeps losing its read lease
              description: Run `cluster-cli lease list`. Repair the region's link or disk, or exclude it.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereadleaseunstable

  - name: LongshoreReadLeaseUnstable names the member
    interval: 1m
    input_series:
      - series: longshore_read_lease_state{job="longshore",region="paris",peer="tokyo",peer_member="tokyo-2",state="lagging"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 21m
        alertname: LongshoreReadLeaseUnstable
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, peer: tokyo, peer_member: tokyo-2 }
            exp_annotations:
              summary: Member tokyo-2 keeps losing its read lease
              description: Run `cluster-cli lease list`. Repair the member's link or disk, or exclude it.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorereadleaseunstable

  - name: LongshoreReadLeaseUnstable is silent (one suspension, and an exclusion)
    interval: 1m
    input_series:
      - series: longshore_read_lease_state{job="longshore",region="paris",peer="tokyo",state="suspended"}
        values: 1+0x6 stale
      - series: longshore_read_lease_state{job="longshore",region="paris",peer="virginia",state="ineligible"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 21m
        alertname: LongshoreReadLeaseUnstable
        exp_alerts: []

  - name: LongshoreUpstreamFailing fires
    interval: 1m
    input_series:
      - series: longshore_upstream_failing{job="longshore",region="paris",upstream="docker.io"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreUpstreamFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, upstream: docker.io }
            exp_annotations:
              summary: Requests to upstream docker.io fail or are rate limited
              description: Only cached images can be pulled. Run `cluster-cli upstream status`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreupstreamfailing

  - name: LongshoreUpstreamFailing is silent (one failed request)
    interval: 1m
    input_series:
      - series: longshore_upstream_failing{job="longshore",region="paris",upstream="docker.io"}
        values: 1+0x10 0+0x80
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreUpstreamFailing
        exp_alerts: []

  - name: LongshoreImportFailing fires
    interval: 1m
    input_series:
      - series: longshore_import_failing{job="longshore",region="paris",import="old"}
        values: 0+0x90
      - series: longshore_import_failed_images{job="longshore",region="paris",import="old"}
        values: 2+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreImportFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, import: old }
            exp_annotations:
              summary: Import old fails or has failed images
              description: Run `cluster-cli import status NAME` for the reasons.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoreimportfailing

  - name: LongshoreImportFailing is silent (a short outage of the source)
    interval: 1m
    input_series:
      - series: longshore_import_failing{job="longshore",region="paris",import="old"}
        values: 1+0x5 0+0x85
      - series: longshore_import_failed_images{job="longshore",region="paris",import="old"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreImportFailing
        exp_alerts: []

  - name: LongshoreMirrorFailing fires
    interval: 1m
    input_series:
      - series: longshore_mirror_failing{job="longshore",region="paris",mirror="backup"}
        values: 1+0x90
      - series: longshore_mirror_failed_images{job="longshore",region="paris",mirror="backup"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreMirrorFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, mirror: backup }
            exp_annotations:
              summary: Mirror backup fails or has failed images
              description: Run `cluster-cli mirror status NAME` for the reasons.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoremirrorfailing

  - name: LongshoreMirrorFailing is silent (a short outage of the target)
    interval: 1m
    input_series:
      - series: longshore_mirror_failing{job="longshore",region="paris",mirror="backup"}
        values: 1+0x5 0+0x85
      - series: longshore_mirror_failed_images{job="longshore",region="paris",mirror="backup"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreMirrorFailing
        exp_alerts: []

  - name: LongshoreMirrorLagging fires
    interval: 1m
    input_series:
      - series: longshore_mirror_lag_seconds{job="longshore",region="paris",mirror="backup"}
        values: 0+60x90
      - series: longshore_mirror_paused{job="longshore",region="paris",mirror="backup"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreMirrorLagging
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, mirror: backup }
            exp_annotations:
              summary: Mirror backup does not keep up with pushes
              description: The target lacks recent images. Run `cluster-cli mirror status NAME`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoremirrorlagging

  - name: LongshoreMirrorLagging is silent (paused)
    interval: 1m
    input_series:
      - series: longshore_mirror_lag_seconds{job="longshore",region="paris",mirror="backup"}
        values: 0+60x90
      - series: longshore_mirror_paused{job="longshore",region="paris",mirror="backup"}
        values: 1+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreMirrorLagging
        exp_alerts: []

  - name: LongshoreSiteLagging fires
    interval: 1m
    input_series:
      - series: longshore_site_lag_seconds{job="longshore",region="paris",account="fleet",site="ship-7",state="silent"}
        values: 0+60x90
    alert_rule_test:
      - eval_time: 70m
        alertname: LongshoreSiteLagging
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore, account: fleet, site: ship-7 }
            exp_annotations:
              summary: Site ship-7 of fleet has not caught up for an hour
              description: The site lacks recent images. Run `cluster-cli site list --behind`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshoresitelagging

  - name: LongshoreSiteLagging is silent (paused, or offline with every image)
    interval: 1m
    input_series:
      - series: longshore_site_lag_seconds{job="longshore",region="paris",account="fleet",site="ship-7",state="paused"}
        values: 0+60x90
      - series: longshore_site_lag_seconds{job="longshore",region="paris",account="fleet",site="ship-8",state="silent"}
        values: 0+0x90
    alert_rule_test:
      - eval_time: 70m
        alertname: LongshoreSiteLagging
        exp_alerts: []

  - name: LongshoreScanQueueStalled fires
    interval: 1m
    input_series:
      - series: longshore_scan_queue_age_seconds{job="longshore",region="paris"}
        values: 0+60x120
    alert_rule_test:
      - eval_time: 90m
        alertname: LongshoreScanQueueStalled
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore }
            exp_annotations:
              summary: An image has waited more than an hour for its scan
              description: Gates may refuse new images. Run `cluster-cli scan status` for the reason.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorescanqueuestalled

  - name: LongshoreScanQueueStalled is silent (a queue that keeps moving)
    interval: 1m
    input_series:
      - series: longshore_scan_queue_age_seconds{job="longshore",region="paris"}
        values: 600+0x120
    alert_rule_test:
      - eval_time: 90m
        alertname: LongshoreScanQueueStalled
        exp_alerts: []

  - name: LongshorePullRefusalScheduled fires
    interval: 1m
    input_series:
      - series: longshore_gate_grace_remaining_seconds{job="longshore",region="paris"}
        values: 604800-60x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshorePullRefusalScheduled
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore }
            exp_annotations:
              summary: A pull gate will refuse an image in 6d 23h 40m 0s
              description: The image is still served. Run `cluster-cli scan status` for all such images and the reasons.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorepullrefusalscheduled

  - name: LongshorePullRefusalScheduled is silent (the finding was accepted)
    interval: 1m
    input_series:
      - series: longshore_gate_grace_remaining_seconds{job="longshore",region="paris"}
        values: 604800-60x10 0+0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshorePullRefusalScheduled
        exp_alerts: []

  - name: LongshoreScanDatabaseStale fires
    interval: 1m
    input_series:
      - series: longshore_scan_database_stale{job="longshore",region="paris"}
        values: 1+0x120
    alert_rule_test:
      - eval_time: 70m
        alertname: LongshoreScanDatabaseStale
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore }
            exp_annotations:
              summary: The advisory database is older than its maximum age
              description: New vulnerabilities go unnoticed. Run `cluster-cli scan database show`.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorescandatabasestale

  - name: LongshoreScanDatabaseStale is silent (a new database arrived)
    interval: 1m
    input_series:
      - series: longshore_scan_database_stale{job="longshore",region="paris"}
        values: 1+0x30 0+0x90
    alert_rule_test:
      - eval_time: 70m
        alertname: LongshoreScanDatabaseStale
        exp_alerts: []

  - name: LongshoreScanDatabaseRejected fires
    interval: 1m
    input_series:
      - series: longshore_scan_database_rejected{job="longshore",region="paris"}
        values: 1+0x120
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreScanDatabaseRejected
        exp_alerts:
          - exp_labels: { severity: warning, job: longshore }
            exp_annotations:
              summary: The newest advisory database was rejected
              description: Scans use the previous one, if any. Run `cluster-cli scan database show` for the reason.
              runbook_url: https://example.com/longshore/docs/operating/troubleshooting.md#longshorescandatabaserejected

  - name: LongshoreScanDatabaseRejected is silent (a good database followed)
    interval: 1m
    input_series:
      - series: longshore_scan_database_rejected{job="longshore",region="paris"}
        values: 1+0x5 0+0x90
    alert_rule_test:
      - eval_time: 20m
        alertname: LongshoreScanDatabaseRejected
        exp_alerts: []
