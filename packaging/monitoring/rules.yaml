apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: xebec, namespace: kube-system}
spec:
  groups:
  - name: xebec-masters
    rules:
    - alert: XebecMetricsAbsent
      expr: absent(up{job="kube-etcd"} == 1)
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: No master can be scraped.
        description: "Run `xebec status`, and compare the ports of the Service kube-system/xebec-masters with the flags."
    - alert: XebecMasterDown
      expr: min by (cluster, master) (xebec_master_up) == 0
      for: 3m
      labels: {severity: warning}
      annotations:
        summary: A master is down.
        description: "{{ $labels.master }} does not renew its lease. Start it, or remove it with `xebec member remove`."
    - alert: XebecTwoVoters
      expr: max by (cluster) (xebec_store_voters) == 2
      for: 30m
      labels: {severity: warning}
      annotations:
        summary: The cluster has two voters, and stops when either fails.
        description: "Add a master or a witness."
    - alert: XebecNoFailureTolerance
      expr: max by (cluster) (xebec_store_failure_tolerance) == 0 and max by (cluster) (xebec_store_voters) > 2
      for: 15m
      labels: {severity: critical}
      annotations:
        summary: The loss of one more master would stop all writes.
        description: "Stop no master. `xebec status` names the member that is not healthy."
    - alert: XebecMemberDiskHung
      expr: max by (cluster, member) (xebec_store_member_disk_hung_seconds) > 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: The disk of a master or witness finishes no sync.
        description: "Check the disk and the kernel log of member {{ $labels.member }}."
    - alert: XebecMemberLagging
      expr: max by (cluster, member) (xebec_store_member_lag_seconds and xebec_store_member_responds == 1) > 10
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: A master or witness is more than 10 s behind.
        description: "Give member {{ $labels.member }} a faster disk or link."
    - alert: XebecMemberDistant
      expr: max by (cluster, member) (xebec_store_member_round_trip_seconds) > 0.66
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: A round trip between members takes well over 600 ms.
        description: "Give member {{ $labels.member }} a faster link, or move it."
    - alert: XebecMemberHashMismatch
      expr: max by (cluster, member) (xebec_store_member_hash_mismatch) == 1
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: Members differ in their data, and no majority shows which is right.
        description: "Member {{ $labels.member }} is among them. Run `xebec status`."
    - alert: XebecMemberDivergedData
      expr: max by (cluster, member) (xebec_store_member_diverged_data) > 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: The old data of a master or witness may hold acknowledged writes that the cluster lacks.
        description: "`xebec status` shows where member {{ $labels.member }} keeps it, and how to list those writes."
    - alert: XebecMemberRepaired
      expr: time() - max by (cluster, member) (xebec_store_member_last_repair_timestamp_seconds > 0) < 86400
      for: 1m
      labels: {severity: warning}
      annotations:
        summary: A master or witness has replaced its data within the last day.
        description: "`xebec status` shows why member {{ $labels.member }} did, and where its old data is."
    - alert: XebecNoLeader
      expr: etcd_server_has_leader{job="kube-etcd"} == 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: A master knows no leader.
        description: "{{ $labels.instance }} does not reach a majority of the masters, and serves no writes. Run `xebec status`."
    - alert: XebecFrequentLeaderChanges
      expr: max by (cluster) (increase(etcd_server_leader_changes_seen_total{job="kube-etcd"}[15m])) > 4
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: The leader changed more than four times in 15 minutes.
        description: "Look for slow disks, lost packets or overloaded masters."
    - alert: XebecHealthCheckFailing
      expr: xebec_health_check == 0
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: A health check of a master fails.
        description: "{{ $labels.name }} fails on {{ $labels.instance }}. `xebec status` names the cause and the fix."
    - alert: XebecPanicked
      expr: >-
        max by (cluster, instance) (increase(xebec_panics_total{job=~"kube-etcd|kubelet"}[1h])) > 0
        or max by (cluster, witness) (increase(xebec_witness_panics_total[1h])) > 0
      for: 1m
      labels: {severity: warning}
      annotations:
        summary: A master, a witness or a node has recovered from a bug in the last hour.
        description: "Search the log of {{ $labels.instance }}{{ $labels.witness }} for `panicked at`, and report it with `xebec report`."
  - name: xebec-store
    rules:
    - alert: XebecStoreAlarm
      expr: max by (cluster, alarm) (xebec_store_alarm) == 1
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: The store rejects requests because of an alarm.
        description: "The alarm {{ $labels.alarm }} is raised. Run `xebec status`."
    - alert: XebecStoreDiskLow
      expr: xebec_store_disk_low == 1
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: The disk of a master is nearly full.
        description: "Free up space on {{ $labels.instance }}. Writes stop when a majority of the masters has none."
    - alert: XebecStoreNearQuota
      expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd"} / (etcd_server_quota_backend_bytes > 0) > 0.8
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: The store uses more than 80 % of its quota.
        description: "Delete objects. The metric apiserver_resource_objects shows of which there are many."
    - alert: XebecStoreSlowDisk
      expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd"}[5m])) > 0.5
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: One in a hundred syncs of the log takes more than 0.5 s.
        description: "Give {{ $labels.instance }} a faster disk, or move other writers off it."
    - alert: XebecStoreWritesFailing
      expr: rate(xebec_store_commands_refused_total{job="kube-etcd"}[5m]) + rate(etcd_server_proposals_failed_total[5m]) > 0
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: Writes time out, or are rejected for load.
        description: "Look at the disk and the network of {{ $labels.instance }}, and at who writes most."
  - name: xebec-snapshots
    rules:
    - alert: XebecSnapshotFailing
      expr: xebec_snapshot_failing == 1
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: Scheduled snapshots fail.
        description: "`xebec status` shows why they fail on {{ $labels.instance }}."
    - alert: XebecSnapshotOverdue
      expr: time() - max by (cluster) (xebec_snapshot_due_timestamp_seconds) > 3600
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: No master has the snapshot that was due an hour ago.
        description: "Run `xebec status`, and save one with `xebec snapshot save`."
    - alert: XebecSnapshotUploadFailing
      expr: increase(xebec_snapshot_uploads_total{result="failure"}[15m]) > 0
      for: 20m
      labels: {severity: warning}
      annotations:
        summary: Snapshots do not reach S3.
        description: "`xebec status` shows why uploads fail on {{ $labels.instance }}."
    - alert: XebecBackupLagging
      expr: max by (cluster) (xebec_backup_lag_seconds) > 60
      for: 2m
      labels: {severity: critical}
      annotations:
        summary: Changes do not reach the continuous backup.
        description: "`xebec status` shows why. After five minutes the backup may get a gap."
    - alert: XebecBackupStopped
      expr: max by (cluster) (xebec_backup_active) == 0
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: No master writes the continuous backup.
        description: "Give all masters the same --continuous-backup flags. `xebec status` shows which one lacks them."
