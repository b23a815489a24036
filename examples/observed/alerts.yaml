# Prometheus alert rules for lockkit. See `docs/guide/operating.md` for troubleshooting.
# Each alert names the lock, or the backend of a client without a name.
# The thresholds are starting points; adjust them to your workload.
groups:
  - name: lockkit
    rules:
      - alert: LockWaitsAreLong
        expr: histogram_quantile(0.99, sum by (backend, lock, le) (rate(lockkit_wait_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 acquire latency exceeds 1 s ({{ or $labels.lock $labels.backend }}).
          action: Reduce contention. Use one key per protected resource and shorten the critical section.
      - alert: LocksAreNotAcquired
        expr: sum by (backend, lock, reason) (rate(lockkit_acquire_failed_total{reason!="cancelled"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Acquires fail with `{{ $labels.reason }}` ({{ or $labels.lock $labels.backend }}).
          action: For `timeout`, find the hot key (`lockkit inspect KEY` shows its holder), or exclude services that use `try_acquire` from this rule. For `unavailable`, check the store.
      - alert: LocksAreHeldForLong
        expr: histogram_quantile(0.99, sum by (backend, lock, le) (rate(lockkit_hold_seconds_bucket[15m]))) > 10
        for: 15m
        labels: { severity: info }
        annotations:
          summary: The p99 hold time exceeds 10 s ({{ or $labels.lock $labels.backend }}).
          action: Shorten the critical section. Prepare data before acquiring and send notifications after releasing.
      - alert: LocksExpire
        expr: increase(lockkit_expired_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: A claim expired instead of being released ({{ or $labels.lock $labels.backend }}).
          action: Either the release failed or the holder may have kept working without the lock. Look for paused processes, and verify that the protected resource checks fencing tokens.
      - alert: LocksAreLost
        expr: sum by (backend, lock, reason) (increase(lockkit_lost_total{reason!="expired"}[10m])) > 0
        labels: { severity: critical }
        annotations:
          summary: A claim was lost with reason `{{ $labels.reason }}` ({{ or $labels.lock $labels.backend }}).
          action: >-
            For `gone`, the claim was deleted or force-released, or the store lost it: look for a failover or eviction.
            For `session_ended`, its session, lease or database connection ended: check the server and the network, and
            look for paused processes. For `max_hold`, the work exceeded its configured time limit.
      - alert: LockRenewalsFail
        expr: sum by (backend, lock) (rate(lockkit_renewals_total{outcome="failed"}[5m])) > 0.1 * sum by (backend, lock) (rate(lockkit_renewals_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: More than 10% of renewals fail ({{ or $labels.lock $labels.backend }}).
          action: The store is slow or unreachable. A claim is lost if renewals fail for just over half of its TTL.
      - alert: LocksAreRenewedOften
        expr: sum by (backend, lock) (rate(lockkit_renewals_total{outcome="ok"}[15m])) > 3 * (sum by (backend, lock) (rate(lockkit_hold_seconds_count[15m])) > 0)
        for: 15m
        labels: { severity: info }
        annotations:
          summary: Claims are renewed more than three times on average ({{ or $labels.lock $labels.backend }}).
          action: The work takes longer than the TTL. Shorten the critical section or increase the TTL. Exclude services that use leader election from this rule.
      - alert: LocksChangedHands
        expr: increase(lockkit_release_mismatch_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: A claim no longer existed when it was released ({{ or $labels.lock $labels.backend }}).
          action: Another client may have acquired the lock before the work was done. Treat it as `LocksAreLost`.
      - alert: LockStoreIsSilent
        expr: increase(lockkit_unavailable_seconds_total[5m]) > 10
        labels: { severity: critical }
        annotations:
          summary: The lock store was unavailable for {{ $value | humanizeDuration }} ({{ or $labels.lock $labels.backend }}).
          action: Check the store and the network path to it. Run `lockkit doctor URL` for a diagnosis.
      - alert: LockWaitersPileUp
        expr: sum by (backend, lock) (lockkit_waiting) > 100 and sum by (backend, lock) (lockkit_held) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} acquires are waiting ({{ or $labels.lock $labels.backend }})."
          action: Requests arrive faster than they are processed under the lock. Use more keys, permits, or a partitioned queue.
      - alert: LockClientIsOverloaded
        expr: sum by (backend, lock) (rate(lockkit_requests_not_sent_total[5m])) > 1 and sum by (backend, lock) (lockkit_queued_requests) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Requests to the lock store are not being sent ({{ or $labels.lock $labels.backend }}).
          action: Callers ask for more than the store can serve. Reduce the load or enlarge the store. On SQL, consider a larger `pool`.
      - alert: JobIsOverdue
        expr: time() - max by (backend, lock, key) (lockkit_job_next_due_timestamp_seconds) > 3600
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The job `{{ $labels.key }}` has been due for over an hour without a success ({{ or $labels.lock $labels.backend }}).
          action: Run `lockkit jobs` to see its last attempt. Raise the threshold for jobs that take longer than that.
      - alert: JobFails
        # A counter that starts with a failure has no increase.
        expr: >-
          sum by (backend, lock, key) (increase(lockkit_job_calls_total{outcome="failed"}[1h]) > 0
          or (lockkit_job_calls_total{outcome="failed"} > 0 unless lockkit_job_calls_total offset 1h))
        labels: { severity: warning }
        annotations:
          summary: A run of the job `{{ $labels.key }}` failed ({{ or $labels.lock $labels.backend }}).
          action: The next call retries it. Look for the cause in the logs of the instance that ran it.
      - alert: JobSkipsOccurrences
        expr: >-
          sum by (backend, lock, key) (increase(lockkit_job_skipped_occurrences_total[1h]) > 0
          or (lockkit_job_skipped_occurrences_total > 0 unless lockkit_job_skipped_occurrences_total offset 1h))
        labels: { severity: warning }
        annotations:
          summary: Occurrences of the job `{{ $labels.key }}` will never run ({{ or $labels.lock $labels.backend }}).
          action: No instance called it in time, or a run took longer than its interval. Make up the work if it is needed.
      - alert: JobHasNoRecentSuccess
        expr: time() - max by (backend, lock, key) (lockkit_job_last_success_timestamp_seconds) > 8 * 86400
        labels: { severity: warning }
        annotations:
          summary: The job `{{ $labels.key }}` has not succeeded for eight days ({{ or $labels.lock $labels.backend }}).
          action: Check that its schedule is the intended one. Exclude jobs that run less than weekly from this rule.
