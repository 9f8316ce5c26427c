# Alerts for continuous backups and standby clusters. Add this file to `rule_files` in the Prometheus configuration.
# The two Down alerts expect scrape jobs named trioetcd-backup and trioetcd-replicator. If you run no backup, delete its
# group, because TrioetcdBackupDown also fires when the job has no targets.
groups:
  - name: trioetcd-backup
    rules:
      - alert: TrioetcdBackupDown
        expr: up{job="trioetcd-backup"} == 0 or absent(up{job="trioetcd-backup"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The continuous backup is not running.
      - alert: TrioetcdBackupLagging
        expr: trioetcd_backup_lag_seconds > 120
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The backup lacks recent writes. Its /health endpoint gives the reason.
      - alert: TrioetcdBackupSourceFenced
        expr: trioetcd_backup_source_fenced == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The backup follows a fenced or corrupt cluster. After a promotion, back up the promoted cluster.
      - alert: TrioetcdBackupSnapshotFailing
        expr: trioetcd_backup_snapshot_failed == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The backup cannot save snapshots, so restores get slower and old generations are not deleted.
      - alert: TrioetcdBackupGap
        expr: >-
          increase(trioetcd_backup_gaps_total[1h]) > 0
          or trioetcd_backup_gaps_total > 0 and time() - process_start_time_seconds < 3600
        labels: { severity: warning }
        annotations:
          summary: The backup restarted from a new snapshot. Check whether the source was wiped or restored.

  - name: trioetcd-standby
    rules:
      - alert: TrioetcdReplicatorDown
        expr: absent(up{job="trioetcd-replicator"} == 1) and on () count(trioetcd_standby_failed)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: No replicator is running for a standby that has not been promoted.
      - alert: TrioetcdStandbyLagging
        expr: trioetcd_standby_lag_seconds > 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The standby lacks recent writes, which a forced promotion would lose.
      - alert: TrioetcdStandbyFailed
        expr: trioetcd_standby_failed == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Replication has failed. `trioetcd standby status` gives the reason.
      - alert: TrioetcdStandbyResyncsOften
        expr: increase(trioetcd_replicator_resyncs_total[6h]) > 2
        labels: { severity: warning }
        annotations:
          summary: The standby keeps falling behind the source's compactions.
