//! `leasehold explain dashboard` and `alerts`: what operators look at, made from the table of metrics.
//!
//! The same texts are in `contrib`, for who has no program at hand; a test compares them.

use serde_json::{Value, json};

/// A graph.
struct Panel {
    title: &'static str,
    /// As Grafana names units.
    unit: &'static str,
    expr: &'static str,
    legend: &'static str,
}

/// An alerting rule. `contrib/prometheus/tests/alerts.yml` has its tests.
struct Alert {
    name: &'static str,
    expr: &'static str,
    /// How long the expression must hold before the alert fires.
    lasting: &'static str,
    severity: &'static str,
    summary: &'static str,
    advice: &'static str,
}

const fn panel(title: &'static str, unit: &'static str, legend: &'static str, expr: &'static str) -> Panel {
    Panel { title, unit, expr, legend }
}

const PANELS: &[Panel] = &[
    panel("Leases held", "short", "{{backend}}", "sum by (backend) (leasehold_held)"),
    panel(
        "Shortest time left on a held lease",
        "s",
        "{{backend}}",
        "min by (backend) (leasehold_remaining_seconds_min)",
    ),
    panel(
        "Renewal success rate",
        "percentunit",
        "{{backend}}",
        "sum by (backend) (rate(leasehold_renew_total{outcome=\"renewed\"}[$__rate_interval])) / sum by (backend) (rate(leasehold_renew_total[$__rate_interval]))",
    ),
    panel(
        "Consecutive renewal failures",
        "short",
        "{{backend}}",
        "max by (backend) (leasehold_renew_consecutive_failures)",
    ),
    panel(
        "Time left at renewal (p1)",
        "s",
        "{{backend}}",
        "histogram_quantile(0.01, sum by (backend, le) (rate(leasehold_margin_seconds_bucket[$__rate_interval])))",
    ),
    panel(
        "Store latency (p99)",
        "s",
        "{{backend}} {{op}}",
        "histogram_quantile(0.99, sum by (backend, op, le) (rate(leasehold_request_duration_seconds_bucket[$__rate_interval])))",
    ),
    panel(
        "Store requests",
        "reqps",
        "{{op}} {{outcome}}",
        "sum by (op, outcome) (rate(leasehold_requests_total[$__rate_interval]))",
    ),
    panel(
        "Acquires",
        "reqps",
        "{{outcome}}",
        "sum by (outcome) (rate(leasehold_acquire_total[$__rate_interval]))",
    ),
    panel(
        "Wait for a lease (p99)",
        "s",
        "{{backend}}",
        "histogram_quantile(0.99, sum by (backend, le) (rate(leasehold_acquire_wait_seconds_bucket{outcome=\"granted\"}[$__rate_interval])))",
    ),
    panel(
        "Hold (p99)",
        "s",
        "{{backend}}",
        "histogram_quantile(0.99, sum by (backend, le) (rate(leasehold_hold_seconds_bucket[$__rate_interval])))",
    ),
    panel(
        "Losses",
        "short",
        "{{cause}}",
        "sum by (cause) (increase(leasehold_lost_total[$__rate_interval]))",
    ),
    panel(
        "Limits reached",
        "short",
        "{{limit}}",
        "sum by (limit) (increase(leasehold_deadline_overruns_total[$__rate_interval]))",
    ),
    panel(
        "Stale writes rejected",
        "short",
        "{{site}}",
        "sum by (site) (increase(leasehold_fencing_rejected_total[$__rate_interval]))",
    ),
    panel(
        "Releases",
        "reqps",
        "{{outcome}}",
        "sum by (outcome) (rate(leasehold_release_total[$__rate_interval]))",
    ),
    panel("Waiters", "short", "{{backend}}", "sum by (backend) (leasehold_waiters)"),
    panel("Waiter wake-up delay", "s", "{{backend}}", "max by (backend) (leasehold_watch_lag_seconds)"),
    panel("Store clock offset", "s", "{{backend}}", "max by (backend) (abs(leasehold_clock_offset_seconds))"),
    panel("Leaders", "short", "{{election}}", "sum by (election) (leasehold_leader_status)"),
    panel(
        "New leaders",
        "short",
        "{{election}}",
        "sum by (election) (increase(leasehold_leader_transitions_total[$__rate_interval]))",
    ),
    panel("Versions", "short", "{{version}}", "sum by (version) (leasehold_build_info)"),
];

