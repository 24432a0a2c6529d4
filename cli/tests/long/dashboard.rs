//! Goal: every panel of the dashboard and every alert works on a real Prometheus.
//!
//! Method: it scrapes runs that lose their lease, reach a limit, cannot renew, write late, follow each other as
//! leaders, and have a wrong clock; then it is asked what each panel asks, and whether each alert was raised. Alerts that wait
//! for minutes are only pending then: `every_alert_fires` lets their time pass.

#![cfg(all(feature = "sqlite", feature = "redis"))]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Stdio;

use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::{Port, Proc, WallClock, eventually};
use serde_json::Value;

use crate::common::{self, Bench, SOON};

/// Serves a file as the node exporter does with those of its textfile collector. Ends with the test program.
fn serve(file: PathBuf) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A scrape's head is one packet.
            if !matches!(stream.read(&mut [0; 4096]), Ok(1..)) {
                continue;
            }
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            let head = "HTTP/1.1 200 OK\r\ncontent-type: text/plain; version=0.0.4\r\nconnection: close\r\n";
            let _ = write!(stream, "{head}content-length: {}\r\n\r\n{text}", text.len());
        }
    });
    addr
}

struct Prometheus<'a> {
    bench: &'a Bench,
    port: Port,
    _server: Proc,
}

impl<'a> Prometheus<'a> {
    /// Scrapes `targets`, each as a job of its own.
    fn start(bench: &'a Bench, targets: &[(&str, SocketAddr)]) -> Self {
        let mut config = String::from(
            "global: {scrape_interval: 200ms, scrape_timeout: 200ms, evaluation_interval: 200ms}\nrule_files: [alerts.yml]\nscrape_configs:\n",
        );
        for (job, target) in targets {
            config.push_str(&format!("- {{job_name: {job}, static_configs: [{{targets: ['{target}']}}]}}\n"));
        }
        std::fs::write(bench.scratch.join("prometheus.yml"), config).expect("written");
        let alerts = bench.ran(&["explain", "alerts"]).stdout;
        std::fs::write(bench.scratch.join("alerts.yml"), alerts).expect("written");
        let port = Port::pick().expect("a port");
        let mut command =
            bench.program_around(&["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={}", port.addr()));
        let server = Proc::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())).expect("it starts");
        let prometheus = Prometheus { bench, port, _server: server };
        // It asks its targets some seconds after its start: what is to be seen must not be over by then.
        let asked = targets.len();
        prometheus.until("count(up)", |count| count == asked as f64);
        prometheus
    }

    /// The values of an expression; none where there is no data.
    fn query(&self, expr: &str) -> Option<Vec<f64>> {
        let mut command = self.bench.program_around(&["curl", "-sfG", "--data-urlencode"]);
        command.arg(format!("query={}", expr.replace("$__rate_interval", "5s")));
        command.arg(format!("http://{}/api/v1/query", self.port.addr()));
        let answer: Value = serde_json::from_slice(&command.output().expect("curl runs").stdout).ok()?;
        let series = answer["data"]["result"].as_array().filter(|series| !series.is_empty())?;
        series.iter().map(|one| one["value"][1].as_str()?.parse().ok()).collect()
    }

    #[track_caller]
    fn until(&self, expr: &str, is_met: impl Fn(f64) -> bool) {
        let met = || self.query(expr)?.into_iter().any(&is_met).then_some(());
        eventually(SOON, &format!("Prometheus sees {expr}: it looks five times a second"), met);
    }
}

