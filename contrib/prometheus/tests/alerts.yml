# Run with: promtool test rules contrib/prometheus/tests/alerts.yml
# Each series has one sample a minute. Each check lists all alerts that fire at its time.
rule_files: [../leasehold.yml]
evaluation_interval: 1m
tests:
  - name: a service loses its lease once
    interval: 1m
    input_series:
      - series: leasehold_lost_total{backend="redis",cause="expired"}
        values: 0 0 1+0x20
      - series: leasehold_hold_seconds_count{backend="redis"}
        values: 5+1x22
      - series: leasehold_hold_seconds_sum{backend="redis"}
        values: 5+1x22
    promql_expr_test:
      - {eval_time: 1m, expr: &firing 'count by (alertname, namespace) (ALERTS{alertstate="firing"})', exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseLost"}', value: 1}]}
      - {eval_time: 15m, expr: *firing, exp_samples: []}
  - name: each short run with a text file loses its lease
    interval: 1m
    input_series:
      - series: leasehold_lost_total{backend="redis",cause="expired"}
        values: 1+0x40
      - series: leasehold_hold_seconds_count{backend="redis"}
        values: 1+0x40
      - series: leasehold_hold_seconds_sum{backend="redis"}
        values: 2.01+0x19 2.02+0x20
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseLost"}', value: 1}]}
      - {eval_time: 15m, expr: *firing, exp_samples: []}
      - {eval_time: 21m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseLost"}', value: 1}]}
      - {eval_time: 35m, expr: *firing, exp_samples: []}
  - name: a service reaches its limit once
    interval: 1m
    input_series:
      - series: leasehold_deadline_overruns_total{backend="redis",limit="max_hold"}
        values: 0 0 1+0x20
      - series: leasehold_hold_seconds_count{backend="redis"}
        values: 5+1x22
      - series: leasehold_hold_seconds_sum{backend="redis"}
        values: 5+1x22
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseLimitReached"}', value: 1}]}
      - {eval_time: 15m, expr: *firing, exp_samples: []}
  - name: each short run with a text file reaches its limit
    interval: 1m
    input_series:
      - series: leasehold_deadline_overruns_total{backend="redis",limit="max_hold"}
        values: 1+0x40
      - series: leasehold_hold_seconds_count{backend="redis"}
        values: 1+0x40
      - series: leasehold_hold_seconds_sum{backend="redis"}
        values: 2.01+0x19 2.02+0x20
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseLimitReached"}', value: 1}]}
      - {eval_time: 15m, expr: *firing, exp_samples: []}
      - {eval_time: 21m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseLimitReached"}', value: 1}]}
      - {eval_time: 35m, expr: *firing, exp_samples: []}
  - name: renewals fail
    interval: 1m
    input_series:
      - series: leasehold_renew_consecutive_failures{backend="redis"}
        values: 0 1 2 0
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseRenewalsFail"}', value: 1}]}
      - {eval_time: 3m, expr: *firing, exp_samples: []}
  - name: renewals arrive late
    interval: 1m
    input_series:
      - series: leasehold_margin_seconds_bucket{backend="redis",le="0.5"}
        values: 0 0 0 5
      - series: leasehold_margin_seconds_bucket{backend="redis",le="5"}
        values: 0 0 0 5
      - series: leasehold_margin_seconds_bucket{backend="redis",le="+Inf"}
        values: 0+5x3
    promql_expr_test:
      - {eval_time: 2m, expr: *firing, exp_samples: []}
      - {eval_time: 3m, expr: *firing, exp_samples: [{labels: '{alertname="LeaseMarginLow"}', value: 1}]}
  - name: a stale write is rejected
    interval: 1m
    input_series:
      - series: leasehold_fencing_rejected_total{site="file"}
        values: 0 0 1+0x20
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="LateWriteRefused"}', value: 1}]}
      - {eval_time: 15m, expr: *firing, exp_samples: []}
  - name: the candidates run, and none leads
    interval: 1m
    input_series:
      - series: leasehold_leader_status{election="scheduler",pod="a"}
        values: 1 0 0 0 1
    promql_expr_test:
      - {eval_time: 2m, expr: *firing, exp_samples: []}
      - {eval_time: 3m, expr: *firing, exp_samples: [{labels: '{alertname="NoLeader"}', value: 1}]}
      - {eval_time: 4m, expr: *firing, exp_samples: []}
  - name: all candidates are gone
    interval: 1m
    input_series:
      - series: leasehold_leader_status{election="scheduler",pod="a"}
        values: 1 1 stale
      - series: leasehold_leader_status{election="scheduler",pod="b"}
        values: 0 0 stale
    promql_expr_test:
      - {eval_time: 3m, expr: *firing, exp_samples: []}
      - {eval_time: 4m, expr: *firing, exp_samples: [{labels: '{alertname="NoLeader"}', value: 1}]}
      - {eval_time: 55m, expr: *firing, exp_samples: [{labels: '{alertname="NoLeader"}', value: 1}]}
      - {eval_time: 65m, expr: *firing, exp_samples: []}
  - name: a standby takes over
    interval: 1m
    input_series:
      - series: leasehold_leader_status{election="scheduler",pod="a"}
        values: 1 1 stale
      - series: leasehold_leader_status{election="scheduler",pod="b"}
        values: 0 0 0 1+0x10
    promql_expr_test:
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - {eval_time: 10m, expr: *firing, exp_samples: []}
  - name: only another namespace has a leader
    interval: 1m
    input_series:
      - series: leasehold_leader_status{election="scheduler",namespace="staging"}
        values: 1+0x5
      - series: leasehold_leader_status{election="scheduler",namespace="production"}
        values: 0+0x5
    promql_expr_test:
      - {eval_time: 3m, expr: *firing, exp_samples: [{labels: '{alertname="NoLeader", namespace="production"}', value: 1}]}
  - name: the leader changes often
    interval: 1m
    input_series:
      - series: leasehold_leader_transitions_total{election="scheduler"}
        values: 0 1 2 3
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 3m, expr: *firing, exp_samples: [{labels: '{alertname="LeaderFlapping"}', value: 1}]}
  - name: the clocks differ once, and then for good
    interval: 1m
    input_series:
      - series: leasehold_clock_offset_seconds{backend="redis"}
        values: 0 5 0 -5 -5 -5
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - {eval_time: 5m, expr: *firing, exp_samples: [{labels: '{alertname="ClockOffset"}', value: 1}]}