const ALERTS: &[Alert] = &[
    Alert {
        name: "LeaseLost",
        // Short runs that replace one text file all report a count of 1. Their hold times tell them apart.
        expr: "sum by (backend, cause) (increase(leasehold_lost_total[10m]) > 0 or leasehold_lost_total > 0 and ignoring (cause) (leasehold_hold_seconds_count == 1 unless leasehold_hold_seconds_sum == leasehold_hold_seconds_sum offset 10m))",
        lasting: "0s",
        severity: "warning",
        summary: "A lease on {{ $labels.backend }} was lost ({{ $labels.cause }}).",
        advice: "Its work was stopped and may be incomplete. The holder logged a `lost` event with the lease \
             name.",
    },
    Alert {
        name: "LeaseRenewalsFail",
        expr: "max by (backend) (leasehold_renew_consecutive_failures) >= 2",
        lasting: "0s",
        severity: "warning",
        summary: "Renewals on {{ $labels.backend }} are failing repeatedly.",
        advice: "The lease is lost when its ttl expires. Check the store with `leasehold doctor`.",
    },
    Alert {
        name: "LeaseMarginLow",
        expr: "histogram_quantile(0.01, sum by (backend, le) (rate(leasehold_margin_seconds_bucket[10m]))) < 1",
        lasting: "0s",
        severity: "warning",
        summary: "Renewals on {{ $labels.backend }} complete with less than a second to spare.",
        advice: "The store or the holder's machine is too slow for the ttl: use a longer one.",
    },
    Alert {
        name: "LeaseLimitReached",
        expr: "sum by (backend, limit) (increase(leasehold_deadline_overruns_total[10m]) > 0 or leasehold_deadline_overruns_total > 0 and ignoring (limit) (leasehold_hold_seconds_count == 1 unless leasehold_hold_seconds_sum == leasehold_hold_seconds_sum offset 10m))",
        lasting: "0s",
        severity: "warning",
        summary: "Work under a lease on {{ $labels.backend }} was stopped by its own limit ({{ $labels.limit }}).",
        advice: "It takes longer than planned, or hangs.",
    },
    Alert {
        name: "LateWriteRefused",
        expr: "sum by (site) (increase(leasehold_fencing_rejected_total[10m])) > 0",
        lasting: "0s",
        severity: "warning",
        summary: "A resource rejected a write with a stale fencing token ({{ $labels.site }}).",
        advice: "Nothing was damaged. A writer stalled, or kept working after a loss: find out which.",
    },
    Alert {
        name: "NoLeader",
        // A candidate that has exited reports nothing, so the election is remembered for an hour.
        expr: "count by (namespace, election) (last_over_time(leasehold_leader_status[1h])) unless sum by (namespace, election) (leasehold_leader_status) > 0",
        // A hand-over after a crash takes a ttl.
        lasting: "2m",
        severity: "critical",
        summary: "No candidate leads {{ $labels.election }}.",
        advice: "Its work is not done. Check that the candidates run. `leasehold inspect` shows who holds the name, `leasehold doctor` whether the store works.",
    },
    Alert {
        name: "LeaderFlapping",
        expr: "sum by (namespace, election) (increase(leasehold_leader_transitions_total[10m])) >= 3",
        lasting: "0s",
        severity: "warning",
        summary: "The leader of {{ $labels.election }} changed three times or more in ten minutes.",
        advice: "Leaders crash or lose their lease. Check the losses by cause, and the time left at renewal.",
    },
    Alert {
        name: "ClockOffset",
        expr: "max by (backend) (abs(leasehold_clock_offset_seconds)) > 1",
        // A slow reply looks like an offset, once.
        lasting: "2m",
        severity: "warning",
        summary: "The clocks of a holder and of its {{ $labels.backend }} server differ by more than a second.",
        advice: "A server whose clock is stepped forward ends leases early. Check time synchronisation on both machines.",
    },
];

