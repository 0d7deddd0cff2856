# Prometheus alert rules for relays. Load them into the Prometheus that scrapes the relays, which may be in another region.
# As on a node, /metrics needs a token with the role view.
groups:
  - name: featureops-relay
    rules:
      - alert: FeatureOpsRelayDown
        expr: up == 0 and on (job, instance) last_over_time(featureops_relay_current[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The relay {{ $labels.instance }} cannot be scraped."
      - alert: FeatureOpsRelayStale
        expr: featureops_relay_current == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The relay {{ $labels.instance }} serves old rules, and no kill switch reaches it. Read its log."
      - alert: FeatureOpsRelayDroppedEvents
        expr: increase(featureops_relay_dropped_events_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The relay {{ $labels.instance }} dropped events. Its log says why."
      - alert: FeatureOpsRelayCheckFailing
        expr: featureops_check_failing == 1 and on (job, instance) featureops_relay_current
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The check '{{ $labels.check }}' fails on the relay {{ $labels.instance }}. Its log has the fix."
