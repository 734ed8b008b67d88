# Alerts for Tidemark clusters, most severe first. `page` needs immediate attention; `ticket` can wait for working hours.
# docs/operations/monitoring.md says what to do about each alert. They work under any job name, and with several clusters in one job.
groups:
  - name: tidemark-cluster
    rules:
      # 1 for each scrape target that is a Tidemark node, with its cluster_id. The other rules join with it.
      # A node keeps its series while it is down or starting. One that has never reported a cluster has no cluster_id.
      - record: tidemark:node
        expr: >-
          topk by (job, namespace, instance) (1, group by (job, namespace, instance, cluster_id) (tidemark_node_info))
          or on (job, namespace, instance) (tidemark:node and on (job, namespace, instance) (up == 0 or tidemark_build_info))
          or on (job, namespace, instance) group by (job, namespace, instance) (tidemark_build_info)

      - alert: TidemarkClusterAbsent
        # Targets that leave service discovery have no `up` series, so no other rule notices them.
        expr: >-
          group by (job, namespace, cluster_id) (last_over_time(tidemark_node_info[1d]))
          unless on (cluster_id) (tidemark:node and on (job, namespace, instance) tidemark_build_info)
          or on () absent(tidemark_build_info)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "No node of {{ with $labels.cluster_id }}cluster {{ . }}{{ else }}any Tidemark cluster{{ end }} can be scraped"
          description: The cluster is down, or Prometheus cannot discover it, reach it or log in. If you deleted the cluster, silence this alert for a day.

      - alert: TidemarkPartitionsOffline
        expr: >-
          max by (job, namespace, cluster_id)
          (tidemark_offline_partitions * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions are offline"
          description: These partitions have no leader, or their leader's disk has failed and they are read-only. `tidemark cluster health` lists them.

      - alert: TidemarkPartitionsBelowMinIsr
        expr: >-
          sum by (job, namespace, cluster_id)
          (tidemark_under_min_isr_partitions * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions are under min ISR and reject writes with acks=all"
          description: The ISR is smaller than min_insync_replicas. `tidemark partition list --under-min-isr` lists the partitions.

      - alert: TidemarkNoActiveController
        # During an upgrade, nodes of older releases report no cluster_id. The `unless` clauses accept a leader on either side.
        expr: >-
          sum by (job, namespace, cluster_id) (tidemark_controller_is_leader * on (job, namespace, instance) group_left (cluster_id) tidemark:node) < 1
          unless on (job, namespace) (tidemark_controller_is_leader == 1 unless on (job, namespace, instance) tidemark_node_info)
          unless on (job, namespace, cluster_id) max by (job, namespace) (tidemark_controller_is_leader) == 1
        for: 15s
        labels: {severity: page}
        annotations:
          summary: No controller is active
          description: Leader elections and configuration changes are blocked. A majority of the controllers must be reachable; see `tidemark cluster quorum`.

      - alert: TidemarkSeveralActiveControllers
        expr: >-
          sum by (job, namespace, cluster_id)
          (tidemark_controller_is_leader * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} controllers report being active"
          description: All but one are isolated from the quorum. No data is at risk. Look for a network partition.

      - alert: TidemarkUncleanElection
        expr: increase(tidemark_unclean_elections_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: An unclean leader election chose a replica outside the ISR
          description: Acknowledged records may have been lost. The active controller's log names the partition.

      - alert: TidemarkBrokerDown
        # Only the job's name can identify a target that has never responded.
        expr: (up == 0 and on (job, namespace, instance) tidemark:node) or up{job=~".*tidemark.*"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: The process or host is down, or its HTTP port is unreachable.

      - alert: TidemarkBrokerNotReady
        expr: tidemark_ready == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: See tidemark_health_reason, or /health/ready on its HTTP port, for the reason.

      - alert: TidemarkVoterSilent
        expr: >-
          max by (job, namespace, cluster_id, voter)
          (tidemark_quorum_voter_silent * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Controller {{ $labels.voter }} does not respond to the active controller"
          description: The node is down or unreachable, or has lost its disk. Stopping another controller may cost the quorum its majority. `tidemark cluster health` names the cause.

      - alert: TidemarkVoterMissing
        expr: >-
          max by (job, namespace, cluster_id, voter)
          (tidemark_quorum_voter_missing * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Node {{ $labels.voter }} is listed in `controllers` but has no vote"
          description: The quorum is smaller than configured, so it tolerates fewer failures. `tidemark cluster health` names the cause.

      - alert: TidemarkClusterNotHealthy
        # A rolling restart degrades a cluster until it ends. RestartsOften covers restarts that do not end.
        expr: >-
          min by (job, namespace, cluster_id)
          (tidemark_cluster_health{verdict="healthy"} * on (job, namespace, instance) group_left (cluster_id) tidemark:node) == 0
          unless min by (job, namespace, cluster_id)
          (tidemark_uptime_seconds * on (job, namespace, instance) group_left (cluster_id) tidemark:node) < 120
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The cluster is degraded, or its health is unknown
          description: "`tidemark cluster health` names the problems."

      - alert: TidemarkClockOffset
        expr: abs(tidemark_clock_offset_seconds) > 30
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off"
          description: The node uses the time of the other nodes instead. Repair its time synchronization.

      - alert: TidemarkBrokersFenced
        expr: >-
          max by (job, namespace, cluster_id)
          (tidemark_cluster_brokers{state="fenced"} * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} brokers are fenced"
          description: A fenced broker leads no partitions and stays out of every ISR until it rejoins. `tidemark broker list` shows which brokers are fenced.

      - alert: TidemarkUnderReplicated
        expr: >-
          sum by (job, namespace, cluster_id)
          (tidemark_under_replicated_partitions * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          description: One more replica failure may block writes or take these partitions offline. `tidemark partition list --under-replicated` lists them.

      - alert: TidemarkReplicaLag
        expr: max by (job, namespace, instance) (tidemark_replica_lag_max_seconds) > 30
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A replica of a partition led by {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: The follower, its disk or the network cannot keep up with the produce rate. `tidemark topic describe` shows which follower lags.

      - alert: TidemarkLeadersKeepChanging
        expr: >-
          sum by (job, namespace, cluster_id) (increase(tidemark_leader_changes_total[10m]) * on (job, namespace, instance) group_left (cluster_id) tidemark:node)
          > 3 * sum by (job, namespace, cluster_id) (tidemark_partitions{role="leader"} * on (job, namespace, instance) group_left (cluster_id) tidemark:node)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Partitions changed leader more than three times in ten minutes, on average
          description: Brokers keep losing contact with the controller or each other. Look for long pauses, overloaded hosts and a flapping network before you raise timeouts.

      - alert: TidemarkControllersKeepChanging
        expr: >-
          max by (job, namespace, cluster_id)
          (increase(tidemark_quorum_elections_total[10m]) * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} controller elections in ten minutes"
          description: Controllers keep losing contact with each other. Look for long pauses, overloaded hosts and a flapping network before you raise election_timeout.

      - alert: TidemarkIsrKeepsShrinking
        # One burst leaves the window before `for` has passed, and restarts in the cluster explain several.
        expr: >-
          sum by (job, namespace, instance) (increase(tidemark_isr_shrinks_total[10m])) > 20
          unless on (job, namespace, instance) (
            tidemark_node_info and on (cluster_id) (tidemark_node_info and on (job, namespace, instance) tidemark_uptime_seconds < 300)
          )
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The ISR keeps shrinking for partitions led by {{ $labels.instance }}"
          description: A follower is overloaded. Check tidemark_replica_lag_max_seconds and the followers' disks.

      - alert: TidemarkMetadataBehind
        expr: tidemark_metadata_lag_seconds > 10
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind in applying metadata"
          description: The broker is slow to open and close the partitions that the controller assigns, and may still serve partitions that have moved.

      - alert: TidemarkLeadersUnbalanced
        expr: >-
          max by (job, namespace, cluster_id)
          (tidemark_preferred_leader_imbalance * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} partitions are not led by their preferred replica"
          description: Load is uneven. Leadership returns automatically once the preferred leader is in the ISR; `tidemark partition elect` runs a preferred leader election now.

  - name: tidemark-storage
    rules:
      - alert: TidemarkDiskFailed
        expr: tidemark_disk_state == 3
        labels: {severity: page}
        annotations:
          summary: "A data directory of {{ $labels.instance }} has failed"
          description: A write or fsync failed. The directory rejects writes until the broker restarts. Check the disk before you restart it.

      - alert: TidemarkDiskStalled
        expr: tidemark_disk_wait_seconds >= 5
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has waited {{ $value | humanizeDuration }} for its disk"
          description: The disk hangs or is very slow. The broker gives up its partitions if the disks of the others are faster.

      - alert: TidemarkRetentionPaused
        expr: tidemark_retention_paused_partitions > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} applies no retention to {{ $value }} partitions"
          description: Other nodes do not confirm its leadership, its metadata or its clock, so its disk can fill. Run `tidemark cluster health`.

      - alert: TidemarkDiskFull
        expr: tidemark_disk_state == 2
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: Produce requests are rejected until space is freed. Consuming, deleting and trimming still work.

      - alert: TidemarkDiskFullSoon
        expr: predict_linear(tidemark_disk_free_bytes[1h], 4 * 3600) < 0 and tidemark_disk_free_bytes / tidemark_disk_total_bytes < 0.3
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours"
          description: tidemark_log_size_bytes shows which topics are growing. Lower their retention, reassign partitions, or add space.

      - alert: TidemarkDiskNearlyFull
        expr: tidemark_disk_free_bytes / tidemark_disk_total_bytes < 0.1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
          description: Produce requests are rejected when free space falls below disk_reserve_bytes.

      - alert: TidemarkDataDamaged
        # `increase` misses what recovery finds before the first scrape.
        expr: >-
          increase(tidemark_checksum_failures_total[1h]) > 0
          or (tidemark_checksum_failures_total > 0 and tidemark_uptime_seconds < 3600)
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} found corrupt data on disk"
          description: The corrupt range is quarantined; other replicas have intact copies. Check the disk and replace it.

      - alert: TidemarkDamageNotRepaired
        expr: tidemark_damaged_replicas > 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged replicas ({{ $labels.kind }})"
          description: Automatic repair has not finished, or is impossible. `tidemark cluster health` names the partitions and the next step.

      - alert: TidemarkSlowFlush
        expr: histogram_quantile(0.99, sum by (job, namespace, instance, le) (rate(tidemark_fsync_seconds_bucket[5m]))) > 0.1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: Every durable write waits for an fsync, so produce latency rises with it. Check the disk.

      - alert: TidemarkBackupBehind
        expr: tidemark_bucket_lag_seconds > 2 * tidemark_bucket_target_lag_seconds + 30
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: A restore would lack the records of that time. `tidemark bucket status` names the cause if copying fails.

      - alert: TidemarkBackupFailing
        expr: tidemark_bucket_partitions{state=~"failing|unprotected"} > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The backup of {{ $value }} partitions led by {{ $labels.instance }} is {{ $labels.state }}"
          description: Copying fails, or has not caught up since the leader was elected, so the recovery point is unknown. See `tidemark bucket status`.

      - alert: TidemarkBackupNodeProblem
        expr: tidemark_bucket_node_problems > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The backup has a problem on {{ $labels.instance }}"
          description: The node cannot write to the bucket, does not share it with the others, or has the wrong key. `tidemark bucket status` names the cause.

      # Such a node exports no metric of the backup, so no other alert notices it.
      - alert: TidemarkBackupNotConfigured
        expr: >-
          (tidemark:node and on (job, namespace, instance) tidemark_node_info unless on (job, namespace, instance) tidemark_bucket_target_lag_seconds)
          and on (job, namespace, cluster_id) (tidemark:node and on (job, namespace, instance) tidemark_bucket_target_lag_seconds)
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has no bucket, although other nodes of its cluster have one"
          description: Its partitions are not backed up, and neither is the metadata while it is the active controller. Give it the same bucket_url.

      - alert: TidemarkBackupCutBehind
        expr: tidemark_bucket_cut_lag_seconds > 2 * tidemark_bucket_target_lag_seconds + 30
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The consistent cut of the backup, taken by {{ $labels.instance }}, is {{ $value | humanizeDuration }} old"
          description: A restore would leave out the records of that time, or repeat its work. One partition that is not copied is enough. `tidemark bucket status` gives the reason.

      - alert: TidemarkBackupDamaged
        expr: tidemark_bucket_damaged_objects > 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} objects in the backup of {{ $labels.instance }} are missing or corrupt"
          description: The broker has not been able to upload them again, so they may have been the only copy of their records. See `tidemark bucket status`.

      # Twice the default `scrub_interval`.
      - alert: TidemarkBackupUnverified
        expr: tidemark_bucket_verified_age_seconds > 14 * 86400
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "Objects in the backup of {{ $labels.instance }} were not verified for {{ $value | humanizeDuration }}"
          description: Corruption in the bucket could go unnoticed until a restore. `tidemark bucket verify URL --deep` reads all objects now.

      - alert: TidemarkAuditBehind
        expr: tidemark_audit_pending_events > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot store its audit events"
          description: Until it can, they are only in its log. `tidemark audit` prints the reason.

      - alert: TidemarkAuditEventsDropped
        expr: increase(tidemark_audit_dropped_events_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} left events out of the audit log"
          description: A client may be flooding it with rejected requests. `tidemark audit --action audit.gap` prints the reason.

      - alert: TidemarkMirrorStopped
        expr: tidemark_mirror_problems > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Mirror {{ $labels.mirror }} does not copy everything on {{ $labels.instance }}"
          description: A promotion would lack those records or offsets. `tidemark mirror status` names the cause and the remedy.

      - alert: TidemarkMirrorBehind
        expr: tidemark_mirror_lag_seconds > 300
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The copy of {{ $labels.topic }} is {{ $value | humanizeDuration }} behind its source"
          description: This is expected during the first copy. Otherwise the throttle, the network or the disks are too slow.

      - alert: TidemarkMirrorSchemasUnread
        expr: tidemark_mirror_schemas_unread_seconds > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has not read its source's schemas for {{ $value | humanizeDuration }}"
          description: Records are still copied, and may lack their schemas after a failover. `tidemark mirror status` names the cause.

  - name: tidemark-traffic
    rules:
      - alert: TidemarkQueueStalled
        expr: tidemark_queue_stalled > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Share group {{ $labels.group }} is stalled in {{ $labels.topic }} on {{ $labels.instance }}: {{ $labels.reason }}"
          description: Some records are not being delivered. `tidemark group describe` names the cause and the remedy.

      - alert: TidemarkQueueKeepsFailedRecords
        expr: tidemark_queue_kept_records > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Share group {{ $labels.group }} keeps {{ $value }} failed records of {{ $labels.topic }}, says {{ $labels.instance }}"
          description: Retention deletes them unless they are redriven. `tidemark group records --state kept` lists them.

      - alert: TidemarkQueueDiscardsRecords
        # `increase` misses what a new series has at its first scrape.
        expr: >-
          increase(tidemark_queue_discarded_total{reason!="skipped"}[10m]) > 0
          or (tidemark_queue_discarded_total{reason!="skipped"} > 0 unless last_over_time(tidemark_queue_discarded_total[1h] offset 10m))
        labels: {severity: ticket}
        annotations:
          summary: "Share group {{ $labels.group }} discards records of {{ $labels.topic }} on {{ $labels.instance }}: {{ $labels.reason }}"
          description: Retention or compaction has deleted them before they were processed or redriven.

      - alert: TidemarkProduceRefused
        expr: sum by (job, namespace, instance, reason) (rate(tidemark_records_rejected_total[5m])) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is rejecting records: {{ $labels.reason }}"
          description: The reason is the error code that producers receive; docs/protocol.md explains each.

      - alert: TidemarkSlowProduce
        expr: histogram_quantile(0.99, sum by (job, namespace, instance, le) (rate(tidemark_request_seconds_bucket{api="produce", stage="total"}[5m]))) > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "p99 produce latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: tidemark_request_seconds by stage shows where the time goes; replication waits for the slowest in-sync replica.

      - alert: TidemarkConnectionsRejected
        expr: increase(tidemark_connections_rejected_total{reason="limit"}[5m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections"
          description: max_connections has been reached. Look for clients that leak connections.

      - alert: TidemarkSecurityFileUnusable
        expr: tidemark_health_reason{reason="security_files"} == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot use a file in its security_dir"
          description: The node keeps using the last valid version, but would fail to restart. /health/ready on its HTTP port names the file.

      - alert: TidemarkAclsNotEnforced
        # Only a node with a security_dir has certificates.
        expr: tidemark_access_enforced == 0 and on (job, namespace, instance) tidemark_certificates_valid_seconds
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a security_dir, but any client can do anything"
          description: The transition to enforced ACLs is still open. `tidemark access` lists what would be denied, and `tidemark cluster enforce-access` ends it.

      - alert: TidemarkCertificateExpires
        expr: tidemark_certificates_valid_seconds < 2 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: New TLS connections will fail after that. Renew tls.crt if the node has one. The node renews its other certificates automatically; if that failed, its log has the reason.

  - name: tidemark-groups
    rules:
      - alert: TidemarkUnreadRecordsDeletedSoon
        # With a short retention every record expires soon, so also require that the time lag exceeds the time left.
        expr: >-
          min by (job, namespace, cluster_id, group, topic)
          ((tidemark_group_unread_deleted_in_seconds < 3600) * on (job, namespace, instance) group_left (cluster_id) tidemark:node)
          < max by (job, namespace, cluster_id, group, topic)
          (tidemark_group_lag_seconds * on (job, namespace, instance) group_left (cluster_id) tidemark:node)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "In {{ $value | humanizeDuration }} retention deletes records of {{ $labels.topic }} that {{ $labels.group }} has not consumed"
          description: Raise retention_ms or retention_bytes of the topic, or add consumers. `tidemark group lag` shows how fast it catches up.

      - alert: TidemarkGroupLostRecords
        expr: >-
          max by (job, namespace, cluster_id, group, topic)
          (tidemark_group_lost_records * on (job, namespace, instance) group_left (cluster_id) tidemark:node) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.group }} has missed {{ $value }} records of {{ $labels.topic }}"
          description: Retention or a trim deleted the records before the group consumed them. The consumers resume at the log start offset; only a backup has the records.

      - alert: TidemarkCoordinatorBroken
        expr: sum by (job, namespace, instance, kind) (tidemark_coordinators{state="broken"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot load {{ $value }} coordinators ({{ $labels.kind }})"
          description: The groups or transactions of these coordinators are unavailable. The broker's log names the partition and the record.

      - alert: TidemarkTransactionHangs
        expr: max by (job, namespace, instance) (tidemark_transaction_oldest_open_seconds > 1800 or tidemark_stable_offset_held_seconds > 1800)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A transaction has been open for {{ $value | humanizeDuration }}"
          description: This exceeds every transaction timeout unless transaction_timeout_max was raised, so its coordinator is stuck or has lost it. It blocks read_committed consumers; `tidemark txn list` or `tidemark txn hanging` shows it.

      - alert: TidemarkMarkersStuck
        expr: max by (job, namespace, instance) (tidemark_transaction_oldest_ending_seconds) > 300
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "A transaction has been committing or aborting for {{ $value | humanizeDuration }}"
          description: Transaction markers cannot be written to one of their partitions. `tidemark partition list --leaderless` and `--under-min-isr` show which.

  - name: tidemark-process
    rules:
      - alert: TidemarkFewFileDescriptorsLeft
        expr: process_open_fds / process_max_fds > 0.8 and on (job, namespace, instance) tidemark:node
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: Raise the limit (LimitNOFILE, ulimits) before it is reached.

      - alert: TidemarkMemoryBudgetExhausted
        # Transfers to and from the bucket take turns by design.
        expr: tidemark_memory_waiting_requests{purpose!~"bucket_.*"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Requests are waiting for {{ $labels.purpose }} memory on {{ $labels.instance }}"
          description: The memory budget is exhausted and the broker is applying backpressure. Raise the memory limit or memory_bytes, or find the slow clients in the broker's log.

      - alert: TidemarkStateMemoryLow
        # Indexes are a cache, and may stay at their limit.
        expr: >-
          tidemark_state_used_bytes{kind=~"producers|groups"} / tidemark_state_limit_bytes > 0.9
          or increase(tidemark_state_refusals_total[10m]) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} refuses new {{ $labels.kind }}, or soon will"
          description: Raise state_memory_bytes, reuse producers and transactional IDs, or delete unused groups.

      - alert: TidemarkManyMappings
        expr: tidemark_mmap_regions > 50000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} memory mappings"
          description: This is close to the kernel's default vm.max_map_count of 65530.

      - alert: TidemarkRestartsOften
        expr: changes(process_start_time_seconds[15m]) > 2 and on (job, namespace, instance) tidemark:node
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: The last lines of its log show why it exited.
