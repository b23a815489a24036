# Run with `promtool test rules alerts_test.yaml`. Shows why failure counters are initialized to
# zero: the alert does not fire if a series first appears with the value 1.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'lockkit_expired_total{backend="redis"}'
        values: '0 0 0 1 1 1 1'
    alert_rule_test:
      - eval_time: 4m
        alertname: LocksExpire
        exp_alerts:
          - exp_labels: {backend: redis, severity: critical}
            exp_annotations:
              summary: A claim expired instead of being released (redis).
              action: Either the release failed or the holder may have kept working without the lock. Look for paused processes, and verify that the protected resource checks fencing tokens.
  - interval: 1m
    input_series:
      - series: 'lockkit_expired_total{backend="redis"}'
        values: '_ _ _ 1 1 1 1'
    alert_rule_test:
      - eval_time: 4m
        alertname: LocksExpire
        exp_alerts: []
