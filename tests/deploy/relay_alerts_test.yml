rule_files: [../../nodes/deploy/relay/alerts.yml]
tests:
  - name: healthy for ten minutes but for one stale scrape, then failing
    interval: 1m
    input_series:
      - {series: 'up{job="r",instance="1"}', values: 1+0x10 0+0x20}
      - {series: 'up{job="other",instance="2"}', values: 0+0x30}
      - {series: 'featureops_relay_current{job="r",instance="1"}', values: 1+0x8 0 1 0+0x20}
      - {series: 'featureops_relay_dropped_events_total{job="r",instance="1"}', values: 5+0x10 6+1x20}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: "{}", value: 3}]
