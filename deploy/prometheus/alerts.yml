# Alerts for a Tidemark cluster, worst first. `page` needs a look now, `ticket` one in working hours.
# docs/operations/monitoring.md says what to do about each alert. A test checks that every metric here exists.
groups:
  - name: tidemark-cluster
    rules:
      - alert: TidemarkPartitionsOffline
        expr: max by (job) (tidemark_offline_partitions) > 0
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions accept no records"
          description: They have no leader, or their leader is a broker whose disk has failed, from which they can still be read. `tidemark cluster health` names them.

      - alert: TidemarkPartitionsBelowMinIsr
        expr: sum by (job) (tidemark_under_min_isr_partitions) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions refuse records with acks=all"
          description: Fewer replicas are in sync than min_insync_replicas asks for. `tidemark partition list --under-min-isr` names them.

      - alert: TidemarkNoActiveController
        expr: sum by (job) (tidemark_controller_is_leader) < 1
        for: 15s
        labels: {severity: page}
        annotations:
          summary: No controller is active
          description: No leader is replaced and no setting can be changed. A majority of the controllers must be reachable; see `tidemark cluster quorum`.

      - alert: TidemarkSeveralActiveControllers
        expr: sum by (job) (tidemark_controller_is_leader) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} controllers believe that they are active"
          description: All but one of them are cut off from the others. Nothing is lost by it; find out what separates them.

      - alert: TidemarkUncleanElection
        expr: increase(tidemark_unclean_elections_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: A replica that was not in sync has been elected
          description: Records that were acknowledged may be lost. The log of the active controller names the partition.

      - alert: TidemarkBrokerDown
        expr: up{job=~".*tidemark.*"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: The process or the machine is gone, or the HTTP port cannot be reached.

      - alert: TidemarkBrokerNotReady
        expr: tidemark_ready == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: tidemark_health_reason and /health/ready on its HTTP port say why.

      - alert: TidemarkBrokersFenced
        expr: max by (job) (tidemark_cluster_brokers{state="fenced"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} brokers are fenced"
          description: They lead nothing and are in no in-sync set until they are back. `tidemark broker list` names them.

      - alert: TidemarkUnderReplicated
        expr: sum by (job) (tidemark_under_replicated_partitions) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          description: Another loss may make them refuse records or take them away. `tidemark partition list --under-replicated` names them.

      - alert: TidemarkReplicaLag
        expr: max by (instance) (tidemark_replica_lag_max_seconds) > 30
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A replica of a partition led by {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: The follower, its disk or the network is too slow for what is produced. `tidemark topic describe` shows which.

      - alert: TidemarkLeadersKeepChanging
        expr: sum by (job) (increase(tidemark_leader_changes_total[10m])) > 3 * sum by (job) (tidemark_partitions{role="leader"})
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Every partition has had three new leaders in ten minutes, on average
          description: Brokers lose the controller or each other. Look for long pauses, busy machines and a flapping network before you raise timeouts.

      - alert: TidemarkControllersKeepChanging
        expr: max by (job) (increase(tidemark_quorum_elections_total[10m])) > 5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} controllers have been elected in ten minutes"
          description: Controllers lose each other. Look for long pauses, busy machines and a flapping network before you raise election_timeout.

      - alert: TidemarkIsrKeepsShrinking
        expr: sum by (instance) (increase(tidemark_isr_shrinks_total[10m])) > 20
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Replicas keep falling out of sync with {{ $labels.instance }}"
          description: A follower is at its limit. tidemark_replica_lag_max_seconds and the disks of the followers say more.

      - alert: TidemarkMetadataBehind
        expr: tidemark_metadata_lag_seconds > 10
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind with metadata"
          description: It is too slow to open and close the partitions that the controller has assigned, and may answer for partitions that have moved.

      - alert: TidemarkLeadersUnbalanced
        expr: max by (job) (tidemark_preferred_leader_imbalance) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} partitions are not led by their preferred replica"
          description: Load is uneven. Leadership goes back by itself unless a preferred replica stays out of sync; `tidemark partition elect` does it now.

  - name: tidemark-storage
    rules:
      - alert: TidemarkDiskFailed
        expr: tidemark_disk_state == 3
        labels: {severity: page}
        annotations:
          summary: "A data directory of {{ $labels.instance }} has failed"
          description: A write or flush failed, and the directory takes no more writes until the broker is started again. Look at the disk first.

      - alert: TidemarkDiskFull
        expr: tidemark_disk_state == 2
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: Produce is refused until space returns. Reading, deleting and trimming work.

      - alert: TidemarkDiskFullSoon
        expr: predict_linear(tidemark_disk_free_bytes[1h], 4 * 3600) < 0 and tidemark_disk_free_bytes / tidemark_disk_total_bytes < 0.3
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours"
          description: tidemark_log_size_bytes says which topics grow. Lower their retention, move partitions away, or add space.

      - alert: TidemarkDiskNearlyFull
        expr: tidemark_disk_free_bytes / tidemark_disk_total_bytes < 0.1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
          description: Below disk_reserve_bytes produce is refused.

      - alert: TidemarkDataDamaged
        expr: increase(tidemark_checksum_failures_total[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} found damage in stored data"
          description: The damaged range is quarantined; other replicas have intact copies. Look at the disk and replace it.

      - alert: TidemarkSlowFlush
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(tidemark_fsync_seconds_bucket[5m]))) > 0.1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a flush"
          description: Every durable record waits for it.

  - name: tidemark-traffic
    rules:
      - alert: TidemarkProduceRefused
        expr: sum by (instance, reason) (rate(tidemark_records_rejected_total[5m])) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} refuses records: {{ $labels.reason }}"
          description: The reason is the error code that producers get; docs/protocol.md explains each.

      - alert: TidemarkSlowProduce
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(tidemark_request_seconds_bucket{api="produce", stage="total"}[5m]))) > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Produce requests to {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          description: tidemark_request_seconds by stage says where the time goes; replication waits for the slowest in-sync replica.

      - alert: TidemarkConnectionsRejected
        expr: increase(tidemark_connections_rejected_total{reason="limit"}[5m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} turns clients away"
          description: max_connections is reached. Look for clients that open connections and do not close them.

      - alert: TidemarkSecurityFileUnusable
        expr: tidemark_health_reason{reason="security_files"} == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot use a file in its security_dir"
          description: It goes on with what it read before, and would not start again. /health/ready on its HTTP port names the file.

      - alert: TidemarkCertificateExpires
        expr: tidemark_certificates_valid_seconds < 2 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: After that no new connection succeeds. Renew tls.crt if the node has one; it makes its other certificates itself, and its log says why it did not.

  - name: tidemark-groups
    rules:
      - alert: TidemarkUnreadRecordsDeletedSoon
        # A topic with a short retention deletes everything soon. So the alert waits until a record is older than the time it has left.
        expr: >-
          min by (group, topic) (tidemark_group_unread_deleted_in_seconds) < 3600
          and min by (group, topic) (tidemark_group_unread_deleted_in_seconds)
          < max by (group, topic) (tidemark_group_lag_seconds)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "In {{ $value | humanizeDuration }} retention deletes records of {{ $labels.topic }} that {{ $labels.group }} has not read"
          description: Raise retention_ms or retention_bytes of the topic, or help the group. `tidemark group lag` shows how fast it catches up.

      - alert: TidemarkGroupLostRecords
        expr: max by (group, topic) (tidemark_group_lost_records) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.group }} has missed {{ $value }} records of {{ $labels.topic }}"
          description: Retention or a trim has deleted them before the group read them. They are gone; its members go on at the start of the log.

      - alert: TidemarkCoordinatorBroken
        expr: sum by (instance, kind) (tidemark_coordinators{state="broken"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot read the log of {{ $value }} coordinators of {{ $labels.kind }}"
          description: The groups or transactions that belong there are not served. The broker's log names the partition and the record.

      - alert: TidemarkTransactionHangs
        expr: max by (instance) (tidemark_transaction_oldest_open_seconds) > 1800
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A transaction is open for {{ $value | humanizeDuration }}"
          description: No timeout is that long unless transaction_timeout_max was raised, so its coordinator on {{ $labels.instance }} is stuck. Readers of committed records wait for it; `tidemark txn list` shows it and `tidemark txn abort` ends it.

      - alert: TidemarkMarkersStuck
        expr: min by (instance) (min_over_time(tidemark_transactions{state="ending"}[5m])) > 0 and sum by (instance) (increase(tidemark_transactions_ended_total[5m])) == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} decided transactions do not complete"
          description: Some partition that they wrote to accepts no markers. `tidemark partition list --leaderless` and `--under-min-isr` show which.

  - name: tidemark-process
    rules:
      - alert: TidemarkFewFileDescriptorsLeft
        expr: process_open_fds{job=~".*tidemark.*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: Raise the limit (LimitNOFILE, ulimits) before it is reached.

      - alert: TidemarkMemoryBudgetExhausted
        expr: tidemark_memory_waiting_requests > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Requests wait for {{ $labels.purpose }} memory on {{ $labels.instance }}"
          description: Raise the memory limit or memory_bytes, or find the slow clients in the broker's log.

      - alert: TidemarkManyMappings
        expr: tidemark_mmap_regions > 50000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} mapped regions"
          description: Near the kernel's default vm.max_map_count of 65530.

      - alert: TidemarkRestartsOften
        expr: changes(process_start_time_seconds{job=~".*tidemark.*"}[15m]) > 2
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: The last lines of its log say why it ended.
