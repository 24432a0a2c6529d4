groups:
  - name: leasehold
    rules:
      - alert: LeaseLost
        expr: 'sum by (backend, cause) (increase(leasehold_lost_total[10m]) > 0 or leasehold_lost_total > 0 and ignoring (cause) (leasehold_hold_seconds_count == 1 unless leasehold_hold_seconds_sum == leasehold_hold_seconds_sum offset 10m))'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'A lease on {{ $labels.backend }} was lost ({{ $labels.cause }}).'
          description: 'Its work was stopped and may be incomplete. The holder logged a `lost` event with the lease name.'
      - alert: LeaseRenewalsFail
        expr: 'max by (backend) (leasehold_renew_consecutive_failures) >= 2'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'Renewals on {{ $labels.backend }} are failing repeatedly.'
          description: 'The lease is lost when its ttl expires. Check the store with `leasehold doctor`.'
      - alert: LeaseMarginLow
        expr: 'histogram_quantile(0.01, sum by (backend, le) (rate(leasehold_margin_seconds_bucket[10m]))) < 1'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'Renewals on {{ $labels.backend }} complete with less than a second to spare.'
          description: 'The store or the holder''s machine is too slow for the ttl: use a longer one.'
      - alert: LeaseLimitReached
        expr: 'sum by (backend, limit) (increase(leasehold_deadline_overruns_total[10m]) > 0 or leasehold_deadline_overruns_total > 0 and ignoring (limit) (leasehold_hold_seconds_count == 1 unless leasehold_hold_seconds_sum == leasehold_hold_seconds_sum offset 10m))'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'Work under a lease on {{ $labels.backend }} was stopped by its own limit ({{ $labels.limit }}).'
          description: 'It takes longer than planned, or hangs.'
      - alert: LateWriteRefused
        expr: 'sum by (site) (increase(leasehold_fencing_rejected_total[10m])) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'A resource rejected a write with a stale fencing token ({{ $labels.site }}).'
          description: 'Nothing was damaged. A writer stalled, or kept working after a loss: find out which.'
      - alert: NoLeader
        expr: 'count by (namespace, election) (last_over_time(leasehold_leader_status[1h])) unless sum by (namespace, election) (leasehold_leader_status) > 0'
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'No candidate leads {{ $labels.election }}.'
          description: 'Its work is not done. Check that the candidates run. `leasehold inspect` shows who holds the name, `leasehold doctor` whether the store works.'
      - alert: LeaderFlapping
        expr: 'sum by (namespace, election) (increase(leasehold_leader_transitions_total[10m])) >= 3'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'The leader of {{ $labels.election }} changed three times or more in ten minutes.'
          description: 'Leaders crash or lose their lease. Check the losses by cause, and the time left at renewal.'
      - alert: ClockOffset
        expr: 'max by (backend) (abs(leasehold_clock_offset_seconds)) > 1'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'The clocks of a holder and of its {{ $labels.backend }} server differ by more than a second.'
          description: 'A server whose clock is stepped forward ends leases early. Check time synchronisation on both machines.'