/// The dashboard, for Grafana to import.
pub(super) fn dashboard() -> String {
    let panels = PANELS.iter().enumerate().map(|(at, panel)| {
        json!({
            "id": at + 1,
            "type": "timeseries",
            "title": panel.title,
            "datasource": { "type": "prometheus", "uid": "${datasource}" },
            "gridPos": { "x": at % 2 * 12, "y": at / 2 * 8, "w": 12, "h": 8 },
            "fieldConfig": { "defaults": { "unit": panel.unit, "min": 0 }, "overrides": [] },
            "targets": [{ "refId": "A", "expr": panel.expr, "legendFormat": panel.legend }],
        })
    });
    let dashboard = json!({
        "title": "Leases",
        "uid": "leasehold",
        "tags": ["leasehold"],
        "schemaVersion": 39,
        "refresh": "30s",
        "time": { "from": "now-6h", "to": "now" },
        "templating": { "list": [{ "name": "datasource", "type": "datasource", "query": "prometheus" }] },
        "panels": panels.collect::<Vec<Value>>(),
    });
    format!("{dashboard:#}")
}

/// The rules, for Prometheus to load.
pub(super) fn alerts() -> String {
    let mut rules = String::from("groups:\n  - name: leasehold\n    rules:\n");
    for Alert { name, expr, lasting, severity, summary, advice, .. } in ALERTS {
        // In single quotes nothing is special but themselves.
        let [expr, summary, advice] = [expr, summary, advice].map(|text| text.replace('\'', "''"));
        rules.push_str(&format!(
            "      - alert: {name}\n        expr: '{expr}'\n        for: {lasting}\n        labels:\n          severity: {severity}\n        annotations:\n          summary: '{summary}'\n          description: '{advice}'\n"
        ));
    }
    rules
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use leasehold::metrics::METRICS;

    use super::*;

    #[test]
    fn what_is_in_contrib_is_what_the_program_prints() {
        let contrib = Path::new(env!("CARGO_MANIFEST_DIR")).join("../contrib");
        for (file, made) in [("grafana/leasehold.json", dashboard()), ("prometheus/leasehold.yml", alerts())]
        {
            let (path, made) = (contrib.join(file), format!("{}\n", made.trim_end()));
            if std::env::var_os("LEASEHOLD_BLESS").is_some() {
                std::fs::write(&path, &made).expect("contrib is writable");
            }
            let kept = std::fs::read_to_string(&path).expect(file);
            assert_eq!(kept, made, "write it anew: LEASEHOLD_BLESS=1 cargo test -p leasehold-cli contrib");
        }
    }

    /// Each metric is on the dashboard, and each name in an expression is a metric.
    #[test]
    fn every_metric_is_looked_at() {
        let names = |expr: &'static str| {
            let words = expr.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            words
                .filter(|word| word.starts_with("leasehold_"))
                .map(|word| ["_bucket", "_count", "_sum"].into_iter().fold(word, str::trim_end_matches))
        };
        let shown: Vec<&str> = PANELS.iter().flat_map(|panel| names(panel.expr)).collect();
        for metric in METRICS {
            assert!(shown.contains(&metric.name), "{} is on no panel", metric.name);
        }
        for name in shown.into_iter().chain(ALERTS.iter().flat_map(|alert| names(alert.expr))) {
            assert!(METRICS.iter().any(|metric| metric.name == name), "{name} is no metric");
        }
    }

    #[test]
    fn every_alert_fires() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../contrib/prometheus/tests/alerts.yml");
        let tests = std::fs::read_to_string(path).expect(path);
        for Alert { name, .. } in ALERTS {
            assert!(tests.contains(&format!("alertname=\"{name}\"")), "no test expects {name}");
        }
        leasehold_testkit::needs!(Prometheus);
        let checked = Command::new("promtool").args(["test", "rules", path]).output().expect("it runs");
        assert!(checked.status.success(), "{checked:?}");
    }
}
