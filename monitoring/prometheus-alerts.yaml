# Prometheus alerting rules for Shoal (docs/operating/monitoring.md). They expect a scrape job named
# "shoal" with every peer as a target. To monitor several clusters, give the targets of each one a
# label, such as "cluster"; the alerts keep it.
groups:
  - name: shoal
    rules:
      - alert: ShoalHealthError
        # All peers report the problems of the cluster. They become one alert per code, unless it is a consequence.
        expr: max without (instance) (shoal_health_detail{severity="error"} unless ignoring (severity) shoal_health_consequence)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Shoal reports the error {{ $labels.code }}.
          description: Run "shoal status", which names the cause and the next step.

      - alert: ShoalHealthWarning
        # The delay covers a reboot and its resync.
        expr: max without (instance) (shoal_health_detail{severity="warn"} unless ignoring (severity) (shoal_health_planned or shoal_health_consequence))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Shoal reports the warning {{ $labels.code }}.
          description: Run "shoal status", which names the cause and the next step.

      - alert: ShoalPeerUnreachable
        # The target's last report names its peer, and the leader says whether that is in maintenance.
        expr: >-
          up{job="shoal"} == 0 unless ignoring (peer)
          (last_over_time(shoal_peer_info[1d]) and ignoring (instance) shoal_peer_maintenance == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          description: Check the peer and its daemon. "shoal status" on another peer shows whether clients are affected.

      - alert: ShoalClusterUnreachable
        # No peer is left that could report a problem.
        expr: max without (instance) (up{job="shoal"}) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any peer.
          description: Check the peers, the network and the credentials of the scrape job.

      - alert: ShoalDataProcessDown
        expr: shoal_control_connected == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The data process on {{ $labels.instance }} is not running, or hangs.
          description: The peer probably serves no I/O. Check log/data.log in its peer directory.

      - alert: ShoalVolumeBlocked
        expr: shoal_volume_health == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: I/O on volume {{ $labels.volume }} is blocked.
          description: Run "shoal status" on {{ $labels.instance }}.

      - alert: ShoalVolumeErrors
        expr: sum without (op) (increase(shoal_volume_errors_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: Operations on volume {{ $labels.volume }} have failed.
          description: Run "shoal status" to check for full disks and lost blocks.

      - alert: ShoalVolumeSlow
        # A volume that spends most of its time waiting at its own limit is as fast as it may be.
        expr: >-
          histogram_quantile(0.99, rate(shoal_volume_op_seconds_bucket{op=~"read|write"}[5m])) > 0.5
          unless ignoring (op) rate(shoal_volume_throttled_seconds_total[5m])
          > 0.5 * sum without (op) (rate(shoal_volume_op_seconds_sum[5m]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The p99 {{ $labels.op }} latency of volume {{ $labels.volume }} exceeds 0.5 s.
          description: Run "shoal top --sort latency". Its column WAITS_FOR names the cause.

      - alert: ShoalPathFlapping
        # The health codes cover lasting faults. Short ones would never outlast their delay.
        expr: changes(shoal_path_up[1h]) >= 10
        labels:
          severity: warning
        annotations:
          summary: The path from {{ $labels.instance }} to {{ $labels.address }} keeps failing.
          description: Run "shoal peer links", and check the cables and ports of that network.

      - alert: ShoalPolicyFillingUp
        expr: max without (instance) (predict_linear(shoal_policy_available_bytes[6h], 3 * 86400)) < 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Policy {{ $labels.policy }} will be full within three days at the current rate.
          description: Run "shoal df". Add disks, delete and purge volumes, or run fstrim.

      - alert: ShoalMirrorDiverged
        expr: max without (instance) (shoal_mirror_diverged) == 1
        labels:
          severity: critical
        annotations:
          summary: Both sides of mirror {{ $labels.mirror }} are primaries.
          description: Run "shoal mirror demote --force {{ $labels.mirror }}" on the side whose changes are to be set aside.

      - alert: ShoalMirrorLate
        expr: max without (instance) (shoal_mirror_late) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Mirror {{ $labels.mirror }} has missed two intervals.
          description: Run "shoal mirror list {{ $labels.mirror }}" at the primary.

      - alert: ShoalBackupFailing
        expr: max without (instance) (shoal_backup_failing + shoal_backup_late) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The backup of {{ $labels.volume }} to {{ $labels.target }} is failing or late.
          description: Run "shoal backup status".

      - alert: ShoalStoreFenced
        expr: shoal_store_fenced == 1
        labels:
          severity: warning
        annotations:
          summary: Disk {{ $labels.disk }} failed a write and no longer serves.
          description: Replace the disk.

      - alert: ShoalDiskErrors
        expr: >-
          increase(shoal_store_read_errors_total[1h])
          + increase(shoal_store_bad_blocks_total[1h])
          + increase(shoal_store_bad_metadata_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: Disk {{ $labels.disk }} returned read errors or corrupt data.
          description: Run "shoal disk scrub {{ $labels.disk }}". Replace the disk if this recurs.
