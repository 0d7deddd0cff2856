rule_files: [../../nodes/deploy/monitoring/alerts.yml]
tests:
  - name: a large volume that is full in 20 hours, one that grows slowly, and one that is low and steady
    interval: 2m
    input_series:
      - {series: 'featureops_volume_free_bytes{job="f",instance="1",volume="history"}', values: 300e9-4e8x200}
      - {series: 'featureops_volume_free_bytes{job="f",instance="1",volume="data"}', values: 300e9-2e7x200}
      - {series: 'featureops_volume_free_bytes{job="f",instance="1",volume="warehouse"}', values: 60e9+0x200}
      - {series: 'featureops_volume_size_bytes{job="f",instance="1",volume="history"}', values: 1e12+0x200}
      - {series: 'featureops_volume_size_bytes{job="f",instance="1",volume="data"}', values: 1e12+0x200}
      - {series: 'featureops_volume_size_bytes{job="f",instance="1",volume="warehouse"}', values: 1e12+0x200}
      - {series: 'featureops_volume_reserve_bytes{job="f",instance="1",volume="history"}', values: 1e9+0x200}
      - {series: 'featureops_volume_reserve_bytes{job="f",instance="1",volume="data"}', values: 1e9+0x200}
      - {series: 'featureops_volume_reserve_bytes{job="f",instance="1",volume="warehouse"}', values: 1e9+0x200}
    promql_expr_test:
      - expr: count by (alertname, volume) (ALERTS{alertstate="firing"})
        eval_time: 301m
        exp_samples: [{labels: '{alertname="FeatureOpsVolumeFilling",volume="history"}', value: 1}]
  - name: a buffer that fills, and one that is emptied in time
    interval: 1m
    input_series:
      - {series: 'featureops_buffer_bytes{job="f",instance="1",buffer="history"}', values: 0+4x16}
      - {series: 'featureops_buffer_bytes{job="f",instance="1",buffer="warehouse"}', values: 16+0x16}
      - {series: 'featureops_buffer_limit_bytes{job="f",instance="1",buffer="history"}', values: 64+0x16}
      - {series: 'featureops_buffer_limit_bytes{job="f",instance="1",buffer="warehouse"}', values: 64+0x16}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 7m, exp_samples: []}
      - expr: count by (alertname, buffer) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="FeatureOpsBufferFilling",buffer="history"}', value: 1}]
