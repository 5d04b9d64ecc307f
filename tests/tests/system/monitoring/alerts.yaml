# For each alert: a series, its values that fire the alert, and those that do not; one a minute, in the notation of promtool.
XebecMetricsAbsent:
- ['up{job="kube-etcd"}', '0x90', '1x90']
XebecMasterDown:
- ['xebec_master_up', '0x90', '1x90']
XebecTwoVoters:
- ['xebec_store_voters', '2x90', '3x90']
XebecNoFailureTolerance:
- ['xebec_store_failure_tolerance', '0x90', '1x90']
- ['xebec_store_voters', '3x90', '3x90']
XebecMemberDiskHung:
- ['xebec_store_member_disk_hung_seconds', '30x90', '0x90']
XebecMemberLagging:
- ['xebec_store_member_lag_seconds', '30x90', '1x90']
- ['xebec_store_member_responds', '1x90', '1x90']
XebecMemberDistant:
- ['xebec_store_member_round_trip_seconds', '0.9x90', '0.3x90']
XebecMemberHashMismatch:
- ['xebec_store_member_hash_mismatch', '1x90', '0x90']
XebecMemberDivergedData:
- ['xebec_store_member_diverged_data', '1x90', '0x90']
XebecMemberRepaired:
- ['xebec_store_member_last_repair_timestamp_seconds', '1x90', '0x90']
XebecNoLeader:
- ['etcd_server_has_leader{job="kube-etcd"}', '0x90', '1x90']
XebecFrequentLeaderChanges:
- ['etcd_server_leader_changes_seen_total{job="kube-etcd"}', '0+1x90', '3x90']
XebecHealthCheckFailing:
- ['xebec_health_check', '0x90', '1x90']
XebecPanicked:
- ['xebec_panics_total{job="kubelet"}', '0+1x90', '2x90']
XebecStoreAlarm:
- ['xebec_store_alarm', '1x90', '0x90']
XebecStoreDiskLow:
- ['xebec_store_disk_low', '1x90', '0x90']
XebecStoreNearQuota:
- ['etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd"}', '90x90', '70x90']
- ['etcd_server_quota_backend_bytes{job="kube-etcd"}', '100x90', '100x90']
XebecStoreSlowDisk:
- ['etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd",le="0.1"}', '0x90', '0+9x90']
- ['etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd",le="1"}', '0+9x90', '0+9x90']
- ['etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd",le="+Inf"}', '0+9x90', '0+9x90']
XebecStoreWritesFailing:
- ['xebec_store_commands_refused_total{job="kube-etcd"}', '0+1x90', '5x90']
- ['etcd_server_proposals_failed_total{job="kube-etcd"}', '0x90', '0x90']
XebecSnapshotFailing:
- ['xebec_snapshot_failing', '1x90', '0x90']
XebecSnapshotOverdue:
- ['xebec_snapshot_due_timestamp_seconds', '0x90', '9000x90']
XebecSnapshotUploadFailing:
- ['xebec_snapshot_uploads_total{result="failure"}', '0+1x90', '2x90']
XebecBackupLagging:
- ['xebec_backup_lag_seconds', '0+60x90', '3x90']
XebecBackupStopped:
- ['xebec_backup_active{instance="a"}', '0x90', '0x90']
- ['xebec_backup_active{instance="b"}', '0x90', '1x90']
