# Run with `promtool test rules`, or `.ci/browser prometheus`.
rule_files: [alerts.yml]
tests:
  - name: a restart, a retired server and a client's wrong MAC wake nobody
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_cluster_ready', values: 1x19 0}
      - {series: 'difato_cluster_servers', values: 5x20}
      - {series: 'difato_cluster_term', values: 0x15 2x4}
      - {series: 'difato_server_healthy{server="0"}', values: 1x17 0 0 1}
      - {series: 'difato_server_healthy{server="1"}', values: 0x20}
      - {series: 'difato_server_retired{server="1"}', values: 1x20}
      - {series: 'difato_host_lost_timestamp_seconds', values: 0x20}
      - {series: 'difato_host_refusals_total{reason="dropped_order_mac"}', values: 0+1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: an outage
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_cluster_ready', values: 1x17 0x2}
      - {series: 'difato_cluster_servers', values: 3x20}
      - {series: 'difato_cluster_term', values: 0+1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoCannotOrder"}', value: 1}
          - {labels: '{alertname="DifatoFrequentSequencerChanges"}', value: 1}

  - name: etcd serves beside the front ends
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_service_split_spaces', values: 0x19 1}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoEtcdServesToo"}', value: 1}

  - name: one slow sync and a space that drops its oldest entries wake nobody
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_host_sync_seconds', values: 0x18 2 0}
      - {series: 'difato_space_used_bytes{space="chat"}', values: 100x20}
      - {series: 'difato_space_limit_bytes{space="chat"}', values: 100x20}
      - {series: 'difato_space_drops_oldest{space="chat"}', values: 1x20}
      - {series: 'difato_space_used_bytes{space="jobs"}', values: 79x20}
      - {series: 'difato_space_limit_bytes{space="jobs"}', values: 100x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: slow disks and full spaces
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_host_sync_seconds{server="0"}', values: 1.5x20}
      - {series: 'difato_guest_snapshot_write_seconds{server="1"}', values: 1.5x20}
      - {series: 'difato_space_used_bytes{space="jobs"}', values: 80x20}
      - {series: 'difato_space_limit_bytes{space="jobs"}', values: 100x20}
      - {series: 'difato_space_share_used_bytes{space="jobs"}', values: 40x20}
      - {series: 'difato_space_share_limit_bytes{space="jobs"}', values: 50x20}
      - {series: 'difato_space_drops_oldest{space="jobs"}', values: 0x20}
      - {series: 'difato_service_used_bytes', values: 80x20}
      - {series: 'difato_service_limit_bytes', values: 100x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoDiskSlow"}', value: 2}
          - {labels: '{alertname="DifatoSpaceNearlyFull"}', value: 1}
          - {labels: '{alertname="DifatoShareNearlyFull"}', value: 1}
          - {labels: '{alertname="DifatoServiceNearlyFull"}', value: 1}

  - name: guests near a limit, below it, and without one
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_guest_memory_bytes{server="0"}', values: 80x20}
      - {series: 'difato_guest_memory_limit_bytes{server="0"}', values: 100x20}
      - {series: 'difato_guest_memory_bytes{server="1"}', values: 79x20}
      - {series: 'difato_guest_memory_limit_bytes{server="1"}', values: 100x20}
      - {series: 'difato_guest_memory_bytes{server="2"}', values: 80x20}
      - {series: 'difato_guest_memory_limit_bytes{server="2"}', values: 0x20}
      - {series: 'difato_guest_disk_bytes{server="0"}', values: 79x20}
      - {series: 'difato_guest_disk_limit_bytes{server="0"}', values: 100x20}
      - {series: 'difato_guest_disk_bytes{server="1"}', values: 80x20}
      - {series: 'difato_guest_disk_limit_bytes{server="1"}', values: 100x20}
      - {series: 'difato_guest_disk_bytes{server="2"}', values: 80x20}
      - {series: 'difato_guest_disk_limit_bytes{server="2"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, server) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoGuestMemoryNearlyFull", server="0"}', value: 1}
          - {labels: '{alertname="DifatoGuestDiskNearlyFull", server="1"}', value: 1}

  - name: a capacity, which one server cannot hold
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_service_capacity_bytes', values: 60x20}
      - {series: 'difato_cluster_small_servers', values: 1x20}
      - {series: 'difato_guest_memory_bytes{server="0"}', values: 90x20}
      - {series: 'difato_guest_memory_limit_bytes{server="0"}', values: 100x20}
      - {series: 'difato_guest_memory_bytes{server="1"}', values: 90x20}
      - {series: 'difato_guest_memory_limit_bytes{server="1"}', values: 92x20}
    promql_expr_test:
      - expr: count by (alertname, server) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoServerTooSmall"}', value: 1}
          - {labels: '{alertname="DifatoGuestMemoryNearlyFull", server="1"}', value: 1}

  - name: no exporter
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoExporterDown"}', value: 1}

  - name: an exporter with old files
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_exporter_outdated', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoExporterOutdated"}', value: 1}

  - name: everything is wrong with one server
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_cluster_ready', values: 1x20}
      - {series: 'difato_cluster_healthy_servers', values: 2x20}
      - {series: 'difato_cluster_needed_servers', values: 2x20}
      - {series: 'difato_server_healthy', values: 0x20}
      - {series: 'difato_guest_behind_requests', values: 0+5000x20}
      - {series: 'difato_host_ring_used_bytes', values: 95x20}
      - {series: 'difato_host_ring_size_bytes', values: 100x20}
      - {series: 'difato_guest_snapshots_fail', values: 1x20}
      - {series: 'difato_guest_checkpoints_differing_total', values: 0x10 1x9}
      - {series: 'difato_host_refusals_total{reason="bad_heads"}', values: 0x10 1x9}
      - {series: 'difato_host_refusals_total{reason="links_refused"}', values: 0+1x20}
      - {series: 'difato_host_lost_timestamp_seconds', values: 0x10 600x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoServerUnhealthy"}', value: 1}
          - {labels: '{alertname="DifatoNoSpareServer"}', value: 1}
          - {labels: '{alertname="DifatoServerBehind"}', value: 1}
          - {labels: '{alertname="DifatoRingNearlyFull"}', value: 1}
          - {labels: '{alertname="DifatoSnapshotsFail"}', value: 1}
          - {labels: '{alertname="DifatoStateDiffers"}', value: 1}
          - {labels: '{alertname="DifatoGuestWritesNoise"}', value: 1}
          - {labels: '{alertname="DifatoStrangerOnTrustedNetwork"}', value: 1}
          - {labels: '{alertname="DifatoRequestsMayBeLost"}', value: 1}

  - name: repairs are reported for a while, and ordinary replacements are not
    interval: 5m
    input_series:
      - {series: 'up{job="difato"}', values: 1x300}
      - {series: 'difato_guest_uptime_seconds{server="0"}', values: 0+300x300}
      - {series: 'difato_guest_uptime_seconds{server="1"}', values: 0+300x300}
      - {series: 'difato_guest_uptime_seconds{server="2"}', values: 0+300x300}
      - {series: 'difato_guest_replaced{server="0", cause="turn"}', values: 1x300}
      - {series: 'difato_guest_replaced{server="1", cause="silent"}', values: 1x300}
      - {series: 'difato_guest_replaced{server="2", cause="state_differs"}', values: 1x300}
      - {series: 'difato_guest_replacement_overdue{server="0"}', values: 1x10 0x290}
      - {series: 'difato_guest_replacement_overdue{server="1"}', values: 0x3 1 0x290}
      - {series: 'difato_guest_turns_missed{server="0"}', values: 3x10 0x290}
      - {series: 'difato_guest_turns_missed{server="1"}', values: 2x10 0x290}
      - {series: 'difato_host_agent_hangs_total{server="0"}', values: 0 1x300}
      - {series: 'difato_guest_crashing_request{server="0"}', values: 0x300}
      - {series: 'difato_guest_crashing_request{server="1"}', values: 7x10 0x290}
      - {series: 'difato_guest_snapshot_mended_timestamp_seconds{server="0"}', values: 60x300}
      - {series: 'difato_guest_snapshot_mended_timestamp_seconds{server="2"}', values: 1e15x300}
      - {series: 'difato_host_mended_timestamp_seconds{server="1"}', values: 60x300}
      - {series: 'difato_host_mended_timestamp_seconds{server="2"}', values: 0x300}
    promql_expr_test:
      - expr: count by (alertname, server) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DifatoReplacementOverdue", server="0"}', value: 1}
          - {labels: '{alertname="DifatoReplacementStuck", server="0"}', value: 1}
          - {labels: '{alertname="DifatoGuestReplacedForFault", server="1"}', value: 1}
          - {labels: '{alertname="DifatoStateDiffers", server="2"}', value: 1}
          - {labels: '{alertname="DifatoHostAgentHung", server="0"}', value: 1}
          - {labels: '{alertname="DifatoRequestCrashesGuest", server="1"}', value: 1}
          - {labels: '{alertname="DifatoFilesMended", server="0"}', value: 1}
          - {labels: '{alertname="DifatoFilesMended", server="1"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 23h
        exp_samples:
          - {labels: '{alertname="DifatoFilesMended"}', value: 2}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples: []

  - name: snapshots that differ need f+1 guests, and then blame no single server
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x20}
      - {series: 'difato_guest_snapshots_differ{server="0"}', values: 1x20}
      - {series: 'difato_cluster_snapshots_differ', values: 0x4 1x4 0 1x3 0x5}
      - {series: 'difato_guest_checkpoints_differing_total{server="2"}', values: 0x5 1x14}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DifatoSnapshotsDiffer", severity="critical"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="DifatoStateDiffers"}', value: 1}

  - name: a front end is named for as long as it lacks its key
    interval: 1m
    input_series:
      - {series: 'difato_etcd_lacks_key{instance="app"}', values: 0 0 1 1 0 0}
    alert_rule_test:
      - {alertname: DifatoFrontEndLacksKey, eval_time: 1m, exp_alerts: []}
      - alertname: DifatoFrontEndLacksKey
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, instance: app}
            exp_annotations:
              summary: The front end app lacks the key of its space.
              description: All its calls fail. Its log names the key file, and says how to get it.
      - {alertname: DifatoFrontEndLacksKey, eval_time: 5m, exp_alerts: []}

  - name: a certificate warns 14 days before its end, is critical from the last day, until renewed
    interval: 1m
    input_series:
      - series: 'difato_etcd_certificate_expiry_timestamp_seconds{instance="a", file="cert-file"}'
        values: 1209720x5 9000000x5
      - series: 'difato_etcd_certificate_expiry_timestamp_seconds{instance="b", file="trusted-ca-file"}'
        values: 9000000x1 86400x2 1x2 9000000x3
    alert_rule_test:
      - {alertname: DifatoCertificateExpiresSoon, eval_time: 1m, exp_alerts: []}
      - {alertname: DifatoCertificateExpires, eval_time: 1m, exp_alerts: []}
      - alertname: DifatoCertificateExpiresSoon
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, file: cert-file}
            exp_annotations:
              summary: A certificate of a ends within 14 days.
              description: Renew it in --cert-file. The front end needs no restart.
      - alertname: DifatoCertificateExpires
        eval_time: 3m
        exp_alerts: &ending
          - exp_labels: {severity: critical, instance: b, file: trusted-ca-file}
            exp_annotations:
              summary: A certificate of b ends within a day, or has ended.
              description: Renew it in --trusted-ca-file, or remove it if nothing uses it.
      - {alertname: DifatoCertificateExpires, eval_time: 6m, exp_alerts: *ending}
      - {alertname: DifatoCertificateExpiresSoon, eval_time: 9m, exp_alerts: []}
      - {alertname: DifatoCertificateExpires, eval_time: 9m, exp_alerts: []}

  - name: one wrong answer names its guest within a minute, and for an hour
    interval: 15s
    input_series:
      - {series: 'process_start_time_seconds{instance="old"}', values: -9000x300}
      - {series: 'difato_etcd_wrong_answers_total{instance="old", server="0"}', values: 0x300}
      - {series: 'difato_etcd_wrong_answers_total{instance="old", server="1"}', values: 7x300}
      - {series: 'difato_etcd_wrong_answers_total{instance="old", server="2"}', values: 0x4 1x295}
      - {series: 'process_start_time_seconds{instance="new"}', values: _x20 290x280}
      - {series: 'difato_etcd_wrong_answers_total{instance="new", server="0"}', values: _x20 3x280}
      - {series: 'difato_etcd_wrong_answers_total{instance="new", server="1"}', values: _x20 0x280}
    alert_rule_test:
      - {alertname: DifatoGuestLiesToClients, eval_time: 1m, exp_alerts: []}
      - alertname: DifatoGuestLiesToClients
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, instance: old, server: "2"}
            exp_annotations:
              summary: Guest 2 gave old wrong answers.
              description: >-
                The front end did not believe them. If most other guests were broken into, this one
                is honest, so first see "One server disagrees with the others" in
                docs/tasks/theft.md, and copy away the older backups. Then replace the guest: run
                `sudo systemctl restart difato-server` on server 2, while
                `difato status` shows all others as healthy.
      - {alertname: DifatoGuestLiesToClients, eval_time: 70m, exp_alerts: []}
    promql_expr_test:
      - expr: count by (instance, server) (ALERTS{alertname="DifatoGuestLiesToClients"})
        eval_time: 55m
        exp_samples:
          - {labels: '{instance="old", server="2"}', value: 1}
          - {labels: '{instance="new", server="0"}', value: 1}

  - name: an old or missing backup and a lasting failure fire, and a new cluster and a retry do not
    interval: 1m
    input_series:
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="daily"}', values: 93600x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="new"}', values: 93600x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="none"}', values: 93600x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="old"}', values: 93600x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="daily"}', values: 86400+60x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="new"}', values: _x20 Inf+0x20}
      - {series: 'difato_cluster_backup_age_seconds{instance="none"}', values: Inf+0x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="old"}', values: 93600+60x40}
      - {series: 'difato_guest_backup_failure{server="0"}', values: 0x25 1x15}
      - {series: 'difato_guest_backup_failure{server="1"}', values: 3x40}
    promql_expr_test:
      - expr: >-
          count without (alertstate, severity)
          (ALERTS{alertstate="firing", alertname=~"DifatoBackup.*"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="DifatoBackupIsOld", instance="none"}', value: 1}
          - {labels: '{alertname="DifatoBackupIsOld", instance="old"}', value: 1}
          - {labels: '{alertname="DifatoBackupFails", server="1"}', value: 1}

  - name: the alerts follow the period, and backups that stay on the hosts fire once
    interval: 1m
    input_series:
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="fine"}', values: 1800x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="fine"}', values: 600x40}
      - {series: 'difato_cluster_shipped_backup_age_seconds{instance="fine"}', values: 1200x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="late"}', values: 1800x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="late"}', values: 1860+60x40}
      - {series: 'difato_cluster_shipped_backup_age_seconds{instance="late"}', values: 1860+60x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="stuck"}', values: 1800x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="stuck"}', values: 600x40}
      - {series: 'difato_cluster_shipped_backup_age_seconds{instance="stuck"}', values: 1860+60x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="never"}', values: 93600x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="never"}', values: 1860+60x40}
      - {series: 'difato_cluster_shipped_backup_age_seconds{instance="never"}', values: Inf+0x40}
      - {series: 'difato_cluster_backup_age_limit_seconds{instance="trial"}', values: 93600x40}
      - {series: 'difato_cluster_backup_age_seconds{instance="trial"}', values: Inf+0x40}
      - {series: 'difato_cluster_shipped_backup_age_seconds{instance="trial"}', values: Inf+0x40}
    promql_expr_test:
      - expr: >-
          count without (alertstate, severity)
          (ALERTS{alertstate="firing", alertname=~"DifatoBackup.*"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="DifatoBackupIsOld", instance="late"}', value: 1}
          - {labels: '{alertname="DifatoBackupIsOld", instance="trial"}', value: 1}
          - {labels: '{alertname="DifatoBackupIsNotShipped", instance="stuck"}', value: 1}
          - {labels: '{alertname="DifatoBackupIsNotShipped", instance="never"}', value: 1}

  - name: a server has another history until it is rebuilt
    interval: 1m
    input_series:
      - {series: 'up{job="difato"}', values: 1x30}
      - {series: 'difato_server_history_differs{server="0"}', values: 0x30}
      - {series: 'difato_server_history_differs{server="1"}', values: 1x10 0x20}
    promql_expr_test:
      - expr: count by (alertname, server) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="DifatoHistoriesDiffer", server="1"}', value: 1}
      - expr: ALERTS
        eval_time: 20m
        exp_samples: []
