# Alerting rules for `difato exporter` and `difato etcd`. See docs/tasks/monitoring.md.
#
# A compromised guest can report anything. So "critical" rules use only what f+1 servers say, and a
# single guest can cause only warnings.
groups:
  - name: difato
    rules:
      - alert: DifatoCannotOrder
        expr: difato_cluster_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster cannot order requests.
          description: Clients get no answers. /readyz and `difato status` give the reason.

      - alert: DifatoHistoriesDiffer
        expr: difato_server_history_differs == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.server }} has another history. Answered writes may be missing.
          description: >-
            A machine was probably put back from a snapshot. `difato status` prints the commands:
            stop all servers that it names, move their registers and snapshots aside, keep those,
            and only then start the servers again. If no disk was put back, see "One server
            disagrees with the others" in docs/tasks/theft.md.

      # New guests need up to half a minute to notice it again, and the alert lasts through that.
      - alert: DifatoSnapshotsDiffer
        expr: max_over_time(difato_cluster_snapshots_differ[2m]) == 1
        labels: {severity: critical}
        annotations:
          summary: The guests' snapshots differ, and the cluster will stop.
          description: >-
            No checkpoint becomes stable, so the cluster serves only until its rings are full.
            Equal states must give equal snapshots, and `application::check` finds such faults.
            Correct the program, take a backup, and restore it with `--guest FIXED --replay`.
            See "The snapshots differ" in docs/tasks/troubleshooting.md.

      - alert: DifatoEtcdServesToo
        expr: difato_service_split_spaces > 0
        labels: {severity: critical}
        annotations:
          summary: After a take-over or hand-back, etcd and the front ends both serve.
          description: >-
            Their data can differ, so stop the programs that write. `difato status` names the
            space. See "If both sides serve" in docs/tasks/moving-from-etcd.md.

      - alert: DifatoExporterDown
        expr: up{job="difato"} == 0 or absent(up{job="difato"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot reach the exporter.
          description: No other alert can fire. Check `difato exporter` and the job's name.

      - alert: DifatoExporterOutdated
        expr: difato_exporter_outdated == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The cluster has newer keys than the exporter.
          description: >-
            No other alert can fire. Copy cluster.toml and keys/operator.key from the operator's
            folder to the exporter's.

      - alert: DifatoServerUnhealthy
        expr: >-
          avg_over_time(difato_server_healthy[2m]) < 0.75
          unless difato_server_retired == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} is not healthy.
          description: >-
            It is down, cut off, stuck or does not vote, and has not come back by itself yet.
            `difato status` gives the reason.

      - alert: DifatoNoSpareServer
        expr: >-
          difato_cluster_healthy_servers <= difato_cluster_needed_servers
          and difato_cluster_ready == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: One more fault may stop the cluster.
          description: Repair the servers that `difato status` names.

      - alert: DifatoFrequentSequencerChanges
        expr: delta(difato_cluster_term[15m]) > 2 * difato_cluster_servers
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The sequencer keeps changing.
          description: Each change pauses the service. The guests' logs say why they left a term.

      - alert: DifatoServerBehind
        expr: difato_guest_behind_requests > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} does not keep up.
          description: Check its processor, its disk and the trusted network.

      - alert: DifatoRingNearlyFull
        expr: difato_host_ring_used_bytes / difato_host_ring_size_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A ring on server {{ $labels.server }} is nearly full.
          description: Checkpoints do not free stream {{ $labels.stream }}. Check the guests' disks.

      - alert: DifatoSnapshotsFail
        expr: difato_guest_snapshots_fail == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} cannot store snapshots.
          description: Its disk is full or broken. See the guest's log.

      - alert: DifatoDiskSlow
        expr: >-
          max_over_time(difato_host_sync_seconds[1m]) >= 0.5
          or max_over_time(difato_guest_snapshot_write_seconds[1m]) >= 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The disk of server {{ $labels.server }} is slow or does not respond.
          description: Requests may time out. Check the disk, and what else writes to it.

      - alert: DifatoGuestMemoryNearlyFull
        expr: >-
          difato_guest_memory_bytes / (difato_guest_memory_limit_bytes > 0) >= 0.95
          or (difato_guest_memory_bytes / (difato_guest_memory_limit_bytes > 0) >= 0.8
          unless ignoring (server) difato_service_capacity_bytes)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.server }} uses {{ $value | humanizePercentage }} of its memory.
          description: >-
            All guests hold the same state, so all may reach the limit at once.
            Raise `memory` in server.toml, and restart one server at a time.

      - alert: DifatoGuestDiskNearlyFull
        expr: >-
          difato_guest_disk_bytes / (difato_guest_disk_limit_bytes > 0) >= 0.95
          or (difato_guest_disk_bytes / (difato_guest_disk_limit_bytes > 0) >= 0.8
          unless ignoring (server) difato_service_capacity_bytes)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.server }} uses {{ $value | humanizePercentage }} of its disk.
          description: >-
            All guests hold the same state, so all may reach the limit at once.
            Raise `disk` in server.toml, and restart one server at a time.

      - alert: DifatoSpaceNearlyFull
        expr: >-
          difato_space_used_bytes / difato_space_limit_bytes >= 0.8
          unless difato_space_drops_oldest == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The space {{ $labels.space }} is {{ $value | humanizePercentage }} full.
          description: >-
            Writes fail once it is full. Delete entries, or run
            `difato space change {{ $labels.space }} --client 0 --bytes SIZE`.

      - alert: DifatoShareNearlyFull
        expr: >-
          difato_space_share_used_bytes / difato_space_share_limit_bytes >= 0.8
          unless difato_space_drops_oldest == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A client has nearly used its share of the space {{ $labels.space }}.
          description: >-
            Its writes fail once the share is full. Delete entries, or run
            `difato space change {{ $labels.space }} --client 0 --per-client SIZE`.

      - alert: DifatoServiceNearlyFull
        expr: difato_service_used_bytes / difato_service_limit_bytes >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The coordination service is {{ $value | humanizePercentage }} full.
          description: Delete entries, or run `difato settings --client 0 --capacity SIZE`.

      - alert: DifatoServerTooSmall
        expr: difato_cluster_small_servers > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A server cannot hold the capacity of the coordination service.
          description: Clients can exhaust its memory or disk. `difato status` names the remedy.

      - alert: DifatoStateDiffers
        expr: >-
          (increase(difato_guest_checkpoints_differing_total[1h]) > 0
          or (difato_guest_uptime_seconds < 3600
          and ignoring (cause) difato_guest_replaced{cause="state_differs"}))
          unless ignoring (server) max_over_time(difato_cluster_snapshots_differ[2m]) == 1
        labels: {severity: warning}
        annotations:
          summary: The state of server {{ $labels.server }} differed from the others.
          description: >-
            Such a guest replaces itself. Its memory may be faulty, or the application not
            deterministic.
            Most other guests may instead have been broken into, so first copy away the older
            backups and this server's files. See "One server disagrees with the others" in
            docs/tasks/theft.md.

      - alert: DifatoReplacementOverdue
        expr: difato_guest_replacement_overdue == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.server }} was not replaced in its turn.
          description: >-
            A break-in would last. A guard waits while other servers are away:
            `difato status` and difato_guest_replacement_blocked name them.

      - alert: DifatoReplacementStuck
        expr: difato_guest_turns_missed > 2
        labels: {severity: warning}
        annotations:
          summary: The guard could not force the turn of guest {{ $labels.server }}.
          description: >-
            No other guest wrote records. Confirm that in the server's log. This guest may then hold
            the last copy of the state, so bring back the other servers before you restart it.

      - alert: DifatoGuestReplacedForFault
        expr: >-
          difato_guest_replaced{cause=~"convicted|offence|silent|exited"}
          and ignoring (cause) difato_guest_uptime_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.server }} was replaced out of turn ({{ $labels.cause }}).
          description: >-
            A clean guest runs, and the server's log has the details.
            After "convicted" or "offence", assume a break-in.

      - alert: DifatoHostAgentHung
        expr: increase(difato_host_agent_hangs_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The host agent of server {{ $labels.server }} hung, and was restarted.
          description: If this repeats, check the machine and its disk.

      - alert: DifatoRequestCrashesGuest
        expr: max_over_time(difato_guest_crashing_request[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The guests of server {{ $labels.server }} keep ending in one call.
          description: >-
            `difato status` and the server's log name the request or the call of the application,
            and the steps in docs/tasks/troubleshooting.md.

      - alert: DifatoFilesMended
        expr: >-
          abs(time() - (difato_guest_snapshot_mended_timestamp_seconds > 0)) < 86400
          or abs(time() - (difato_host_mended_timestamp_seconds > 0)) < 86400
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} has mended damaged files.
          description: >-
            Unless it lost power or was put back from a snapshot, its disk may be dying.
            Check `dmesg` and `smartctl -a`.

      - alert: DifatoGuestWritesNoise
        expr: >-
          increase(difato_host_refusals_total{
          reason=~"bad_heads|dropped_framing|dropped_malformed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.server }} wrote what no correct guest writes.
          description: Its host refused it. Treat the guest as compromised, and replace it.

      # The second part is for lies before a front end's first scrape.
      - alert: DifatoGuestLiesToClients
        expr: >-
          increase(difato_etcd_wrong_answers_total[1h]) > 0
          or (difato_etcd_wrong_answers_total > 0
          and ignoring (server) time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.server }} gave {{ $labels.instance }} wrong answers.
          description: >-
            The front end did not believe them. If most other guests were broken into, this one
            is honest, so first see "One server disagrees with the others" in
            docs/tasks/theft.md, and copy away the older backups. Then replace the guest: run
            `sudo systemctl restart difato-server` on server {{ $labels.server }}, while
            `difato status` shows all others as healthy.

      - alert: DifatoFrontEndLacksKey
        expr: difato_etcd_lacks_key == 1
        labels: {severity: critical}
        annotations:
          summary: The front end {{ $labels.instance }} lacks the key of its space.
          description: All its calls fail. Its log names the key file, and says how to get it.

      - alert: DifatoCertificateExpiresSoon
        expr: difato_etcd_certificate_expiry_timestamp_seconds - time() < 14 * 86400 >= 86400
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $labels.instance }} ends within 14 days.
          description: Renew it in --{{ $labels.file }}. The front end needs no restart.

      - alert: DifatoCertificateExpires
        expr: difato_etcd_certificate_expiry_timestamp_seconds - time() < 86400
        labels: {severity: critical}
        annotations:
          summary: A certificate of {{ $labels.instance }} ends within a day, or has ended.
          description: Renew it in --{{ $labels.file }}, or remove it if nothing uses it.

      - alert: DifatoBackupIsOld
        expr: difato_cluster_backup_age_seconds > difato_cluster_backup_age_limit_seconds
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Most servers have no backup, or are late with their next one.
          description: Run `difato status`. It names the cause, or how to switch the backups on.

      - alert: DifatoBackupIsNotShipped
        expr: >-
          difato_cluster_shipped_backup_age_seconds > difato_cluster_backup_age_limit_seconds
          and difato_cluster_backup_age_seconds <= difato_cluster_backup_age_limit_seconds
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Most servers make backups, but have shipped no recent one.
          description: Such backups are lost with the servers. `difato status` says what to do.

      - alert: DifatoBackupFails
        expr: difato_guest_backup_failure > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} cannot make or ship its backup.
          description: Read `sudo journalctl -t difato-backup` on its machine.

      - alert: DifatoStrangerOnTrustedNetwork
        expr: increase(difato_host_refusals_total{reason="links_refused"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Host {{ $labels.server }} keeps refusing a peer.
          description: A host has wrong keys, or the trusted network is not private.

      - alert: DifatoRequestsMayBeLost
        expr: time() - (difato_host_lost_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} lost data in a power failure.
          description: Requests that were answered just before it may be missing.
