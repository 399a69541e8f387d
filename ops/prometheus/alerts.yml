# Alerts for dynkv clusters. `job` is a cluster: see docs/monitoring.md.
groups:
  - name: dynkv-nodes
    rules:
      - alert: DynkvNoMetrics
        expr: absent(dynkv_serving)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus gets no metrics of dynkv
          description: >-
            Either all nodes are down, or Prometheus cannot reach them. Look at `dyn status`, and at
            the targets in Prometheus.

      # The alert above needs all clusters to be gone. This one remembers a cluster for a day, and
      # after that for as long as Prometheus has targets for it.
      - alert: DynkvClusterGone
        expr: >-
          (group by (job) (last_over_time(dynkv_serving[1d]))
          or group by (job) (ALERTS{alertname="DynkvClusterGone"}) and on (job) up)
          unless on (job) dynkv_serving
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus gets no metrics of {{ $labels.job }} any more
          description: >-
            Either all of its nodes are down, or Prometheus cannot read them, for example because
            its token has expired. Look at `dyn status`, and at the targets in Prometheus.

      - alert: DynkvMemberDown
        expr: max by (job) (dynkv_members) > sum by (job) (dynkv_serving)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A member of {{ $labels.job }} does not serve
          description: >-
            `dyn status` names the node and the reason. Restart it. If it will not come back, see
            "Replace a dead node" in docs/members.md.

      - alert: DynkvPeerUnreachable
        expr: dynkv_peers_up < dynkv_members - 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} does not reach all other members
          description: >-
            `dyn status` shows which nodes do not see each other. If both serve, check the network
            between them: UDP must pass in both directions.

      - alert: DynkvNoMajority
        expr: max by (job) (dynkv_partitions_without_majority) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} partitions of {{ $labels.job }} have no majority of their replicas
          description: >-
            Strict reads and writes fail there, and others may return old values. Start the nodes
            that `dyn status` shows as down.

      - alert: DynkvDataLost
        expr: max by (job) (dynkv_partitions_waiting) > 0
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} partitions of {{ $labels.job }} have lost most of their disks
          description: >-
            `dyn diag` names the disks. The alert ends when they are back, or when you give them
            up: see "Several disks are missing" in docs/members.md.

      - alert: DynkvCertificateExpires
        expr: >-
          dynkv_certificate_expiry_time_seconds - time() < 14 * 86400
          or dynkv_ca_expiry_time_seconds - time() < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: >-
            A certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}
          description: >-
            `dyn status` says which one. Issue it again with `dyn cert node`, and copy it to its
            host: see "Renew certificates" in docs/deploy.md.

      - alert: DynkvCredentialExpires
        expr: >-
          min by (job, client, credential) (dynkv_credential_expiry_time_seconds)
          - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.credential }} of {{ $labels.client }} is in use, and expires in
            {{ $value | humanizeDuration }}
          description: >-
            `dyn diag` prints the command that renews it with the same rights.

      - alert: DynkvAddressesOutdated
        expr: dynkv_outdated_addresses > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The seeds or the HTTPS certificate of node {{ $labels.node }} are outdated
          description: >-
            `dyn diag` names the addresses. Also correct them in the cluster files of applications.

      - alert: DynkvClockWrong
        expr: abs(dynkv_clock_error_ms) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of node {{ $labels.node }} is wrong by more than a minute
          description: >-
            `dyn status` shows by how much. Correct the clock of the machine. See "A clock is
            wrong" in docs/troubleshooting.md.

  - name: dynkv-requests
    rules:
      - alert: DynkvRequestsFail
        expr: >-
          sum by (job, operation) (rate(dynkv_requests_total{outcome=~"NotDone|Unknown"}[5m]))
          / sum by (job, operation) (rate(dynkv_requests_total{outcome!="Forwarded"}[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of {{ $labels.operation }} requests fail
          description: >-
            `dyn status` shows whether nodes are down or disks are full. If all is well there,
            clients send wrong requests: their errors say why.

      - alert: DynkvRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, operation, le)
          (rate(dynkv_request_seconds_bucket{operation!="List"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            One of a hundred {{ $labels.operation }} requests takes {{ $value | humanizeDuration }}
          description: >-
            If `dyn transfers` shows that data moves, `dyn transfers pace gentle` gives more time to
            requests. Otherwise look for a slow disk in `dyn status`, or add nodes.

      - alert: DynkvOverloaded
        expr: >-
          rate(dynkv_requests_refused_overload_total[5m]) > 0
          or deriv(dynkv_requests_refused_memory[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} refuses requests because it has too much to do
          description: >-
            Send less, or add nodes. `dyn cluster plan --join NODE` shows what would move. If `dyn
            metrics` shows a growing `requests_refused_memory`, start the node with more
            `--memory-bytes`.

      - alert: DynkvSiblingsRefused
        expr: >-
          increase(dynkv_puts_refused_siblings_total[10m])
          + increase(dynkv_puts_refused_context_entries_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} refuses puts because keys have too many siblings
          description: >-
            A client writes without the context of its last read. Its errors name the key: `dyn get`
            shows the values, and `dyn put` replaces all of them.

  - name: dynkv-disks
    rules:
      - alert: DynkvDiskFailed
        expr: dynkv_store_failed + dynkv_disk_stalled + dynkv_disk_nearly_full > 0
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} refuses writes because of its disk
          description: >-
            `dyn status` says whether the disk is full, hangs or has failed. See "A disk is full"
            and "A disk hangs" in docs/troubleshooting.md.

      - alert: DynkvDiskSpaceLow
        expr: dynkv_disk_free_bytes < 0.25 * (dynkv_disk_free_bytes + dynkv_disk_bytes)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of node {{ $labels.node }} has {{ $value | humanize1024 }}B left
          description: >-
            Enlarge the disk, or add nodes: `dyn cluster plan --join NODE` shows what would move.
            The node refuses new values when its disk is nearly full.

      - alert: DynkvJournalsLarge
        expr: dynkv_journal_bytes > dynkv_journal_bytes_max
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The journals of node {{ $labels.node }} take {{ $value | humanize1024 }}B
          description: >-
            They fill the disk and slow down the next start. If `dyn metrics` shows a
            `store_backlog`, write less or use a faster disk. Otherwise see the node's log. Never
            delete a journal, because it may hold acknowledged writes.

      - alert: DynkvDamageNotHealed
        expr: dynkv_records_unhealed > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} damaged records of node {{ $labels.node }} are not healed
          description: >-
            Their other replicas are down or damaged, too. Start the nodes that `dyn status` shows
            as down. `dyn verify` checks all data.

  - name: dynkv-replicas
    rules:
      - alert: DynkvHintsOld
        expr: dynkv_oldest_hint_seconds > 3600
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} has kept hints for {{ $value | humanizeDuration }}
          description: >-
            `dyn hints list` names the node for which they are, and why they are not delivered.
            Start that node, or remove it with `dyn cluster plan --remove NODE`.

      - alert: DynkvHintsRefused
        expr: >-
          increase(dynkv_hints_refused_full_total[10m])
          + increase(dynkv_hints_not_placed_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Writes for members that are down are not kept as hints
          description: >-
            These writes have fewer copies than they should until the members are back. Start the
            nodes that `dyn status` shows as down. `dyn hints list` shows how much the others keep.

      - alert: DynkvReplicasNotCompared
        expr: dynkv_comparison_age_seconds > 900
        labels: { severity: warning }
        annotations:
          summary: >-
            Node {{ $labels.node }} has not compared a replica for {{ $value | humanizeDuration }}
          description: >-
            Replicas that differ stay different. `dyn status` shows whether a node is down. If all
            are up, `dyn repair start` compares now, and says what fails.

      - alert: DynkvTransfersStalled
        expr: dynkv_transfers_stalled > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} transfers of partitions to or from node {{ $labels.node }} do not advance
          description: >-
            `dyn transfers` says what each of them waits for.

      - alert: DynkvQuotaNearlyFull
        expr: >-
          max by (job, bucket) (dynkv_bucket_quota_used_bytes / dynkv_bucket_quota_bytes) >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Bucket {{ $labels.bucket }} uses {{ $value | humanizePercentage }} of its quota
          description: >-
            Writes that would exceed the quota are refused. `dyn bucket list` shows the sizes.
            Delete keys, or raise the quota with `dyn bucket set BUCKET --quota SIZE`.

      - alert: DynkvHistoryFilling
        expr: max by (job) (dynkv_history_fill) >= 0.4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The history of {{ $labels.job }} is {{ $value | humanizePercentage }} full
          description: >-
            From 75% on, the properties of buckets cannot change. `dyn cluster history` shows what
            adds entries. Use buckets again instead of creating and dropping them.

      - alert: DynkvGarbageCollectionPaused
        expr: dynkv_gc_paused > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Deleted keys keep their disk space, because a member is unreachable
          description: >-
            `dyn status` names the member. Start it, or remove it with `dyn cluster plan --remove
            NODE`.

      # The value is the time until the disk is full, and at most a year. Garbage that waits for a
      # member is reported at once if a disk would fill within six hours. The nodes of an instance
      # share a disk.
      - alert: DynkvGarbageOverdue
        expr: >-
          (max by (job) (dynkv_gc_overdue_seconds > 1800
          or dynkv_gc_overdue_seconds{cause="member"} > 0 and on (job)
          sum by (job, instance) (deriv(dynkv_disk_live_bytes[15m])) * 6 * 3600
          > min by (job, instance) (dynkv_disk_free_bytes)) * 0)
          + clamp_max(min by (job) (min by (job, instance) (dynkv_disk_free_bytes)
          / clamp_min(sum by (job, instance) (deriv(dynkv_disk_live_bytes[15m])), 0.001)),
          365 * 86400)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Deleted and expired keys of {{ $labels.job }} are not collected (cause:
            {{ with printf "topk(1, dynkv_gc_overdue_seconds{job=%q})" $labels.job | query }}{{
            . | first | label "cause" }}{{ end }})
          description: >-
            {{ if lt $value 31536000.0 }}At this rate, a disk is full in {{ $value |
            humanizeDuration }}.{{ else }}No disk fills at this rate.{{ end }} `dyn diag` explains
            the cause. See "Garbage is overdue" in docs/troubleshooting.md.

      # The metric is 0 until the first backup. The target label `backups` changes that: with
      # "required" the alert also fires before the first backup, and with "none" it never fires.
      # A time far in the future comes from wrong clocks, and must not silence the alert.
      - alert: DynkvBackupOld
        expr: >-
          abs(time() - max by (job) (dynkv_backup_time_seconds{backups!="none"} > 0
          or dynkv_backup_time_seconds{backups="required"})) > 36 * 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: No complete backup of {{ $labels.job }} is younger than 36 hours
          description: >-
            The log of the scheduled backup says why it fails, and `dyn snapshot list` shows the
            time of the latest one. `dyn snapshot backup --to DIR` makes one now.

  - name: dynkv-gateways
    rules:
      - alert: DynkvGatewayFails
        expr: >-
          sum by (job, instance) (rate(dynkv_http_requests_total{answer="Failed"}[5m]))
          / sum by (job, instance) (rate(dynkv_http_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the HTTP requests to {{ $labels.instance }} fail
          description: >-
            If `dyn status` shows no problem, this gateway does not reach the nodes: look at its
            log, or run `dyn status` on its machine with its cluster file.
