# `promtool test rules` checks with these that a sick cluster raises each alert.
rule_files: [alerts.yml]

tests:
  - name: everything is wrong
    interval: 1m
    input_series:
      - { series: 'dynkv_members{job="c", node="n1"}', values: 3x130 }
      - { series: 'dynkv_serving{job="c", node="n1"}', values: 1x130 }
      - { series: 'dynkv_serving{job="c", node="n2"}', values: 0x130 }
      - { series: 'dynkv_peers_up{job="c", node="n1"}', values: 1x130 }
      - { series: 'dynkv_partitions_without_majority{job="c", node="n1"}', values: 7x130 }
      - { series: 'dynkv_partitions_waiting{job="c", node="n1"}', values: 2x130 }
      - { series: 'dynkv_certificate_expiry_time_seconds{job="c", node="n1"}', values: 9000x130 }
      - { series: 'dynkv_clock_error_ms{job="c", node="n1"}', values: -90000x130 }
      - { series: 'dynkv_requests_total{job="c", operation="Get", outcome="Done"}', values: 0+50x130 }
      - { series: 'dynkv_requests_total{job="c", operation="Get", outcome="Unknown"}', values: 0+1x130 }
      - { series: 'dynkv_request_seconds_bucket{job="c", operation="Get", le="0.2"}', values: 0+1x130 }
      - { series: 'dynkv_request_seconds_bucket{job="c", operation="Get", le="0.4"}', values: 0+9x130 }
      - { series: 'dynkv_request_seconds_bucket{job="c", operation="Get", le="+Inf"}', values: 0+9x130 }
      - { series: 'dynkv_requests_refused_memory{job="c", node="n1"}', values: 0+1x130 }
      - { series: 'dynkv_puts_refused_siblings_total{job="c", node="n1"}', values: 0+1x130 }
      - { series: 'dynkv_puts_refused_context_entries_total{job="c", node="n1"}', values: 0x130 }
      - { series: 'dynkv_store_failed{job="c", node="n1"}', values: 0x130 }
      - { series: 'dynkv_disk_stalled{job="c", node="n1"}', values: 0x130 }
      - { series: 'dynkv_disk_nearly_full{job="c", node="n1"}', values: 1x130 }
      - { series: 'dynkv_disk_free_bytes{job="c", node="n1"}', values: 10x130 }
      - { series: 'dynkv_disk_bytes{job="c", node="n1"}', values: 90x130 }
      - { series: 'dynkv_journal_bytes{job="c", node="n1"}', values: 0+10x130 }
      - { series: 'dynkv_journal_bytes_max{job="c", node="n1"}', values: 128x130 }
      - { series: 'dynkv_records_unhealed{job="c", node="n1"}', values: 1x130 }
      - { series: 'dynkv_oldest_hint_seconds{job="c", node="n1"}', values: 0+60x130 }
      - { series: 'dynkv_hints_refused_full_total{job="c", node="n1"}', values: 0x130 }
      - { series: 'dynkv_hints_not_placed_total{job="c", node="n1"}', values: 0+1x130 }
      - { series: 'dynkv_comparison_age_seconds{job="c", node="n1"}', values: 0+60x130 }
      - { series: 'dynkv_transfers_stalled{job="c", node="n1"}', values: 1x130 }
      - { series: 'dynkv_bucket_quota_used_bytes{job="c", bucket="full"}', values: 90x130 }
      - { series: 'dynkv_bucket_quota_bytes{job="c", bucket="full"}', values: 100x130 }
      - { series: 'dynkv_bucket_quota_used_bytes{job="c", bucket="b"}', values: 89x130 }
      - { series: 'dynkv_bucket_quota_bytes{job="c", bucket="b"}', values: 100x130 }
      - { series: 'dynkv_history_fill{job="c", node="n1"}', values: 0.4x130 }
      - { series: 'dynkv_gc_paused{job="c", node="n1"}', values: 1x130 }
      - { series: 'dynkv_http_requests_total{job="c", instance="i", answer="Ok"}', values: 0+9x130 }
      - { series: 'dynkv_http_requests_total{job="c", instance="i", answer="Failed"}', values: 0+1x130 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="DynkvCertificateExpires"}', value: 1 }
          - { labels: '{alertname="DynkvClockWrong"}', value: 1 }
          - { labels: '{alertname="DynkvDamageNotHealed"}', value: 1 }
          - { labels: '{alertname="DynkvDataLost"}', value: 1 }
          - { labels: '{alertname="DynkvDiskFailed"}', value: 1 }
          - { labels: '{alertname="DynkvDiskSpaceLow"}', value: 1 }
          - { labels: '{alertname="DynkvGarbageCollectionPaused"}', value: 1 }
          - { labels: '{alertname="DynkvGatewayFails"}', value: 1 }
          - { labels: '{alertname="DynkvHintsOld"}', value: 1 }
          - { labels: '{alertname="DynkvHintsRefused"}', value: 1 }
          - { labels: '{alertname="DynkvHistoryFilling"}', value: 1 }
          - { labels: '{alertname="DynkvJournalsLarge"}', value: 1 }
          - { labels: '{alertname="DynkvMemberDown"}', value: 1 }
          - { labels: '{alertname="DynkvNoMajority"}', value: 1 }
          - { labels: '{alertname="DynkvOverloaded"}', value: 1 }
          - { labels: '{alertname="DynkvPeerUnreachable"}', value: 1 }
          - { labels: '{alertname="DynkvQuotaNearlyFull"}', value: 1 }
          - { labels: '{alertname="DynkvReplicasNotCompared"}', value: 1 }
          - { labels: '{alertname="DynkvRequestsFail"}', value: 1 }
          - { labels: '{alertname="DynkvRequestsSlow"}', value: 1 }
          - { labels: '{alertname="DynkvSiblingsRefused"}', value: 1 }
          - { labels: '{alertname="DynkvTransfersStalled"}', value: 1 }

  - name: overdue garbage names its cause, and the time until a disk is full
    interval: 1m
    input_series:
      # A change of the cause does not delay the alert.
      - series: 'dynkv_gc_overdue_seconds{job="late", node="n1", cause="backlog"}'
        values: 1900x18 stale
      - series: 'dynkv_gc_overdue_seconds{job="late", node="n1", cause="clock"}'
        values: _x19 1900 1900
      - { series: 'dynkv_disk_live_bytes{job="late", node="n1"}', values: 5x20 }
      - { series: 'dynkv_disk_free_bytes{job="late", node="n1"}', values: 1e9x20 }
      - { series: 'dynkv_gc_overdue_seconds{job="fills", node="n1", cause="member"}', values: 9x20 }
      # Alone, each node would need eight hours. Two of them share a disk.
      - { series: 'dynkv_disk_live_bytes{job="fills", instance="a", node="n1"}', values: 0+60x20 }
      - { series: 'dynkv_disk_free_bytes{job="fills", instance="a", node="n1"}', values: 28800x20 }
      - { series: 'dynkv_disk_live_bytes{job="fills", instance="b", node="n2"}', values: 0+60x20 }
      - { series: 'dynkv_disk_free_bytes{job="fills", instance="b", node="n2"}', values: 28800x20 }
      - { series: 'dynkv_disk_live_bytes{job="fills", instance="b", node="n3"}', values: 0+60x20 }
      - { series: 'dynkv_disk_free_bytes{job="fills", instance="b", node="n3"}', values: 28800x20 }
      - series: 'dynkv_gc_overdue_seconds{job="well", node="n1", cause="backlog"}'
        values: 600x20
      - { series: 'dynkv_disk_live_bytes{job="well", node="n1"}', values: 0+60000x20 }
      - { series: 'dynkv_disk_free_bytes{job="well", node="n1"}', values: 7200000x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: DynkvGarbageOverdue
        exp_alerts:
          - exp_labels: { job: late, severity: warning }
            exp_annotations:
              summary: "Deleted and expired keys of late are not collected (cause: clock)"
              description: >-
                No disk fills at this rate. `dyn diag` explains the cause. See "Garbage is overdue"
                in docs/troubleshooting.md.
          - exp_labels: { job: fills, severity: warning }
            exp_annotations:
              summary: "Deleted and expired keys of fills are not collected (cause: member)"
              description: >-
                At this rate, a disk is full in 4h 0m 0s. `dyn diag` explains the cause. See
                "Garbage is overdue" in docs/troubleshooting.md.

  - name: there are no metrics
    interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DynkvNoMetrics"}', value: 1 }

  - name: two of three clusters vanish, and one of them keeps its targets
    interval: 4m
    input_series:
      - { series: 'dynkv_serving{job="well", node="n1"}', values: 1x400 }
      - { series: 'dynkv_serving{job="down", node="n1"}', values: 1 1 stale _x380 1x20 }
      - { series: 'up{job="down", instance="n1"}', values: 1 1 0x380 1x20 }
      - { series: 'dynkv_serving{job="deleted", node="n1"}', values: 1 1 stale }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DynkvClusterGone", job="deleted"}', value: 1 }
          - { labels: '{alertname="DynkvClusterGone", job="down"}', value: 1 }
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="DynkvClusterGone", job="down"}', value: 1 }
      - expr: ALERTS
        eval_time: 26h
        exp_samples: []

  - name: backups are made, have stopped, or are not wanted
    interval: 4m
    input_series:
      - { series: 'dynkv_backup_time_seconds{job="made", node="n1"}', values: 1x360 86400x240 }
      # A new disk knows of no backup, and a node that was down has missed one.
      - { series: 'dynkv_backup_time_seconds{job="made", node="n2", backups="required"}', values: 0x600 }
      - { series: 'dynkv_backup_time_seconds{job="made", node="n3"}', values: 1x600 }
      - { series: 'dynkv_backup_time_seconds{job="stopped", node="n1"}', values: 1x600 }
      - { series: 'dynkv_backup_time_seconds{job="future", node="n1"}', values: 9000000x600 }
      - { series: 'dynkv_backup_time_seconds{job="never", node="n1"}', values: 0x600 }
      - { series: 'dynkv_backup_time_seconds{job="once", backups="none"}', values: 1x600 }
      - { series: 'dynkv_backup_time_seconds{job="due", backups="required"}', values: 0x600 }
    promql_expr_test:
      - expr: ALERTS{alertname="DynkvBackupOld", job="stopped"}
        eval_time: 35h
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="DynkvBackupOld", alertstate="firing"})
        eval_time: 38h
        exp_samples:
          - { labels: '{job="due"}', value: 1 }
          - { labels: '{job="future"}', value: 1 }
          - { labels: '{job="stopped"}', value: 1 }

  - name: a credential ends soon, and an address is outdated
    interval: 1m
    input_series:
      - { series: 'dynkv_credential_expiry_time_seconds{client="a", node="n1"}', values: 86400x15 }
      - { series: 'dynkv_credential_expiry_time_seconds{client="a", node="n2"}', values: 86400x15 }
      - { series: 'dynkv_credential_expiry_time_seconds{client="b", node="n1"}', values: 864000x15 }
      - { series: 'dynkv_outdated_addresses{node="n1"}', values: 1x15 }
      - { series: 'dynkv_outdated_addresses{node="n2"}', values: 0x15 }
    promql_expr_test:
      - expr: >-
          count by (alertname, client, node)
          (ALERTS{alertstate="firing", alertname!="DynkvNoMetrics"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="DynkvAddressesOutdated", node="n1"}', value: 1 }
          - { labels: '{alertname="DynkvCredentialExpires", client="a"}', value: 1 }