#[test]
fn every_panel_and_every_alert_sees_a_workload_with_faults() {
    leasehold_testkit::needs!(Prometheus);
    let (bench, locked) = (Bench::new(), Bench::new());
    let leasehold = env!("CARGO_BIN_EXE_leasehold");
    let [revoked, limited, stalled, skewed] = [(); 4].map(|()| Port::pick().expect("a port"));
    let candidates = [(); 3].map(|()| Port::pick().expect("a port"));
    let late = serve(bench.scratch.join("late.prom"));
    let prometheus = Prometheus::start(
        &bench,
        &[
            ("revoked", revoked.addr()),
            ("limited", limited.addr()),
            ("stalled", stalled.addr()),
            ("late", late),
            ("skewed", skewed.addr()),
            ("first", candidates[0].addr()),
            ("second", candidates[1].addr()),
            ("third", candidates[2].addr()),
        ],
    );
    // Each goes on without its lease, so that it can be scraped then.
    let start = |bench: &Bench, port: &Port, args: &[&str]| {
        let listen = port.addr().to_string();
        bench.start(&[&["--on-lost", "warn", "--metrics-listen", &listen], args].concat())
    };
    let _revoked =
        start(&bench, &revoked, &["--metrics-election", "--ttl", "1s", "revoked", "--", "sleep", "60"]);
    let _limited = start(&bench, &limited, &["--max-hold", "5s", "limited", "--", "sleep", "60"]);
    // An attempt to renew takes 2 s here: two of them fail before the lease is lost.
    let _stalled = start(&locked, &stalled, &["--ttl", "12s", "stalled", "--", "sleep", "60"]);
    // The job of a newer holder was there: a token that no other surpasses.
    let script =
        format!("until [ -e go ]; do sleep 0.02; done; {leasehold} fence late --token 9223372036854775807");
    let job = ["--steps", "s", "--metrics-textfile", "late.prom", "late", "--", "sh", "-c", &script];
    let late = bench.start(&job);
    let (redis, clock) = (RedisServer::plain().expect("a server"), WallClock::build().expect("a C compiler"));
    clock.step_to(-600).expect("the offset file");
    let mut command = bench.program();
    command.args(["run", "--store", &redis.url(), "--metrics-listen", &skewed.addr().to_string()]);
    clock.apply(command.args(["skewed", "--", "sleep", "60"]));
    let _skewed = Proc::spawn(&mut command).expect("the program starts");

    // The danger: all of them are seen while they are well, and each fault after that.
    for job in ["revoked", "limited", "stalled", "late"] {
        prometheus.until(&format!("max_over_time(leasehold_held{{job=\"{job}\"}}[5m])"), |held| held == 1.0);
    }
    prometheus.until("rate(leasehold_renew_total{outcome=\"renewed\"}[5s])", |rate| rate > 0.0);
    let standing = ["--metrics-election", "--ttl", "1s", "revoked", "--", "sleep", "60"];
    let _candidates = candidates.each_ref().map(|port| start(&bench, port, &standing));
    prometheus.until("sum(leasehold_waiters)", |waiters| waiters == 3.0);
    let _lock = locked.lock_store();
    for leaders in 1..=4 {
        prometheus.until("sum(leasehold_leader_transitions_total)", |seen| seen >= f64::from(leaders));
        bench.force_release("revoked");
    }
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let late = common::finish_started(late);
    assert_eq!(late.code, 70, "its log belongs to somebody else: {late:?}");

    let alerts = bench.ran(&["explain", "alerts"]).stdout;
    let alerts: Vec<&str> = alerts.split("- alert: ").skip(1).collect();
    for rule in &alerts {
        let alert = rule.lines().next().expect("its name");
        let state = if rule.contains("for: 0s") { "firing" } else { "pending" };
        // It may have ended by now.
        let fired = format!("count_over_time(ALERTS{{alertname=\"{alert}\",alertstate=\"{state}\"}}[5m])");
        prometheus.until(&fired, |times| times > 0.0);
    }
    let dashboard: Value = serde_json::from_str(&bench.ran(&["explain", "dashboard"]).stdout).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    for panel in panels {
        prometheus.until(panel["targets"][0]["expr"].as_str().expect("an expression"), |_| true);
    }
    assert!(alerts.len() >= 8 && panels.len() > 10, "{alerts:?}, {} panels", panels.len());
}
