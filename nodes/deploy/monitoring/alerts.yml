# Prometheus alert rules. Scrape each cluster as one job.
groups:
  - name: featureops
    rules:
      - alert: FeatureOpsNodeDown
        expr: up == 0 and on (job, instance) last_over_time(featureops_raft_leads[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      - alert: FeatureOpsNoLeader
        # A node that cannot be scraped counts as no leader, so this also fires when all nodes are down.
        expr: max by (job) (featureops_raft_leads or 0 * last_over_time(featureops_raft_leads[1d])) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader. Running nodes still serve flags, but no flag can change, and no kill switch works."
      - alert: FeatureOpsStateMachineHalted
        expr: featureops_fold_halted == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stopped applying the log. Run featureops doctor."
      - alert: FeatureOpsStaleNode
        expr: featureops_log_time_lag_seconds > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is behind the cluster, or its clock is wrong."
      - alert: FeatureOpsCheckFailing
        expr: featureops_check_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The check '{{ $labels.check }}' fails on {{ $labels.instance }}. Run featureops doctor for the fix."
      - alert: FeatureOpsNoBackup
        expr: max by (job) (featureops_backup_timestamp_seconds) == 0
        for: 2d
        labels: {severity: warning}
        annotations:
          summary: "The cluster has no backup. Run featureops backup create."
      # For nightly backups. Raise the two days if yours are less frequent.
      - alert: FeatureOpsBackupOld
        expr: time() - (max by (job) (featureops_backup_timestamp_seconds) > 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The last backup is more than two days old. Check your backup job."
      - alert: FeatureOpsExposuresLost
        expr: increase(featureops_exposures_lost_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped exposures, which can block automatic decisions."
      - alert: FeatureOpsTaskDown
        expr: featureops_tasks_down > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A background task on {{ $labels.instance }}, possibly a guardrail, is not running. Run featureops doctor."
      - alert: FeatureOpsEvaluationErrors
        expr: sum by (job) (rate(featureops_evaluations_total{reason="ERROR"}[5m])) / sum by (job) (rate(featureops_evaluations_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of evaluations fail."
      # A volume that is low already fails the check 'disk space'. This also covers a large one that fills quickly.
      - alert: FeatureOpsVolumeFilling
        expr: predict_linear(featureops_volume_free_bytes[6h], 86400) < featureops_volume_reserve_bytes and featureops_volume_free_bytes < featureops_volume_size_bytes / 2
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At its present rate, the {{ $labels.volume }} volume of {{ $labels.instance }} is full within a day. Free space, or grow it."
      - alert: FeatureOpsBufferFilling
        expr: max by (job, buffer) (featureops_buffer_bytes / featureops_buffer_limit_bytes) > 0.5
        labels: {severity: critical}
        annotations:
          summary: "The buffer of {{ $labels.buffer }} is over half full. Once it is full, new records are lost. Run featureops doctor."
      - alert: FeatureOpsHistoryDown
        expr: min by (job) (featureops_history_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The event history is not being written, which can block verdicts. Run featureops history status."
      - alert: FeatureOpsHistoryLostRecords
        expr: max by (job) (increase(featureops_history_lost_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "The event history lost records. Run featureops history status."
      - alert: FeatureOpsConnectionsFull
        expr: increase(featureops_connection_shortages_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no room for more connections. Raise limits.connections, or add a node."
      - alert: FeatureOpsConnectorDown
        expr: min by (job, connector) (featureops_connector_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.connector }} is down. Run featureops connector list."
      - alert: FeatureOpsGuardrailBlind
        expr: max by (job, state) (featureops_guarded_flags_blind) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Guardrails cannot judge {{ $value }} flags. Run featureops guardrail list."
      - alert: FeatureOpsTelemetryDropped
        expr: max by (job) (featureops_telemetry_dropped_points{result=~"over_limit|cluster_over_limit|lost"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Telemetry is being dropped. Run featureops telemetry show."
      - alert: FeatureOpsConnectorLag
        expr: max by (job, connector) (featureops_connector_lag_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.connector }} is more than 15 minutes behind."
      - alert: FeatureOpsConnectorLostRecords
        expr: max by (job, connector) (increase(featureops_connector_lost_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.connector }} lost records."
      - alert: FeatureOpsConnectorFailures
        expr: max by (job, connector) (rate(featureops_connector_failed_total[5m]) / rate(featureops_connector_records_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the records or lookups of {{ $labels.connector }} fail."
