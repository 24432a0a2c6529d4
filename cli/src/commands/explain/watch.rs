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

/// A rule, and a series by which it fires.
struct Alert {
    name: &'static str,
    expr: &'static str,
    /// How long the expression must hold before the alert fires.
    lasting: &'static str,
    severity: &'static str,
    summary: &'static str,
    advice: &'static str,
    #[cfg_attr(not(test), allow(dead_code))]
    fires_by: (&'static str, &'static str),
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
        expr: "sum by (backend, cause) (increase(leasehold_lost_total[10m])) > 0",
        lasting: "0s",
        severity: "warning",
        summary: "A lease on {{ $labels.backend }} was lost ({{ $labels.cause }}).",
        advice: "Its work was stopped and may be incomplete. The holder logged a `lost` event with the lease \
             name.",
        fires_by: ("leasehold_lost_total{backend=\"redis\",cause=\"expired\"}", "0 0 1 1"),
    },
    Alert {
        name: "LeaseRenewalsFail",
        expr: "max by (backend) (leasehold_renew_consecutive_failures) >= 2",
        lasting: "0s",
        severity: "warning",
        summary: "Renewals on {{ $labels.backend }} are failing repeatedly.",
        advice: "The lease is lost when its ttl expires. Check the store with `leasehold doctor`.",
        fires_by: ("leasehold_renew_consecutive_failures{backend=\"redis\"}", "0 1 2 3"),
    },
    Alert {
        name: "LeaseMarginLow",
        expr: "histogram_quantile(0.01, sum by (backend, le) (rate(leasehold_margin_seconds_bucket[10m]))) < 1",
        lasting: "0s",
        severity: "warning",
        summary: "Renewals on {{ $labels.backend }} complete with less than a second to spare.",
        advice: "The store or the holder's machine is too slow for the ttl: use a longer one.",
        fires_by: ("leasehold_margin_seconds_bucket{backend=\"redis\",le=\"0.5\"}", "0 5 10 15"),
    },
    Alert {
        name: "LeaseLimitReached",
        expr: "sum by (backend, limit) (increase(leasehold_deadline_overruns_total[10m])) > 0",
        lasting: "0s",
        severity: "warning",
        summary: "Work under a lease on {{ $labels.backend }} was stopped by its own limit ({{ $labels.limit }}).",
        advice: "It takes longer than planned, or hangs.",
        fires_by: ("leasehold_deadline_overruns_total{backend=\"redis\",limit=\"max_hold\"}", "0 0 1 1"),
    },
    Alert {
        name: "LateWriteRefused",
        expr: "sum by (site) (increase(leasehold_fencing_rejected_total[10m])) > 0",
        lasting: "0s",
        severity: "warning",
        summary: "A resource rejected a write with a stale fencing token ({{ $labels.site }}).",
        advice: "Nothing was damaged. A writer stalled, or kept working after a loss: find out which.",
        fires_by: ("leasehold_fencing_rejected_total{site=\"file\"}", "0 0 1 1"),
    },
    Alert {
        name: "NoLeader",
        expr: "sum by (election) (leasehold_leader_status) == 0",
        // A hand-over after a crash takes a ttl.
        lasting: "2m",
        severity: "critical",
        summary: "No candidate leads {{ $labels.election }}.",
        advice: "Its work is not done. `leasehold inspect` shows who holds the name, `leasehold doctor` whether the store works.",
        fires_by: ("leasehold_leader_status{election=\"scheduler\"}", "1 0 0 0"),
    },
    Alert {
        name: "LeaderFlapping",
        expr: "sum by (election) (increase(leasehold_leader_transitions_total[10m])) >= 3",
        lasting: "0s",
        severity: "warning",
        summary: "The leader of {{ $labels.election }} changed three times or more in ten minutes.",
        advice: "Leaders crash or lose their lease. Check the losses by cause, and the time left at renewal.",
        fires_by: ("leasehold_leader_transitions_total{election=\"scheduler\"}", "0 1 2 3"),
    },
    Alert {
        name: "ClockOffset",
        expr: "max by (backend) (abs(leasehold_clock_offset_seconds)) > 1",
        // A slow reply looks like an offset, once.
        lasting: "2m",
        severity: "warning",
        summary: "The clocks of a holder and of its {{ $labels.backend }} server differ by more than a second.",
        advice: "A server whose clock is stepped forward ends leases early. Check time synchronisation on both machines.",
        fires_by: ("leasehold_clock_offset_seconds{backend=\"redis\"}", "0 -5 -5 -5"),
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
            words.filter(|word| word.starts_with("leasehold_")).map(|word| word.trim_end_matches("_bucket"))
        };
        let shown: Vec<&str> = PANELS.iter().flat_map(|panel| names(panel.expr)).collect();
        for metric in METRICS {
            assert!(shown.contains(&metric.name), "{} is on no panel", metric.name);
        }
        for name in shown.into_iter().chain(ALERTS.iter().flat_map(|alert| names(alert.expr))) {
            assert!(METRICS.iter().any(|metric| metric.name == name), "{name} is no metric");
        }
    }

    /// Asked of Prometheus itself: it takes the rules, and each fires by its series and not without it.
    #[test]
    fn every_alert_fires() {
        leasehold_testkit::needs!(Prometheus);
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
        write("rules.yml", &alerts());
        let mut tests = String::from("rule_files: [rules.yml]\nevaluation_interval: 1m\ntests:\n");
        for alert in ALERTS {
            let (series, values) = alert.fires_by;
            tests.push_str(&format!("  - interval: 1m\n    input_series:\n      - series: '{series}'\n        values: '{values}'\n"));
            if series.contains("le=") {
                // All others are in the last bucket.
                tests.push_str(&format!(
                    "      - series: '{}'\n        values: '{values}'\n",
                    series.replace("0.5", "+Inf")
                ));
            }
            let count = |at: &str, fires: u8| {
                format!(
                    "      - expr: 'count(ALERTS{{alertname=\"{}\"}}) or vector(0)'\n        eval_time: {at}\n        exp_samples: [{{labels: '{{}}', value: {fires}}}]\n",
                    alert.name
                )
            };
            tests.push_str(&format!("    promql_expr_test:\n{}{}", count("0m", 0), count("3m", 1)));
        }
        write("tests.yml", &tests);
        let checked =
            Command::new("promtool").args(["test", "rules", "tests.yml"]).current_dir(dir.path()).output();
        let checked = checked.expect("it runs");
        assert!(checked.status.success(), "{checked:?}\n{tests}");
    }
}
