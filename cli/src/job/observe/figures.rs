//! Figures of a run: served on a port, and written into a file that a collector reads. The port also answers probes.
//!
//! Both are tried before anything is acquired: a port that is taken, or a folder that is gone, is a wrong command line.
//! Later troubles cost figures and never the lease.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use leasehold::Watchdog;
use leasehold::metrics::METRICS;
use metrics_exporter_prometheus::formatting::{sanitize_label_key, sanitize_label_value};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::leadership::Leadership;
use crate::job::args::RunArgs;
use crate::output::exit::{Exit, Failure};

/// Between two versions of the file: collectors come every 15 s or less often.
const WRITE_EVERY: Duration = Duration::from_secs(5);
/// Each connection serves one request, and is closed after this time at the latest.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Longer than the head of any scrape.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Beyond this the oldest connection is closed: idle clients neither block scrapes nor use up descriptors.
const CONNECTIONS_MAX: usize = 32;

/// The figures of this process. Without a flag that asks for them there are none, and nothing is measured.
pub(crate) struct Figures {
    page: Arc<Page>,
    textfile: Option<PathBuf>,
}

struct Page {
    recorder: PrometheusHandle,
    watchdog: Watchdog,
    /// The lease name, which is the value of the label `election`.
    name: String,
    leadership: Leadership,
}

impl Page {
    fn text(&self) -> String {
        self.watchdog.publish_metrics();
        let label = |value: &str| format!("election=\"{}\"", sanitize_label_value(value));
        self.recorder.render().replace(&label(&self.name), &label(&literal(&self.name)))
    }
}

impl Figures {
    /// Begins to measure, for clients that are made after it.
    pub(crate) async fn start(
        args: &RunArgs,
        watchdog: &Watchdog,
        leadership: &Leadership,
    ) -> Result<Option<Self>, Failure> {
        if args.metrics_listen.is_none() && args.metrics_textfile.is_none() {
            return Ok(None);
        }
        let page = Arc::new(Page {
            recorder: record(args)?,
            watchdog: watchdog.clone(),
            name: args.name.to_string(),
            leadership: leadership.clone(),
        });
        if let Some(addr) = args.metrics_listen {
            let listener = TcpListener::bind(addr).await.map_err(|e| {
                Failure::config(format_args!("--metrics-listen {addr}: {e}; nothing was acquired"))
            })?;
            drop(tokio::spawn(serve(listener, Arc::clone(&page))));
        }
        let figures = Figures { page, textfile: args.metrics_textfile.clone() };
        if let Some(path) = &figures.textfile {
            figures.write().map_err(|e| {
                let path = path.display();
                Failure::config(format_args!("--metrics-textfile {path}: {e}; nothing was acquired"))
            })?;
            let (page, path) = (Arc::clone(&figures.page), path.clone());
            drop(tokio::spawn(async move {
                loop {
                    tokio::time::sleep(WRITE_EVERY).await;
                    // Told at the end, if it lasts.
                    let _ = write(&path, &page.text());
                }
            }));
        }
        Ok(Some(figures))
    }

    /// The last version of the file, with how the lease ended.
    pub(crate) fn write(&self) -> io::Result<()> {
        self.textfile.as_deref().map_or(Ok(()), |path| write(path, &self.page.text()))
    }
}

/// The exporter takes a backslash before a backslash or a quote for an escape that the caller has made.
fn literal(value: &str) -> String {
    value.replace('\\', r"\\")
}

/// Whether a metric of this run has the label `key`. Only the build's information has `version`, and no other value fits there.
fn is_own_label(key: &str, args: &RunArgs) -> bool {
    match key {
        "version" => false,
        "election" => args.metrics_election,
        _ => METRICS.iter().flat_map(|metric| metric.labels).any(|(own, _)| *own == key),
    }
}

/// Refuses a label that would appear twice in a series. Prometheus would reject the whole page, or the exporter would drop the label.
fn refuse_duplicate_labels(args: &RunArgs) -> Result<(), Failure> {
    let labels = &args.metrics_label;
    for (key, _) in labels {
        let shown = sanitize_label_key(key);
        let why = if matches!(shown.as_str(), "le" | "quantile" | "__name__") {
            "is reserved by Prometheus".to_owned()
        } else if is_own_label(&shown, args) {
            "is a label of leasehold's own metrics".to_owned()
        } else if labels.iter().any(|(other, _)| other != key && sanitize_label_key(other) == shown) {
            format!("and another label would both be written as {shown}")
        } else {
            continue;
        };
        return Err(Failure::usage(format_args!("--metrics-label: {key:?} {why}; choose another key")));
    }
    Ok(())
}

fn record(args: &RunArgs) -> Result<PrometheusHandle, Failure> {
    let failed = |e: &dyn std::fmt::Display| {
        Failure::new(Exit::Internal, format_args!("metrics are unavailable: {e}"))
    };
    let mut builder = PrometheusBuilder::new();
    for metric in METRICS.iter().filter(|metric| !metric.buckets.is_empty()) {
        let name = Matcher::Full(metric.name.to_owned());
        builder = builder.set_buckets_for_metric(name, metric.buckets).map_err(|e| failed(&e))?;
    }
    refuse_duplicate_labels(args)?;
    for (key, value) in &args.metrics_label {
        builder = builder.add_global_label(key, literal(value));
    }
    let recorder = builder.install_recorder().map_err(|e| failed(&e))?;
    leasehold::metrics::enable();
    Ok(recorder)
}

/// Readers see the old version or the new one.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut fresh = path.to_owned().into_os_string();
    // No collector takes a file with this end.
    fresh.push(format!(".{}", std::process::id()));
    let written = std::fs::write(&fresh, text).and_then(|()| std::fs::rename(&fresh, path));
    if written.is_err() {
        let _ = std::fs::remove_file(&fresh);
    }
    written
}

async fn serve(listener: TcpListener, page: Arc<Page>) {
    let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // No descriptor is left, most likely.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        open.retain(|task| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
            // Its descriptor is closed before the next one is opened.
            let _ = oldest.await;
        }
        open.push_back(tokio::spawn(connection(stream, Arc::clone(&page))));
    }
}

async fn connection(stream: TcpStream, page: Arc<Page>) {
    let service = service_fn(move |request| std::future::ready(response(&request, &page)));
    let served = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    // A failed scrape is the client's to report.
    let _ = tokio::time::timeout(ANSWER_WITHIN, served).await;
}

fn response<B>(request: &Request<B>, page: &Page) -> hyper::http::Result<Response<String>> {
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics" | "/") => (StatusCode::OK, page.text()),
        // The wrapper's event loop responds. The store is not asked: a restart would not end its outage.
        (&Method::GET | &Method::HEAD, "/healthz") => (StatusCode::OK, "ok\n".to_owned()),
        (&Method::GET | &Method::HEAD, "/leader") => match page.leadership.is_leader() {
            true => (StatusCode::OK, "leader\n".to_owned()),
            false => (StatusCode::SERVICE_UNAVAILABLE, "not the leader\n".to_owned()),
        },
        _ => (StatusCode::NOT_FOUND, "The metrics are at /metrics.\n".to_owned()),
    };
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")
        .body(text)
}
