rule_files: [../../nodes/deploy/monitoring/alerts.yml]
tests:
  - name: healthy for ten minutes, then failing
    interval: 1m
    input_series:
      - {series: 'up{job="f",instance="1"}', values: 1+0x10 0+0x20}
      - {series: 'up{job="other",instance="2"}', values: 0+0x30}
      - {series: 'featureops_raft_leads{job="f",instance="1"}', values: 1+0x10 0+0x20}
      - {series: 'featureops_fold_halted{job="f"}', values: 0+0x10 1+0x20}
      - {series: 'featureops_log_time_lag_seconds{job="f"}', values: 0+0x10 60+60x20}
      - {series: 'featureops_exposures_lost_total{job="f"}', values: 0+0x10 1+1x20}
      - {series: 'featureops_evaluations_total{job="f",reason="STATIC"}', values: 0+100x30}
      - {series: 'featureops_evaluations_total{job="f",reason="ERROR"}', values: 0+1x10 60+50x20}
      - {series: 'featureops_connector_up{job="f",connector="kafka-in"}', values: 1+0x10 0+0x20}
      - {series: 'featureops_connector_lag_seconds{job="f",connector="kafka-in"}', values: 60+0x10 1000+0x20}
      - {series: 'featureops_connector_lost_total{job="f",connector="kafka-in"}', values: 5+0x10 6+1x20}
      - {series: 'featureops_connector_records_total{job="f",connector="kafka-in"}', values: 0+100x30}
      - {series: 'featureops_connector_failed_total{job="f",connector="kafka-in"}', values: 0+1x10 60+50x20}
      - {series: 'featureops_history_up{job="f",instance="1"}', values: 1+0x10 0+0x20}
      - {series: 'featureops_history_up{job="f",instance="2"}', values: 1+0x30}
      - {series: 'featureops_history_lost_total{job="f"}', values: 5+0x10 6+1x20}
      - {series: 'featureops_connection_shortages_total{job="f",limit="pages"}', values: 3+0x10 4+1x20}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 30m
        exp_samples: [{labels: "{}", value: 13}]
