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
  # Two named locks share a backend, and only one of them fails.
  - interval: 1m
    input_series:
      - series: 'lockkit_acquire_failed_total{backend="redis", lock="payments", reason="timeout"}'
        values: '0+60x20'
      - series: 'lockkit_acquire_failed_total{backend="redis", lock="cache", reason="timeout"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: LocksAreNotAcquired
        exp_alerts:
          - exp_labels: {backend: redis, lock: payments, reason: timeout, severity: warning}
            exp_annotations:
              summary: Acquires fail with `timeout` (payments).
              action: For `timeout`, find the hot key (`lockkit inspect KEY` shows its holder), or exclude services that use `try_acquire` from this rule. For `unavailable`, check the store.
  # One instance's view is outdated, which must not raise the alert while the job is on time.
  - interval: 1m
    input_series:
      - series: 'lockkit_job_next_due_timestamp_seconds{backend="redis", key="report", instance="a"}'
        values: '60+0x240'
      - series: 'lockkit_job_next_due_timestamp_seconds{backend="redis", key="report", instance="b"}'
        values: '7200+0x240'
    alert_rule_test:
      - eval_time: 2h30m
        alertname: JobIsOverdue
        exp_alerts: []
      - eval_time: 3h10m
        alertname: JobIsOverdue
        exp_alerts:
          - exp_labels: {backend: redis, key: report, severity: critical}
            exp_annotations:
              summary: The job `report` has been due for over an hour without a success (redis).
              action: Run `lockkit jobs` to see its last attempt. Raise the threshold for jobs that take longer than that.
  # A process reports missed occurrences in its first call after an outage.
  - interval: 1m
    input_series:
      - series: 'lockkit_job_skipped_occurrences_total{backend="redis", key="report"}'
        values: '_ _ 2+0x120'
    alert_rule_test:
      - eval_time: 5m
        alertname: JobSkipsOccurrences
        exp_alerts:
          - exp_labels: {backend: redis, key: report, severity: warning}
            exp_annotations:
              summary: Occurrences of the job `report` will never run (redis).
              action: No instance called it in time, or a run took longer than its interval. Make up the work if it is needed.
      - eval_time: 90m
        alertname: JobSkipsOccurrences
        exp_alerts: []
